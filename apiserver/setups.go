package apiserver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/agent/source"
	"ferryman/dbhooks"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"
)

// setups creates clusters whose hosts set themselves up, and stores what those hosts need.
type setups struct {
	config   Config
	registry *registry
	roster   *rosterFile
	sponsors sponsors

	creating sync.Mutex // serializes the creation of clusters
	mu       sync.Mutex // guards the files
}

// setup is the stored record of one such cluster.
type setup struct {
	Settings unattended.Settings `json:"settings"`
	// Secrets is nil once the cluster has been complete.
	Secrets *unattended.Secrets `json:"secrets,omitempty"`
	// RequestDigest and SecretsDigest recognize a repeated request.
	RequestDigest string `json:"requestDigest"`
	SecretsDigest string `json:"secretsDigest"`
	// Database is the package for new hosts until a report names one.
	Database model.Package `json:"database,omitzero"`
	// Versions are likewise those of the other packages. BackupsCA is as in unattended.Progress.
	Versions  map[string]string `json:"versions,omitempty"`
	BackupsCA string            `json:"backupsCA,omitempty"`
	// FirstHost is the only host that may bootstrap the cluster.
	FirstHost string `json:"firstHost,omitempty"`
	// OtherPassword is that of its claim.
	OtherPassword bool `json:"otherPassword,omitempty"`
	// Former is the ID of an earlier cluster with this name. The hosts with numbers up to
	// KeptThrough are older than this cluster, which does not list them. Kept are those that
	// remain, until an operator releases them.
	Former      string   `json:"former,omitempty"`
	KeptThrough int      `json:"keptThrough,omitempty"`
	Kept        []string `json:"kept,omitempty"`
	// Tickets are those of the hosts that have not joined, by name.
	Tickets map[string]*ticket `json:"tickets,omitempty"`
}

func (s *setups) path(cluster string) string {
	return filepath.Join(s.config.Fleet.StateDir, "setups", cluster+".json")
}

// read returns an error that matches fs.ErrNotExist if the cluster was not created here.
func (s *setups) read(cluster string) (st setup, err error) {
	if s.config.Fleet.StateDir == "" {
		return st, fs.ErrNotExist
	}
	err = hostfs.ReadJSON(s.path(cluster), &st)
	return st, err
}

func (s *setups) write(cluster string, st setup) error {
	raw, err := json.Marshal(st)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(s.path(cluster)), 0o700)
	}
	if err != nil {
		return err
	}
	return atomicfile.Write(s.path(cluster), raw, 0o600)
}

// update applies change to a cluster's record, and saves the result if it differs.
func (s *setups) update(cluster string, change func(*setup) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	st, err := s.read(cluster)
	if err != nil {
		return err
	}
	before := digestOf(st)
	if err := change(&st); err != nil || digestOf(st) == before {
		return err
	}
	return s.write(cluster, st)
}

func digestOf(v any) string {
	raw, _ := json.Marshal(v) // all arguments are plain data
	return fmt.Sprintf("%x", sha256.Sum256(raw))
}

// report returns the last report of the cluster that st describes, if there is one.
func (st *setup) report(c *cluster) (r model.Report, ok bool) {
	last := c.last.Load()
	ok = last.id != "" && last.id != st.Former && json.Unmarshal(last.report(), &r) == nil
	return r, ok
}

// attach gives the cluster's new hosts user data, if it was created here.
func (s *setups) attach(c *cluster, h *hosts) error {
	st, err := s.read(c.name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot read the settings for the cluster's new hosts: %w", err)
	}
	h.hideThrough(st.KeptThrough)
	h.prepare = func(spec *HostSpec) error {
		return s.issueTicket(c, spec, h.ticketExpiry(spec.Name).Add(createTimeout))
	}
	h.created = func(name string) {
		expires := h.ticketExpiry(name)
		// After a failure, the ticket keeps the time that was allowed for the creation.
		_ = s.update(c.name, func(st *setup) error {
			if t := st.Tickets[name]; t != nil {
				t.Expires = expires
			}
			return nil
		})
	}
	h.removed = func(name string) {
		// An entry that remains names a host that no longer exists, so a failure does no harm.
		_ = s.update(c.name, func(st *setup) error {
			delete(st.Tickets, name)
			st.Kept = slices.DeleteFunc(st.Kept, func(kept string) bool { return kept == name })
			return nil
		})
	}
	h.older = func() []string {
		st, _ := s.read(c.name) // without the record, no host is reported or released
		return slices.DeleteFunc(st.Kept, func(name string) bool { return !h.hasOwnName(name) })
	}
	return nil
}

// hideThrough leaves the hosts with numbers up to last out of every list.
func (h *hosts) hideThrough(last int) {
	h.list.mu.Lock()
	defer h.list.mu.Unlock()
	h.list.changed = time.Now()
	h.list.hides = func(host source.Host) bool { return last > 0 && h.number(host.Name) <= last }
}

// isHidden reports whether hideThrough has hidden a host. The caller holds h.mu.
func (h *hosts) isHidden(name string) bool {
	return h.list.hides != nil && h.list.hides(source.Host{Name: name})
}

func (s *Server) getSetup(w http.ResponseWriter, r *http.Request) {
	roles := s.roles()
	p := unattended.Progress{Hosts: map[string]string{}, Administrators: roles.administrators()}
	c := s.registry.get(r.PathValue("name"))
	if c == nil {
		respond(w, r, p)
		return
	}
	st, err := s.setups.read(c.name)
	if p.Created = err == nil; errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	raw, _, _, _ := c.document.now()
	p.Desired, p.Former, p.Kept, p.Incomplete = string(raw), st.Former, st.Kept, st.Secrets != nil
	if id := c.last.Load().id; id != st.Former {
		p.ID = id
	}
	last, _ := st.report(c)
	p.Operators, p.OtherPassword = last.State.Remote.Operators(st.Settings.Operators()), st.OtherPassword
	p.Operators = slices.DeleteFunc(p.Operators, func(key model.OperatorKey) bool { return roles.isRevoked(operatorGrant(c.name, key)) })
	p.Package, p.Networks, p.Deleting = databaseOf(last, st.Database).Name, st.Settings.Networks, c.isBeingDeleted()
	p.BackupsCA = st.BackupsCA
	for name, t := range st.Tickets {
		p.Hosts[name] = t.Status
	}
	if t := st.Tickets[st.FirstHost]; t != nil && t.Lasting {
		p.Failure = st.FirstHost + " " + t.Status
	} else if h := c.hosts.Load(); h != nil && p.ID == "" {
		p.Failure, p.Interrupted = h.firstFailure(r.Context(), &st)
	}
	respondOrFail(w, r, p, err)
}

// firstFailure returns why a new cluster's first host was given up, or "".
func (h *hosts) firstFailure(ctx context.Context, st *setup) (why string, interrupted bool) {
	running, err := h.list.get(ctx, h.provisioner)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.settleInterrupted(running)
	}
	h.memory.Expire(time.Now())
	// The record names that host only once its creation has begun.
	first := h.memory.Find(cmp.Or(st.FirstHost, fmt.Sprintf("%sn%d", h.prefix, h.memory.Last)))
	if first == nil || first.Stage != model.HostFailed {
		return "", false
	}
	return h.memory.Problem, first.Interrupted
}

// unlessCreated requires an administrator, except for the replacement of a cluster that was created
// here.
func (s *Server) unlessCreated(handle http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		name := r.PathValue("name")
		if s.registry.get(name) != nil {
			if _, err := s.setups.read(name); err == nil {
				handle(w, r)
				return
			}
		}
		s.require(remote.RoleAdministrator, handle)(w, r)
	}
}

func (s *Server) putSetup(w http.ResponseWriter, r *http.Request) {
	var order unattended.Order
	if decodeBody(w, r, source.MaxEnvelope, &order) {
		respondOrFail(w, r, struct{}{}, s.setups.create(r, r.PathValue("name"), order))
	}
}

func respondOrFail(w http.ResponseWriter, r *http.Request, data any, err error) {
	if err != nil {
		http.Error(w, err.Error(), code(err))
		return
	}
	respond(w, r, data)
}

// correctPackage reports whether o differs from the last order only in the package that the first
// host cannot install. That host then tries the new one.
func (s *setups) correctPackage(c *cluster, old setup, o unattended.Order) (bool, error) {
	before, t := o, old.Tickets[old.FirstHost]
	before.Settings.Package = old.Settings.Package
	if digestOf(before) != old.RequestDigest || o.Settings.Package == old.Settings.Package || t == nil ||
		!strings.HasPrefix(t.Status, ticketFailed) || time.Now().After(t.Expires.Add(-2*ticketMargin)) {
		return false, nil
	}
	return true, s.update(c.name, func(st *setup) error {
		st.Settings, st.Database, st.RequestDigest = o.Settings, model.Package{Name: o.Settings.Package}, digestOf(o)
		return nil
	})
}

// create stores a new cluster's files, and requests its first host. Until that host has reported,
// a different order begins again with another.
func (s *setups) create(request *http.Request, name string, o unattended.Order) error {
	ctx := request.Context()
	if s.config.Fleet.Provisioner == "" || s.config.Fleet.ProvisionersDir == "" || s.config.Fleet.StateDir == "" {
		return fmt.Errorf("%w: the api-server needs clusters.provisioner to create clusters", model.ErrUnsupported)
	}
	if dir, _ := filepath.Abs(s.config.Fleet.Dir); gitRoot(filepath.Join(dir, name)) != "" {
		return fmt.Errorf("%w: clusters.dir belongs to git, so the api-server creates no clusters in it", model.ErrUnsupported)
	}
	doc, err := checkDesired(name, o.Desired)
	if err != nil {
		return err
	}
	s.creating.Lock()
	defer s.creating.Unlock()
	c := s.registry.get(name)
	old, err := s.read(name)
	switch {
	case c == nil || errors.Is(err, fs.ErrNotExist): // any record is that of a retired cluster
		old = setup{}
	case err != nil:
		return err
	}
	if !callerOf(request).may(remote.RoleAdministrator, "") {
		if o.Settings, err = keepHostSettings(old.Settings, o.Settings); err != nil {
			return err
		}
	}
	versions := o.Versions
	o.Versions = nil // a repeated order may have later ones
	next := setup{Settings: o.Settings, Secrets: &o.Secrets, RequestDigest: digestOf(o), SecretsDigest: digestOf(o.Secrets),
		Database: model.Package{Name: o.Settings.Package, Version: versions[o.Settings.Package]}, Versions: versions,
		BackupsCA: string(o.Secrets.Backups[dbhooks.CAFile]), Former: old.Former, KeptThrough: old.KeptThrough, Kept: old.Kept}
	var abandoned []string
	restores := doc.Backups != nil && doc.Backups.Bootstrap != nil && !unattended.IsCopy(doc)
	if c != nil && c.isBeingDeleted() {
		return errDeleting
	}
	var replaced *model.Document
	if c != nil && restores {
		replaced = c.replaced()
	}
	if err := s.registry.checkPlaces(callerOf(request), name, replaced, doc); err != nil {
		return err
	}
	if c == nil && !restores {
		if err := unattended.CheckClusterName(name); err != nil {
			return err
		}
	}
	if c != nil {
		if isRepeated, err := checkExisting(c, old, next, o.Replaces, restores); isRepeated || err != nil {
			return err
		}
		if corrected, err := s.correctPackage(c, old, o); corrected || err != nil {
			return err
		}
		if r, reported := old.report(c); reported {
			old.Database, next.Former = databaseOf(r, old.Database), r.State.Cluster
			old.Versions = versionsOf(r)
		} else if old.FirstHost != "" && !old.hasRun(c) {
			abandoned = []string{old.FirstHost}
		}
		if restores {
			next.inherit(old)
		}
	}
	if err := s.checkNoneRuns(ctx, name, c, old); err != nil {
		return err
	}
	if _, err := s.roster.update(func(l *roster) error {
		if c == nil {
			l.forget(name)
		}
		l.addOperators(name, o.Settings.Operators())
		return nil
	}); err != nil {
		return err
	}
	if c, err = s.publish(ctx, name, o.Desired, next); err != nil {
		return err
	}
	h := c.hosts.Load()
	if abandoned == nil {
		if err := s.keepOlderHosts(ctx, c, h, restores); err != nil {
			return err
		}
	}
	first := source.HostRequest{NumDesiredHosts: 1, LostHosts: abandoned, Checked: true}
	first.Template, first.Zones = doc.Provisioning.Template, map[string]int{}
	for _, zone := range doc.Provisioning.Zones {
		first.Zones[zone] = 0
	}
	logChange(c.log, request, "creating the cluster", "replaces", o.Replaces)
	if err := h.request(ctx, first, c.last.Load()); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	newest := fmt.Sprintf("%sn%d", h.prefix, h.memory.Last)
	if h.memory.Find(newest) == nil || slices.Contains(abandoned, newest) {
		return fmt.Errorf("%w: the provisioner now lists other hosts, so none was created; repeat "+
			"the command, which keeps them apart from the new cluster", model.ErrConflict)
	}
	return nil
}

func checkDesired(name, text string) (model.Document, error) {
	doc, err := source.Parse([]byte(text), "the desired state")
	if err == nil {
		err = CheckFileName(name+".yaml", doc)
	}
	if err != nil {
		return doc, fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	return doc, nil
}

// checkExisting returns an error unless next may take the name of c, or repeats its order.
func checkExisting(c *cluster, old, next setup, replaces string, restores bool) (isRepeated bool, err error) {
	r, reported := old.report(c)
	switch h := c.hosts.Load(); {
	case reported && restores && replaces == r.State.Cluster:
		if c.mayAcceptWrites(time.Now()) {
			return false, fmt.Errorf("%w: cluster %s still reports that it accepts writes; stop it, and wait until "+
				"`ferryman clusters` shows that", model.ErrConflict, replaces)
		}
	case !reported && restores && old.hasRun(c): // its reports are lost too
	case !reported && old.hasRun(c), reported && old.SecretsDigest != next.SecretsDigest:
		return false, fmt.Errorf("%w: cluster %s exists; choose another name, or pass --from-backups if it is lost",
			model.ErrConflict, c.name)
	case reported:
		return true, nil
	case h != nil:
		h.mu.Lock()
		defer h.mu.Unlock()
		if len(h.making) > 0 && old.RequestDigest != next.RequestDigest {
			return false, fmt.Errorf("%w: a host is still being created; try again when it has been", model.ErrConflict)
		}
		h.memory.Expire(time.Now())
		first := h.memory.Find(old.FirstHost)
		return len(h.making) > 0 || first != nil && first.Pending() && old.RequestDigest == next.RequestDigest, nil
	}
	return false, nil
}

// checkNoneRuns refuses a name whose hosts are running while the server has no report of them, as
// after the loss of its files. c is nil if the server does not know the name at all.
func (s *setups) checkNoneRuns(ctx context.Context, name string, c *cluster, old setup) error {
	if c != nil {
		if _, reported := old.report(c); reported || !old.hasRun(c) {
			return nil
		}
	}
	if s.registry.getUnattached(name).isRunning() { // the provisioner may have lost its state too
		return fmt.Errorf("%w: cluster %s is running; stop it, or run `ferryman clusters reattach`", model.ErrConflict, name)
	}
	program := filepath.Join(s.config.Fleet.ProvisionersDir, name)
	if _, err := os.Stat(program); err != nil {
		program = s.config.Fleet.Provisioner
	}
	listed, err := (&Exec{Program: program, Cluster: name}).List(ctx)
	if err != nil {
		return fmt.Errorf("%w: list the hosts: %w", model.ErrUnavailable, err)
	}
	for _, host := range listed {
		if suffix, own := strings.CutPrefix(host.Name, name+"-"); own && number(suffix) > 0 {
			return fmt.Errorf("%w: host %s is running, but its cluster does not report here; restore a lost api-server "+
				"(`ferryman api-server restore --help`), stop all such hosts, or choose another name", model.ErrConflict, host.Name)
		}
	}
	return nil
}

// hasRun reports whether the cluster may have data, even if the server has lost its reports.
func (st *setup) hasRun(c *cluster) bool {
	h := c.hosts.Load()
	if st.Secrets == nil || h == nil {
		return true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	first := h.memory.Find(st.FirstHost)
	return first != nil && first.Stage == model.HostJoined
}

// inherit takes the settings that st lacks from the cluster that it replaces.
func (st *setup) inherit(old setup) {
	files := map[string][]byte{}
	maps.Copy(files, old.Settings.Files)
	maps.Copy(files, st.Settings.Files)
	st.Settings.Files = files
	if st.Settings.Networks == nil {
		st.Settings.Networks = old.Settings.Networks
	}
	if st.Database.Name == "" || st.Database.Name == old.Database.Name {
		st.Database, st.Versions = old.Database, old.Versions
	}
}

// publish writes a cluster's files, and waits until they are in effect. The new token shuts out
// all earlier hosts.
func (s *setups) publish(ctx context.Context, name, desired string, st setup) (*cluster, error) {
	dirs := s.config.Fleet
	if _, err := os.Stat(dirs.Provisioner); err != nil {
		return nil, fmt.Errorf("clusters.provisioner: %w", err)
	}
	k, err := s.keyring()
	if err != nil {
		return nil, fmt.Errorf("cannot read the recovery key: %w", err)
	}
	s.mu.Lock()
	err = s.write(name, st)
	s.mu.Unlock()
	if err == nil {
		err = atomicfile.Write(filepath.Join(dirs.TokensDir, name+tokenSuffix), []byte(k.newToken(name, time.Now())+"\n"), 0o600)
	}
	if err == nil {
		err = atomicfile.Symlink(dirs.Provisioner, filepath.Join(dirs.ProvisionersDir, name))
	}
	if err != nil && !errors.Is(err, fs.ErrExist) { // a cluster may have a provisioner of its own
		return nil, fmt.Errorf("cannot write the cluster's files: %w", err)
	}
	return s.serve(ctx, name, desired)
}

// serve replaces a cluster's desired state, and waits until the directory's scan has found it.
func (s *setups) serve(ctx context.Context, name, desired string) (*cluster, error) {
	file := name + ".yaml"
	if c := s.registry.get(name); c != nil {
		file = cmp.Or(c.document.describe().File, file)
	}
	if err := atomicfile.Write(filepath.Join(s.config.Fleet.Dir, file), []byte(desired), 0o600); err != nil {
		return nil, fmt.Errorf("cannot write the desired state: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, bodyTimeout/2)
	defer cancel()
	for wait.Sleep(ctx, look) {
		if c := s.registry.get(name); c != nil && c.hosts.Load() != nil {
			_, static := c.hosts.Load().provisioner.(Static)
			if raw, _, _, _ := c.document.now(); string(raw) == desired && !static {
				return c, nil
			}
		}
	}
	return nil, fmt.Errorf("%w: the new desired state is not being served; see the api-server's log", model.ErrUnavailable)
}

// keepOlderHosts hides every host that exists or may exist from the new cluster, and forgets what
// an earlier cluster has asked for, including its Raft term.
func (s *setups) keepOlderHosts(ctx context.Context, c *cluster, h *hosts, restores bool) error {
	k, err := s.keyring()
	if err != nil {
		return err
	}
	if err := s.update(c.name, func(st *setup) error {
		st.Former = c.last.Load().id // also of a retired cluster, whose report is still stored
		return nil
	}); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	listed, err := h.provisioner.List(ctx)
	if err != nil {
		return fmt.Errorf("%w: list the hosts: %w", model.ErrUnavailable, err)
	} else if len(h.making) > 0 {
		return fmt.Errorf("%w: a host is still being created; try again when it has been", model.ErrConflict)
	}
	if h.memory.Last == 0 && (restores || k.Restored) { // the list lacks the stopped hosts
		h.memory.Last = unusedNumber(time.Now())
	}
	kept := []string{}
	for _, host := range listed {
		kept, h.memory.Last = append(kept, host.Name), max(h.memory.Last, h.number(host.Name), 1)
	}
	h.memory = memory{Last: h.memory.Last}
	h.hideThrough(h.memory.Last)
	slices.Sort(kept)
	return cmp.Or(h.save(), s.update(c.name, func(st *setup) error {
		st.KeptThrough, st.Kept = h.memory.Last, kept
		return nil
	}))
}

// unusedNumber returns a host number above those that a lost server has used. It grows with time,
// because that server may have called this function too, and has at most six digits until 2045.
func unusedNumber(now time.Time) int {
	return 1000 + max(0, int(now.Sub(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))/(10*time.Minute)))
}
