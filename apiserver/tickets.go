package apiserver

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/agent/source"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/text/redact"
	"ferryman/internal/unattended"
	"ferryman/model"
)

const (
	// ticketMargin is how long an unused ticket outlasts the time that its host has to join.
	ticketMargin = time.Minute
	// claimedMargin is added for a host that has booted, and may only be slow.
	claimedMargin = time.Hour
	// ticketFailed begins the status of a host that has reported a problem.
	ticketFailed = "has failed, and will retry: "
)

// ticketExpiry returns when a host's ticket expires, if the host's time to join begins now.
func (h *hosts) ticketExpiry(name string) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	life := ticketMargin
	if host := h.memory.Find(name); host != nil {
		life += host.JoinTimeout.Std()
	}
	return time.Now().Add(life)
}

// ticket is the record of the secret in one host's user data.
type ticket struct {
	Digest  string    `json:"digest"`
	Expires time.Time `json:"expires"`
	// Claim is the digest of the secret with which the ticket was first presented.
	Claim  string   `json:"claim,omitempty"`
	Zone   string   `json:"zone,omitempty"`
	Roles  []string `json:"roles,omitempty"`
	Status string   `json:"status"`
	// Lasting is that of a claim, until the host is ready.
	Lasting bool `json:"lasting,omitempty"`
}

// issueTicket fills in spec.UserData, if the cluster was created here.
func (s *setups) issueTicket(c *cluster, spec *HostSpec, expires time.Time) error {
	if _, err := s.read(c.name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return s.update(c.name, func(st *setup) (err error) {
		r, _ := st.report(c)
		data := unattended.UserData{URL: st.Settings.URL, CA: st.Settings.CA, Ticket: rand.Text() + rand.Text()}
		if data.Downloads, err = s.downloads(st.Settings.URL, r.View.Nodes[r.View.Self].Status.Agent.Version); err != nil {
			return fmt.Errorf("cannot offer Ferryman's package: %w", err)
		}
		if st.Tickets == nil {
			st.Tickets = map[string]*ticket{}
		}
		st.FirstHost = cmp.Or(st.FirstHost, spec.Name)
		st.Tickets[spec.Name] = &ticket{Digest: digestOf(data.Ticket), Expires: expires,
			Zone: spec.Zone, Roles: spec.Roles, Status: "is booting"}
		spec.UserData, err = data.Script()
		return err
	})
}

// downloads returns Ferryman's package among the artefacts for each architecture: that of the
// version which the cluster runs, or else the one that was added last.
func (s *setups) downloads(clusterURL, version string) (all []unattended.Download, err error) {
	if s.config.Artefacts == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(s.config.Artefacts)
	if err != nil {
		return nil, err
	}
	best := map[string]fs.FileInfo{}
	isCurrent := func(f fs.FileInfo) bool { // a package has ~ where a version has -
		rest := strings.TrimPrefix(strings.ReplaceAll(f.Name()[len("ferryman_"):], "~", "-"), version)
		return strings.HasPrefix(rest, "_") || strings.HasPrefix(rest, "-1.")
	}
	for _, entry := range entries {
		f, err := entry.Info()
		if arch := unattended.ArchitectureOf(entry.Name()); arch != "" && err == nil {
			if old := best[arch]; old == nil || isCurrent(f) || !isCurrent(old) && f.ModTime().After(old.ModTime()) {
				best[arch] = f
			}
		}
	}
	base := clusterURL[:max(strings.LastIndex(clusterURL, "/clusters/"), 0)]
	for arch, f := range best {
		content, err := os.ReadFile(filepath.Join(s.config.Artefacts, f.Name()))
		if err != nil {
			return nil, err
		}
		all = append(all, unattended.Download{Architecture: arch, URL: base + "/artefacts/" + f.Name(),
			SHA256: fmt.Sprintf("%x", sha256.Sum256(content))})
	}
	return all, nil
}

// databaseOf returns the package that the primary runs. known is the one that the cluster began
// with.
func databaseOf(r model.Report, known model.Package) model.Package {
	primary := r.View.Nodes[r.State.Primary.Node].Status
	svc, _ := primary.Service(r.State.Primary.Slot)
	if a := r.State.Accepted; a != nil {
		version := cmp.Or(svc.Selected.Version, r.State.Complete[model.PartDatabase].Target.Version)
		if p := a.Document.Releases[model.ReleaseKey(a.Document.Database.Engine, version)].Package; p != nil {
			return *p
		}
	}
	if primary.Host != nil && primary.Host.Packages[known.Name] != "" {
		known.Version = primary.Host.Packages[known.Name]
	}
	return known
}

// versionsOf returns the versions of the packages on the primary's host, or nil.
func versionsOf(r model.Report) map[string]string {
	return cmp.Or(r.View.Nodes[r.State.Primary.Node].Status.Host, &model.HostStatus{}).Packages
}

// forgetUsed drops the tickets of members and, once the cluster is complete, its first secrets.
func (st *setup) forgetUsed(c *cluster) {
	if len(st.Tickets) == 0 && st.Secrets == nil {
		return
	}
	r, ok := st.report(c)
	for name, t := range st.Tickets {
		if _, member := r.State.Member(name); member || t.Claim == "" && time.Now().After(t.Expires) ||
			time.Since(t.Expires) > claimedMargin {
			delete(st.Tickets, name)
		}
	}
	if ok && r.State.Initialised && r.State.Accepted != nil && len(r.State.Members) >= r.State.Accepted.Document.Nodes {
		st.Secrets = nil
	}
}

var errBadTicket = errors.New("the ticket is unknown, has expired or was used by another host")

// postTicket tells a new host how to set itself up.
func (s *Server) postTicket(w http.ResponseWriter, r *http.Request) {
	allow(w, unattended.Hold+bodyTimeout)
	var claim unattended.Claim
	c := s.registry.get(r.PathValue("name"))
	if c == nil || !s.setups.knows(c, bearer(r)) { // before a stranger's body is read
		s.unauthorized(w)
		return
	}
	if !decodeBody(w, r, source.MaxEnvelope, &claim) {
		return
	}
	host, doc, err := s.setups.redeem(c, bearer(r), claim)
	switch h := c.hosts.Load(); {
	case errors.Is(err, errBadTicket):
		c.log.Warn("rejected a ticket: "+err.Error(), "client", r.RemoteAddr)
		s.unauthorized(w)
		return
	case err != nil:
	case claim.Problem != "" && h != nil:
		c.log.Warn("a new host cannot join yet", "host", host.Name, "error", claim.Problem)
		h.mu.Lock()
		h.memory.Problem = fmt.Sprintf("host %s cannot join: %s", host.Name, line(redact.Text(claim.Problem)))
		h.mu.Unlock()
	case !claim.Ready:
	case !host.First:
		role := builtin.Resolve(doc.Database.Engine).BackupRole
		needsSecrets := host.Secrets == nil && (role == "" || len(host.Roles) == 0 || slices.Contains(host.Roles, role))
		host.Join, err = s.setups.sponsors.await(r.Context(), s.closing, c.name, host.Name, needsSecrets)
	case claim.Desired != "":
		if _, err = checkDesired(c.name, claim.Desired); err == nil {
			_, err = s.setups.serve(r.Context(), c.name, claim.Desired)
		}
	}
	respondOrFail(w, r, host, err)
}

func (st *setup) find(secret string) (string, *ticket) {
	for name, t := range st.Tickets {
		if equal(t.Digest, digestOf(secret)) {
			return name, t
		}
	}
	return "", nil
}

func (s *setups) knows(c *cluster, secret string) bool {
	st, _ := s.read(c.name) // a record that cannot be read has no tickets
	_, t := st.find(secret)
	return t != nil
}

// redeem binds a ticket to the first claim that presents it, and describes its host.
func (s *setups) redeem(c *cluster, secret string, claim unattended.Claim) (host unattended.Host, doc model.Document, err error) {
	raw, _, _, _ := c.document.now()
	if doc, err = parseFile(raw); err != nil {
		return host, doc, errors.New("the cluster has no valid desired state")
	}
	err = s.update(c.name, func(st *setup) (err error) {
		st.forgetUsed(c)
		name, t := st.find(secret)
		if t == nil || claim.Secret == "" || t.Claim != "" && !equal(t.Claim, digestOf(claim.Secret)) {
			return errBadTicket
		}
		host = unattended.Host{Settings: st.Settings, Cluster: c.name, Name: name, Zone: t.Zone, Roles: t.Roles,
			First: name == st.FirstHost, Desired: string(raw), Secrets: st.Secrets}
		switch t.Claim, t.Lasting = digestOf(claim.Secret), claim.Lasting || t.Lasting && !claim.Ready; {
		case claim.Problem != "":
			t.Status = ticketFailed + line(redact.Text(claim.Problem))
		case claim.Ready:
			t.Status = "is joining"
		case t.Lasting:
		default:
			t.Status = "is installing the database"
		}
		if host.First && claim.Package != "" {
			st.Database.Name = claim.Package
		}
		st.OtherPassword = st.OtherPassword || host.First && claim.OtherPassword
		pinned := doc.Releases[model.ReleaseKey(doc.Database.Engine, doc.Database.Version)].Package
		if r, ok := st.report(c); ok {
			st.Database = databaseOf(r, st.Database)
			if versions := versionsOf(r); versions != nil {
				st.Versions = versions
			}
		} else if pinned != nil {
			st.Database = *pinned
		}
		host.Database, host.Versions = st.Database, st.Versions
		k, keyErr := s.keyring()
		if host.Token, err = source.ReadToken(c.tokenFile); k.Key != "" {
			host.Files = map[string][]byte{unattended.RecordFile: []byte(k.seal(c.name, clusterRecord{host.Token, st})),
				source.EscrowKeyFile: k.escrowKey(c.name)}
			maps.Copy(host.Files, st.Settings.Files)
		}
		return cmp.Or(err, keyErr)
	})
	return host, doc, err
}
