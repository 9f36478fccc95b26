// Package dashboard serves the api-server's web pages. The browser follows the fleet through the
// api-server's read API. This package adds the static files and the content of each cluster's page,
// whose texts come from package render and so match `ferryman status`.
package dashboard

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/model"
	"ferryman/render"
)

// Config configures the dashboard.
type Config struct {
	Source fleet.Source
	// FromOutside shows commands as they work through the api-server.
	FromOutside bool
}

// contentSecurityPolicy allows only this server's own files. Trusted Types without any policy make
// the browser refuse every attempt to parse a string as markup or script.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

const maxEvents = 200

// The dashboard's routes. The files are public, but the server must authorize RouteCluster.
const (
	RouteFiles   = "GET " + fleet.PathDashboard + "{file...}"
	RouteCluster = "GET " + fleet.PathDashboard + "api/clusters/{name}"
)

// ServeFile handles RouteFiles.
func ServeFile(w http.ResponseWriter, r *http.Request) {
	protect(w.Header())
	serveStatic(w, r)
}

func protect(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
}

// ClusterPage is the content of a cluster's page, apart from its plots.
type ClusterPage struct {
	Summary fleet.Summary `json:"summary"`
	// Overview is nil if the cluster has sent no readable report.
	Overview *render.Overview    `json:"overview,omitempty"`
	Backups  *model.BackupStatus `json:"backups,omitempty"`
	// BackupTimes are the times at which the listed backups ended.
	BackupTimes []time.Time `json:"backupTimes,omitempty"`
	// SecondBackups and SecondBackupTimes are the same for the second repository.
	SecondBackups     *model.BackupStatus `json:"secondBackups,omitempty"`
	SecondBackupTimes []time.Time         `json:"secondBackupTimes,omitempty"`
	// Timelines and Events are newest first.
	Timelines []Timeline        `json:"timelines,omitempty"`
	Events    []render.EventRow `json:"events,omitempty"`
}

// ServeCluster handles RouteCluster.
func (c Config) ServeCluster(w http.ResponseWriter, r *http.Request) {
	protect(w.Header())
	w.Header().Set("Cache-Control", "no-store")
	page, ok := clusterPage(c.Source, r.PathValue("name"), c.FromOutside)
	if !ok {
		http.Error(w, "the api-server has no such cluster", http.StatusNotFound)
		return
	}
	body, err := json.Marshal(page)
	if err != nil {
		http.Error(w, "cannot encode the cluster's status as JSON: "+err.Error(), http.StatusInternalServerError)
		return
	}
	if c.FromOutside { // for the texts that concern no known node
		body = []byte(fleet.CommandsFromOutside(string(body), page.Summary.Name, ""))
	}
	send(w, r, "application/json", body, func() []byte { return compress(body) })
}

func clusterPage(source fleet.Source, name string, fromOutside bool) (ClusterPage, bool) {
	cluster, ok := source.Cluster(name)
	if !ok {
		return ClusterPage{}, false
	}
	page := ClusterPage{Summary: cluster.Summary}
	stored, _ := source.Events(name, maxEvents)
	for _, e := range slices.Backward(stored.Events) {
		if fromOutside {
			e.Text = fleet.CommandsFromOutside(e.Text, name, e.NodeName)
		}
		page.Events = append(page.Events, render.NewEventRow(e))
	}
	var report model.Report
	if json.Unmarshal(cluster.Report, &report) != nil {
		return page, true // the summary says that the report is missing or unreadable
	}
	overview := render.NewOverview(report)
	for _, row := range overview.Attention {
		if _, isNode := report.State.Member(row[0].Text); isNode && fromOutside {
			row[1].Text = fleet.CommandsFromOutside(row[1].Text, name, row[0].Text)
		}
	}
	page.Overview = &overview
	page.Backups, page.BackupTimes = report.Backups, backupTimes(report.State.Backups)
	page.SecondBackups, page.SecondBackupTimes = report.SecondBackups, backupTimes(report.State.SecondBackups)
	page.Timelines = timelines(report.State, stored.Events)
	for i := range page.Timelines {
		page.Timelines[i].addOutage(cluster.Outages)
	}
	return page, true
}

func backupTimes(b *model.BackupState) (times []time.Time) {
	if b != nil {
		for _, backup := range b.Catalog.Backups {
			times = append(times, backup.Ended)
		}
	}
	return times
}
