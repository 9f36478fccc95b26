package apiserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"ferryman/agent/source"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// hosts handles requests for a total number of hosts by creating or removing the difference.
// Pending creations and removals are counted, so requests are idempotent.
type hosts struct {
	provisioner Provisioner
	path        string
	prefix      string // of the names of new hosts; in a fleet, the cluster's name and a dash
	log         *slog.Logger

	ctx     context.Context // context of the background operations
	cancel  context.CancelFunc
	workers sync.WaitGroup

	mu     sync.Mutex
	memory memory
	making map[string]bool
	going  map[string]bool
	roles  map[string][]string // of the hosts being created
	closed bool
}

// memory is the state that must survive a restart of the server.
type memory struct {
	// Term is the highest Raft term seen. Requests from earlier terms are rejected.
	Term uint64 `json:"term"`
	// Last is the highest host number. Numbers are never reused, because agents may still know the
	// old host's name.
	Last int `json:"last"`
	// Unjoined are the hosts that were created for a leader, and that no report has had as members.
	Unjoined []string `json:"unjoined,omitempty"`
	// Postponed are the hosts that an older leader asked to remove too early. The value reports
	// whether the host is lost.
	Postponed map[string]bool `json:"postponed,omitempty"`
}

func newHosts(p Provisioner, path string, log *slog.Logger) (*hosts, error) {
	h := &hosts{provisioner: p, path: path, log: log, making: map[string]bool{}, going: map[string]bool{}}
	if path != "" {
		raw, err := os.ReadFile(path)
		if err == nil {
			err = json.Unmarshal(raw, &h.memory)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("cannot read the api-server's state file %s: %w", path, err)
		}
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h, nil
}

// close cancels the background operations and waits for them.
func (h *hosts) close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.cancel()
	h.workers.Wait()
}

// RequestHosts is the equivalent of POST /desired_hosts. Use it to create the first host of a
// cluster, when there is no agent to make the request. It requires Config.Document.
func (s *Server) RequestHosts(ctx context.Context, r source.HostRequest) error {
	if s.single == nil {
		return fmt.Errorf("%w: this api-server serves several clusters; use POST /clusters/NAME%s",
			model.ErrUnsupported, source.PathDesiredHosts)
	}
	return s.single.hosts.Load().request(ctx, r, s.single.last.Load())
}

// request handles r. last is the cluster's latest report.
func (h *hosts) request(ctx context.Context, r source.HostRequest, last *received) error {
	if r.NumDesiredHosts < 1 || r.NumDesiredHosts > source.MaxNodes {
		return fmt.Errorf("%w: numDesiredHosts is %d; expected 1 to %d", model.ErrInvalid, r.NumDesiredHosts, source.MaxNodes)
	}
	if len(r.LostHosts)+len(r.RemoveHosts) > source.MaxNodes {
		return fmt.Errorf("%w: the request names more than %d hosts", model.ErrInvalid, source.MaxNodes)
	}
	if err := checkRoles(r.Roles); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return fmt.Errorf("%w: the api-server is shutting down", model.ErrUnavailable)
	}
	if r.Term != 0 && r.Term < h.memory.Term {
		forget := "restart the api-server"
		if h.path != "" {
			forget = "stop the api-server, delete " + h.path + ", and start it again"
		}
		return fmt.Errorf("%w: the request for hosts is from the Raft leader of term %d, but a newer "+
			"leader (term %d) has already requested hosts; if this is a new cluster, %s",
			model.ErrConflict, r.Term, h.memory.Term, forget)
	}
	running, err := h.provisioner.List(ctx)
	if err != nil {
		return fmt.Errorf("%w: list the hosts: %w", model.ErrUnavailable, err)
	}
	var present []string
	for _, host := range running {
		h.memory.Last = max(h.memory.Last, h.number(host.Name))
		present = append(present, host.Name)
	}
	h.memory.Term = max(h.memory.Term, r.Term)
	present = slices.DeleteFunc(present, func(name string) bool { return h.going[name] || h.making[name] })

	var remove, lost []string
	for _, name := range r.LostHosts {
		// Clusters may share a provisioning program, and must not remove each other's hosts.
		own := h.prefix == "" || slices.Contains(present, name) ||
			name == fmt.Sprintf("%sn%d", h.prefix, h.number(name))
		if own && source.ValidName(name) && !h.going[name] && !h.making[name] && !slices.Contains(lost, name) {
			lost = append(lost, name) // even if it is not running, to confirm that it is gone
		}
	}
	for _, name := range r.RemoveHosts {
		if slices.Contains(present, name) && !slices.Contains(lost, name) && !slices.Contains(remove, name) {
			remove = append(remove, name)
		}
	}
	_, static := h.provisioner.(Static)
	uncounted := slices.Clone(lost)
	if r.Checked {
		h.memory.Postponed = nil // this leader decides for itself
	} else if r.Term != 0 && len(last.packed) > 0 && !static { // every leader sends reports
		var retired []string
		remove, lost, retired = h.postponeUnsafe(remove, lost, last)
		uncounted = append(uncounted, retired...)
	}
	present = slices.DeleteFunc(present, func(name string) bool {
		return slices.Contains(uncounted, name) || slices.Contains(remove, name)
	})

	missing := r.NumDesiredHosts - len(present) - len(h.making)
	var create []string
	for range missing {
		h.memory.Last++
		create = append(create, fmt.Sprintf("%sn%d", h.prefix, h.memory.Last))
	}
	if missing < 0 && r.Term == 0 {
		// A client that sends only numDesiredHosts leaves the choice to us: remove the newest.
		slices.SortFunc(present, func(a, b string) int { return h.number(b) - h.number(a) })
		remove = append(remove, present[:min(-missing, len(present))]...)
	} else if missing < 0 {
		h.log.Info("more hosts are running than requested; waiting for the cluster to name the hosts to remove",
			"running", len(present), "asked", r.NumDesiredHosts)
	}
	if static && len(create)+len(remove) > 0 {
		return fmt.Errorf("%w: this api-server has no provisioner; manually create %d hosts and remove the hosts %v",
			model.ErrUnsupported, len(create), remove)
	} else if static {
		return h.save()
	}
	if r.Term != 0 {
		all := append(h.memory.Unjoined, create...)
		h.memory.Unjoined = all[max(0, len(all)-source.MaxNodes):]
	}
	if err := h.save(); err != nil {
		return fmt.Errorf("%w: %w", model.ErrUnavailable, err)
	}
	var removals []<-chan struct{}
	for _, name := range slices.Concat(remove, lost) {
		removals = append(removals, h.beginRemoval(name, slices.Contains(lost, name)))
	}
	h.dealRoles(r.Roles, create)
	for _, name := range create {
		roles := h.roles[name]
		h.begin(h.making, name, "create", func(ctx context.Context) error {
			for _, finished := range removals { // a pool of a fixed size needs their places
				<-finished
			}
			return h.create(ctx, name, roles)
		})
	}
	return nil
}

func (h *hosts) beginRemoval(name string, lost bool) (finished <-chan struct{}) {
	what, done := "remove", make(chan struct{})
	if lost {
		what = "remove lost"
	}
	h.begin(h.going, name, what, func(ctx context.Context) error {
		defer close(done)
		return h.provisioner.Remove(ctx, name, lost)
	})
	return done
}

// begin runs a host operation in the background, and keeps name in the set under until it finishes.
// A failure is not retried here, because the leader repeats its request.
func (h *hosts) begin(under map[string]bool, name, what string, do func(context.Context) error) {
	under[name] = true
	h.workers.Go(func() {
		err := do(h.ctx)
		h.mu.Lock()
		delete(under, name)
		h.mu.Unlock()
		if err != nil {
			h.log.Error("failed to "+what+" host", "host", name, "error", err)
			return
		}
		h.log.Info("host operation finished", "operation", what, "host", name)
	})
}

func (h *hosts) number(name string) int { return number(strings.TrimPrefix(name, h.prefix)) }

// number returns the number in a host name such as "n3", or 0.
func number(name string) int {
	n, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil || !strings.HasPrefix(name, "n") {
		return 0
	}
	return n
}

func (h *hosts) save() error {
	if h.path == "" {
		return nil
	}
	raw, err := json.Marshal(h.memory)
	if err != nil {
		return err
	}
	return atomicfile.Write(h.path, raw, 0o600)
}

const maxRequest = 256 << 10

func postDesiredHosts(w http.ResponseWriter, r *http.Request, c *cluster, h *hosts) {
	raw, ok := body(w, r, maxRequest)
	if !ok {
		return
	}
	var request source.HostRequest // unknown keys from newer clients are ignored
	if err := json.Unmarshal(raw, &request); err != nil {
		http.Error(w, "the request body must be a JSON object such as {\"numDesiredHosts\": 3}", http.StatusBadRequest)
		return
	}
	err := h.request(r.Context(), request, c.last.Load())
	if err != nil {
		h.log.Warn("rejected a host request", "error", err, "asked", request.NumDesiredHosts, "term", request.Term)
		http.Error(w, err.Error(), code(err))
		return
	}
	h.log.Info("accepted a host request", "asked", request.NumDesiredHosts,
		"remove", request.RemoveHosts, "lost", request.LostHosts, "term", request.Term)
	w.WriteHeader(http.StatusOK)
}

func code(err error) int {
	switch {
	case errors.Is(err, model.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, model.ErrConflict):
		return http.StatusConflict
	case errors.Is(err, model.ErrUnsupported):
		return http.StatusNotImplemented
	}
	return http.StatusServiceUnavailable
}

func getCurrentHosts(w http.ResponseWriter, r *http.Request, _ *cluster, h *hosts) {
	running, err := h.provisioner.List(r.Context())
	if err != nil {
		h.log.Error("could not list the hosts", "error", err)
		http.Error(w, "the provisioner could not list the hosts; see the api-server's log", http.StatusServiceUnavailable)
		return
	}
	entries := make([]string, 0, len(running)) // encodes as [] rather than null
	for _, host := range running {
		entries = append(entries, host.Address)
	}
	raw, err := json.Marshal(entries)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	if unjoined := h.unjoinedAmong(running); len(unjoined) > 0 {
		w.Header().Set(source.HeaderUnjoinedHosts, strings.Join(unjoined, " "))
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(raw)
}
