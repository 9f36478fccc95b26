package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman/agent/rpc"
	"ferryman/model"
)

var (
	_ rpc.Preflighter = controlAPI{}
	_ rpc.Preflighter = peerAPI{}
)

func (c controlAPI) Preflight(ctx context.Context, req rpc.PreflightRequest) (model.Result, error) {
	g := &c.n.group
	if req.Node == g.Self {
		return c.n.peerAPI().Preflight(ctx, req)
	}
	m, ok := g.State().Members[req.Node]
	if !ok {
		return model.Result{}, fmt.Errorf("%w: node %s is not a member", model.ErrInvalid, req.Node)
	}
	peer, err := g.Network.Peer(m.Name, m.Address)
	if err != nil {
		return model.Result{}, err
	}
	checker, ok := peer.(rpc.Preflighter)
	if !ok {
		return model.Result{}, fmt.Errorf("preflight check on %s: %w", m.Name, model.ErrUnsupported)
	}
	if path := c.n.createProbe(req); path != "" {
		defer os.Remove(path)
		req.Probe = filepath.Base(path)
	}
	return checker.Preflight(ctx, req)
}

// createProbe creates a file by which another node can tell that it shares a backup directory with
// this one. It returns "" if that fails, which this node's own check reports, or does not apply.
func (n *node) createProbe(req rpc.PreflightRequest) (path string) {
	r := req.Repository
	if r == nil || r.Path == "" || n.repositoryChecker() == nil || n.trust.CheckRepository(n.group.State(), *r, req.Envelope) != nil {
		return ""
	}
	f, err := os.CreateTemp(r.Path, ".ferryman-probe-")
	if err != nil {
		return ""
	}
	f.Close()
	return f.Name()
}

// checkProbe fails if the file from createProbe is missing on this host.
func checkProbe(req rpc.PreflightRequest) error {
	if req.Probe == "" {
		return nil
	}
	_, err := os.Lstat(filepath.Join(req.Repository.Path, filepath.Base(req.Probe)))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the directory is not shared with the host on which this command runs; mount the " +
			"same file system there on all database hosts")
	}
	return err
}

func (p peerAPI) Preflight(ctx context.Context, req rpc.PreflightRequest) (model.Result, error) {
	if req.Repository != nil {
		return p.n.checkRepository(ctx, req)
	}
	if req.Package != "" {
		version, err := p.n.releases.InstalledVersion(req.Package)
		return model.Result{Installed: version}, err
	}
	if err := p.n.trust.CheckDryRun(p.n.group.State(), req.Args, req.Envelope); err != nil {
		return model.Result{}, err
	}
	return p.n.runner.Preflight(ctx, req.Service, req.Args)
}
