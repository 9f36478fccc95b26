package apiserver

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/apiserver/provision"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// unattached is a cluster that has no files here, but whose agents have a token from this server or
// from the one that it replaces. The token may have been revoked, so they can only answer calls.
// An operator, who knows the cluster's key, then decides whether it is the right cluster.
type unattached struct {
	*cluster
	token, issued string // the newest that has been presented
	heard         time.Time
}

func (u unattached) isRunning() bool { return time.Since(u.heard) < 2*remote.PollHold }

// orUnattached is forAgents for the routes that such a cluster may use too.
func (s *Server) orUnattached(handle clusterHandler) http.HandlerFunc {
	attached := s.forAgents(handle)
	return func(w http.ResponseWriter, r *http.Request) {
		if c := s.admitUnattached(r.PathValue("name"), bearer(r)); c != nil {
			allow(w, bodyTimeout)
			handle(w, r, c)
		} else {
			attached(w, r)
		}
	}
}

// admitUnattached returns nil unless the token is that of an unattached cluster. A cluster that has
// replaced another has the newer token.
func (s *Server) admitUnattached(name, token string) *cluster {
	g := s.registry
	if s.setups == nil || g.get(name) != nil {
		return nil
	}
	k, _ := s.setups.keyring() // one that cannot be read recognizes nothing
	issued, ok := k.recognize(name, token)
	if !ok {
		return nil
	}
	c := s.directory.clusterNamed(name)
	if g.getUnattached(name).cluster == nil {
		defer g.announce(&g.layout)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	old := g.unattached[name]
	if g.clusters[name] != nil || issued < old.issued {
		return nil
	}
	g.unattached[name] = unattached{cmp.Or(old.cluster, c), token, issued, time.Now()}
	return g.unattached[name].cluster
}

func (g *registry) getUnattached(name string) unattached {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.unattached[name]
}

// withAnyCluster is withCluster for a route that also reaches unattached clusters.
func (s *Server) withAnyCluster(handle clusterHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if c := s.registry.getUnattached(r.PathValue("name")).cluster; c != nil {
			handle(w, r, c)
		} else {
			s.withCluster(handle)(w, r)
		}
	}
}

// unattachedProblems names the unattached clusters that are running. The caller holds g.mu.
func (g *registry) unattachedProblems() (problems []fleet.Problem) {
	for _, name := range slices.Sorted(maps.Keys(g.unattached)) {
		if g.unattached[name].isRunning() {
			problems = append(problems, fleet.Problem{Health: fleet.HealthWarning, Code: unattended.ProblemUnattached,
				Text: "cluster " + name + " is running, but the api-server does not serve it or replace its hosts; " +
					"an operator who has its context can run `ferryman clusters reattach`"})
		}
	}
	return problems
}

func (s *Server) putReattachment(w http.ResponseWriter, r *http.Request) {
	var a unattended.Reattachment
	if !decodeBody(w, r, maxCall, &a) {
		return
	}
	s.setups.creating.Lock()
	defer s.setups.creating.Unlock()
	name := r.PathValue("name")
	documents, _, err := s.directory.readDocuments()
	if err == nil && documents[name] == nil { // an existing desired state may be newer
		err = s.setups.reattach(r, name, a)
	}
	respondOrFail(w, r, struct{}{}, err)
}

// reattach writes a cluster's files again. The desired state is last, so a failure can be repeated.
func (s *setups) reattach(request *http.Request, name string, a unattended.Reattachment) error {
	doc, err := parseFile([]byte(a.Desired))
	if err == nil {
		err = CheckFileName(name+".yaml", doc)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	k, err := s.keyring()
	if err != nil {
		return err
	}
	if s.registry.get(name) == nil { // otherwise it has its token
		r, err := k.open(name, cmp.Or(a.Record, k.Records[name]))
		if err != nil {
			return err
		} else if !equal(r.Token, s.registry.getUnattached(name).token) {
			return fmt.Errorf("%w: the running cluster has another token than its record; if it has replaced the "+
				"one in your context, use the context of the operator who did that", model.ErrConflict)
		}
		if r.Setup != nil {
			err = s.restoreSetup(name, *r.Setup, a)
		}
		if err == nil {
			err = atomicfile.Write(filepath.Join(s.config.Fleet.TokensDir, name+tokenSuffix), []byte(r.Token+"\n"), 0o600)
		}
		if err != nil {
			return fmt.Errorf("cannot write the cluster's files: %w", err)
		}
	}
	if k.Records[name] != "" { // it has secrets, which must not outlast the cluster
		delete(k.Records, name)
		raw, _ := json.Marshal(k) // it is plain data
		if err := atomicfile.Write(s.config.Fleet.Keyring, raw, 0o600); err != nil {
			return err
		}
	}
	if _, err := s.roster.update(func(l *roster) error {
		l.addOperators(name, a.Operators)
		return nil
	}); err != nil {
		return err
	}
	logChange(s.config.Log, request, "reattaching the cluster", "cluster", name, "generation", doc.Generation)
	_, err = s.serve(request.Context(), name, a.Desired)
	return err
}

// restoreSetup records no host as pending or failed, so none is removed on that account.
func (s *setups) restoreSetup(name string, st setup, a unattended.Reattachment) error {
	dirs := s.config.Fleet
	if _, err := os.Stat(dirs.Provisioner); err != nil {
		return fmt.Errorf("clusters.provisioner: %w", err)
	}
	h := &hosts{path: filepath.Join(dirs.StateDir, name+".json"), prefix: name + "-"}
	st.FirstHost = cmp.Or(st.FirstHost, h.prefix+"n1") // or the next host would bootstrap a cluster
	h.memory = memory{Term: a.Term, Last: max(st.KeptThrough, h.number(st.FirstHost))}
	for _, used := range a.UsedNames {
		h.memory.Last = max(h.memory.Last, h.number(used))
	}
	for _, host := range a.Joined {
		host.Stage = model.HostJoined
		h.memory.Hosts = append(h.memory.Hosts, provision.Host{CreatedHost: host})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := cmp.Or(s.write(name, st), h.save()); err != nil {
		return err
	}
	err := atomicfile.Symlink(dirs.Provisioner, filepath.Join(dirs.ProvisionersDir, name))
	if errors.Is(err, fs.ErrExist) { // a cluster may have a provisioner of its own
		return nil
	}
	return err
}
