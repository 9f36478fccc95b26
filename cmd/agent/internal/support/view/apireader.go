package view

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// APIReader reads the last report that a leader sent to the api-server.
type APIReader struct {
	URL, cluster string
	saved        bool // the credentials are a context's

	client       *source.Client
	desired      fleet.Desired // the server's file, as of the last request
	invalidSince time.Time     // when desired.Error was first seen
}

// defaultStaleAfter is the age at which a report is stale, if the server does not say. A leader
// reports at least twice a minute.
const defaultStaleAfter = 2 * time.Minute

// storedReport is a report from the api-server.
type storedReport struct {
	model.Report
	age   time.Duration
	stale bool
}

// noCurrentReport is an error that does not end a watch, because a report may arrive at any moment.
type noCurrentReport struct{ error }

func (e noCurrentReport) Unwrap() error { return e.error }

// Connect prepares the client for a server.
func (o *APIReader) Connect(to contexts.Context, timeout time.Duration) (err error) {
	o.URL, o.cluster, o.saved = to.Server, to.Cluster, to.Name != ""
	if timeout <= 0 {
		return cli.Usage("--timeout %s: must be positive", timeout)
	}
	server := to.Remote()
	server.Timeout = timeout
	o.client, err = source.NewClient(server)
	if err != nil {
		return fmt.Errorf("--api-server %s: %w", o.redactedURL(), err)
	}
	return nil
}

// ShowStored shows the page for the api-server's last report.
func (v *Viewer) ShowStored(c *cobra.Command, p Page) error {
	o := &v.API
	to, err := v.Remote(c)
	if err == nil {
		err = o.Connect(*to, v.Timeout)
	}
	if err != nil {
		return err
	}
	if v.Watch {
		return v.follow(c, p, o.current)
	}
	ctx, cancel := context.WithTimeout(c.Context(), v.Timeout)
	defer cancel()
	r, err := o.fetch(ctx)
	if o.desired.Error != "" {
		cli.Say(c, "the api-server cannot use this cluster's desired state file: %s", o.desired.Error)
	}
	if err == nil && p.Events && o.cluster != "" {
		var all fleet.Events
		err = o.client.Get(ctx, fleet.PathClusters+"/"+o.cluster+"/events",
			url.Values{"limit": {strconv.Itoa(fleet.MaxEvents)}}, &all)
		r.State.Events = all.Events
	}
	if r.Report, err = WithoutSecrets(r.Report, err); err != nil {
		return o.explain(err)
	}
	leader := render.PrintableLine(r.State.NodeName(r.View.Self))
	told := fmt.Sprintf("Reported by %s %s ago to %s", leader, r.age, o.redactedURL())
	if v.Form == cli.FormTable && p.Overview {
		if _, err := fmt.Fprintf(c.OutOrStdout(), "%s\n\n", told); err != nil {
			return err
		}
	} else {
		cli.Say(c, "%s", told)
	}
	if err := v.Draw(c.OutOrStdout(), r.Report, p); err != nil {
		return err
	}
	if r.stale {
		return cli.Exitf(cli.ExitUnreachable,
			"this status is %s old: the cluster has no Raft leader, or the leader cannot reach %s",
			r.age, o.redactedURL())
	}
	return nil
}

// current returns the last report, or an error if it is stale, so that a watch never acts on one.
func (o *APIReader) current(ctx context.Context) (model.Report, error) {
	r, err := o.fetch(ctx)
	switch {
	case errors.Is(err, source.ErrNoReport):
		if o.desired.Error != "" {
			err = fmt.Errorf("%w, and the desired state file is not being served (%s)", err, o.desired.Error)
		}
		return r.Report, noCurrentReport{err}
	case err != nil:
		return r.Report, o.explain(err)
	case r.stale:
		return r.Report, noCurrentReport{fmt.Errorf("the last reported status is stale: the cluster has "+
			"no Raft leader, or the leader cannot reach %s", o.redactedURL())}
	}
	return r.Report, nil
}

// fetch returns the last report. Without --cluster it uses the route that every server has.
func (o *APIReader) fetch(ctx context.Context) (r storedReport, err error) {
	if o.cluster == "" {
		r.Report, r.age, err = o.client.LastReport(ctx)
		// That route rejects the viewer token, so try the read API if there is only one cluster.
		if f := new(fleet.Fleet); errors.Is(err, source.ErrUnauthorized) &&
			o.client.Get(ctx, fleet.PathClusters, nil, f) == nil && len(f.Clusters) == 1 {
			o.cluster = f.Clusters[0].Name
			return o.fetch(ctx)
		}
		if errors.Is(err, model.ErrUnsupported) && o.client.Get(ctx, fleet.PathSession, nil, new(fleet.Session)) == nil {
			return r, cli.Usage("this api-server serves several clusters; add --cluster NAME " +
				"(`ferryman clusters` lists them)")
		}
		file := fleet.ParseDesired(o.client.DesiredFile())
		file.Error = o.client.Desired().Problem()
		o.note(file)
		r.age = r.age.Round(time.Second)
		r.stale = r.age > defaultStaleAfter
		return r, err
	}
	c, err := o.named(ctx, o.cluster)
	if err != nil {
		return r, err
	}
	o.note(c.Summary.Desired)
	if c.Summary.Reported.IsZero() {
		return r, source.ErrNoReport
	}
	if err := json.Unmarshal(c.Report, &r.Report); err != nil {
		return r, fmt.Errorf("cannot parse the last reported status of cluster %s; upgrade this "+
			"ferryman binary and the api-server: %w",
			o.cluster, err)
	}
	r.age, r.stale = c.Time.Sub(c.Summary.Reported).Round(time.Second), c.Summary.IsStale()
	return r, nil
}

// List returns the whole fleet, or the named clusters.
func (o *APIReader) List(ctx context.Context, names []string) (f fleet.Fleet, err error) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		one, err := o.named(ctx, name)
		if err != nil {
			return f, o.explain(err)
		}
		f.Time, f.Clusters = one.Time, append(f.Clusters, one.Summary)
	}
	if len(names) > 0 {
		fleet.Sort(f.Clusters)
		return f, nil
	}
	err = o.client.Get(ctx, fleet.PathClusters, nil, &f)
	if errors.Is(err, model.ErrUnsupported) {
		return f, fmt.Errorf("this server cannot list clusters; check the URL, or upgrade the api-server: %w", err)
	}
	return f, o.explain(err)
}

// named returns one cluster from the read API.
func (o *APIReader) named(ctx context.Context, name string) (c fleet.Cluster, err error) {
	if !source.ValidName(name) {
		return c, cli.Usage("%q is not a valid cluster name", name)
	}
	err = o.client.Get(ctx, fleet.PathClusters+"/"+name, nil, &c)
	if errors.Is(err, model.ErrUnsupported) {
		err = cli.Usage("the api-server has no cluster %q, or is too old to support named "+
			"clusters; `ferryman clusters` lists its clusters", name)
	}
	return c, err
}

func (o *APIReader) note(d fleet.Desired) {
	if d.Error != o.desired.Error {
		o.invalidSince = time.Now()
	}
	o.desired = d
}

// invalidFor is how long a file must stay invalid before a watch gives up. The server may not have
// seen a correction that was published just before the watch began.
const invalidFor = 3 * time.Second

// InvalidFile returns an error if the generation cannot be served because the file is invalid.
func (o *APIReader) InvalidFile(generation uint64) error {
	if o.desired.Error == "" || o.desired.Pending != "" || o.desired.Generation >= generation ||
		time.Since(o.invalidSince) < invalidFor {
		return nil
	}
	return cli.Exitf(cli.ExitRefused, "desired state generation %d was not found, and the "+
		"api-server cannot use the desired state file: %s", generation, o.desired.Error)
}

// PublishedFile describes the server's file. An invalid one is pending until invalidFor has passed.
func (o *APIReader) PublishedFile() fleet.Desired {
	file := o.desired
	if file.Error != "" && time.Since(o.invalidSince) < invalidFor {
		file.Pending = file.Error
	}
	return file
}

// explain adds advice to an error from the api-server.
func (o *APIReader) explain(err error) error {
	switch status, _ := errors.AsType[*source.StatusError](err); {
	case status != nil && (status.Code == http.StatusForbidden || status.Code == http.StatusUnauthorized && o.saved):
		return cli.ExplainServer(err)
	case errors.Is(err, source.ErrUnauthorized):
		return cli.Exitf(cli.ExitRefused, "the api-server requires a valid token in --token-file: %w", err)
	case errors.Is(err, model.ErrUnsupported):
		return cli.Exitf(cli.ExitFailed,
			"the api-server at that URL does not store the cluster's status; run `ferryman "+
				"status` on a node: %w", err)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("%w; name the CA of the api-server's certificate with --ca-file", err)
	case errors.Is(err, source.ErrNoReport):
		return cli.Exitf(cli.ExitUnreachable, "%w; the Raft leader sends the cluster's status "+
			"within seconds of its election, if its source.url points to this api-server", err)
	case errors.Is(err, model.ErrInvalid):
		return cli.Exit(cli.ExitFailed, err) // not a usage error
	}
	return err
}

func (o *APIReader) redactedURL() string {
	u, err := url.Parse(o.URL)
	if err != nil {
		return "(not a URL)" // it may still contain a password
	}
	return u.Redacted()
}
