package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"
)

// deletionHold is how long a request waits for the provisioner.
const deletionHold = 10 * time.Second

var errDeleting = fmt.Errorf("%w: the cluster is being deleted; finish that with `ferryman clusters delete`", model.ErrConflict)

func (c *cluster) isBeingDeleted() bool {
	h := c.hosts.Load()
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.memory.Deleting
}

func (s *Server) deleteSetup(w http.ResponseWriter, r *http.Request) {
	var d unattended.Deletion
	if decodeBody(w, r, maxRequest, &d) {
		allow(w, unattended.Hold+bodyTimeout)
		remains, err := s.setups.delete(r, r.PathValue("name"), d.ID)
		respondOrFail(w, r, remains, err)
	}
}

// delete removes a cluster's hosts, and then its files. Each step can be repeated, and the desired
// state goes last, because the server knows the cluster only while it has one.
func (s *setups) delete(request *http.Request, name, id string) (remains unattended.Remains, err error) {
	ctx, c := request.Context(), s.registry.get(name)
	if c == nil {
		return remains, nil
	}
	h, err := s.beginDeletion(request, c, id)
	if err != nil {
		return remains, err
	}
	if remains.Removing, err = h.removeAll(ctx); err != nil || len(remains.Removing) > 0 {
		return remains, err
	}
	listed, err := h.provisioner.List(ctx)
	if err != nil {
		return remains, fmt.Errorf("%w: list the hosts: %w", model.ErrUnavailable, err)
	}
	for _, host := range listed {
		if h.hasOwnName(host.Name) {
			remains.Left = append(remains.Left, host.Name)
		}
	}
	return remains, s.removeFiles(ctx, c)
}

// beginDeletion records which hosts will be removed, and revokes the cluster's token.
func (s *setups) beginDeletion(request *http.Request, c *cluster, id string) (*hosts, error) {
	s.creating.Lock()
	defer s.creating.Unlock()
	h := c.hosts.Load()
	if !c.isBeingDeleted() {
		st, err := s.read(c.name)
		r, _ := st.report(c)
		switch {
		case errors.Is(err, fs.ErrNotExist) || h == nil:
			return nil, fmt.Errorf("%w: `clusters create` has not created cluster %s; remove its hosts and its files yourself",
				model.ErrUnsupported, c.name)
		case err != nil:
			return nil, err
		case r.State.Cluster != id:
			return nil, fmt.Errorf("%w: cluster %s now has the ID %.100q; repeat the command", model.ErrConflict, c.name, r.State.Cluster)
		}
		if err := h.condemn(r.State); err != nil {
			return nil, err
		}
		logChange(c.log, request, "deleting the cluster", "id", id)
	}
	return h, atomicfile.Remove(c.tokenFile)
}

// hasOwnName reports whether the server would give that name to a host of this cluster.
func (h *hosts) hasOwnName(name string) bool {
	return name == fmt.Sprintf("%sn%d", h.prefix, h.number(name))
}

// condemn marks the members' hosts for removal, and the others that were created for the cluster.
// It does not rely on the provisioner's list, which may have other clusters' hosts. It spares those
// of an earlier cluster, and those that may have writes which no backup has.
func (h *hosts) condemn(s model.State) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	before, all := h.memory, maps.Collect(maps.All(h.memory.Unremoved))
	for _, host := range h.memory.Hosts {
		all[host.Name] = true
	}
	for _, m := range s.Members {
		all[m.Name] = true
	}
	maps.DeleteFunc(all, func(name string, _ bool) bool {
		return !h.hasOwnName(name) || h.isHidden(name) || h.memory.IsTaken(name) ||
			slices.ContainsFunc(s.RetiredHosts, func(r model.RetiredHost) bool { return r.Name == name && r.Kept != "" })
	})
	h.memory.Unremoved, h.memory.Deleting = all, true
	err := h.save()
	if err != nil {
		h.memory = before
	}
	return err
}

// removeAll removes the condemned hosts, and returns those that remain after deletionHold.
func (h *hosts) removeAll(ctx context.Context) (remaining []string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.memory.RemovalProblem = ""
	for name := range h.memory.Unremoved {
		if !h.going[name] && !h.making[name] && !h.closed {
			h.beginRemoval(name, true)
		}
	}
	for began := time.Now(); len(h.going)+len(h.making) > 0 && time.Since(began) < deletionHold && ctx.Err() == nil; {
		h.mu.Unlock()
		wait.Sleep(ctx, look)
		h.mu.Lock()
	}
	if h.memory.RemovalProblem != "" {
		err = errors.New(h.memory.RemovalProblem)
	}
	return slices.Sorted(maps.Keys(h.memory.Unremoved)), err
}

// removeFiles removes all but the record of the hosts' numbers, which are never reused, and waits
// until the name is free.
func (s *setups) removeFiles(ctx context.Context, c *cluster) error {
	s.creating.Lock()
	defer s.creating.Unlock()
	if s.registry.get(c.name) != c { // another request has finished the deletion
		return nil
	}
	dirs := s.config.Fleet
	paths := []string{s.path(c.name)}
	for _, suffix := range documentSuffixes {
		paths = append(paths, filepath.Join(dirs.Dir, c.name+suffix))
	}
	for _, path := range paths {
		if err := atomicfile.Remove(path); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, deletionHold)
	defer cancel()
	for s.registry.get(c.name) == c {
		if !wait.Sleep(ctx, look) {
			return fmt.Errorf("%w: the cluster is still being served; see the api-server's log", model.ErrUnavailable)
		}
	}
	if _, err := s.roster.update(func(l *roster) error {
		l.forget(c.name)
		return nil
	}); err != nil {
		return err
	}
	h := c.hosts.Load()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.memory = memory{Last: h.memory.Last}
	link := filepath.Join(dirs.ProvisionersDir, c.name)
	if to, _ := os.Readlink(link); to != dirs.Provisioner { // the cluster has a program of its own
		return h.save()
	}
	return errors.Join(h.save(), atomicfile.Remove(link))
}
