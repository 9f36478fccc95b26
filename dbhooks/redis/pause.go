package redis

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// pausedRoleName is the file that records a role change made by hand during a pause.
const pausedRoleName = "ferryman-paused-role.json"

type pausedRole struct {
	Epoch   uint64 `json:"epoch"`
	Primary bool   `json:"primary"`
	From    string `json:"from"`
}

func (e *Engine) paused() bool {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	return err == nil && cluster.Paused
}

// recordRole keeps a primary that an operator demoted during a pause from restarting as a primary.
func (e *Engine) recordRole(in ferryman.Instance) {
	path := filepath.Join(e.cfg.Dir, pausedRoleName)
	if !e.paused() {
		_ = os.Remove(path) // usually absent
		return
	}
	raw, err := json.Marshal(pausedRole{in.Epoch, in.Role == ferryman.RolePrimary && !in.Fenced, in.Following})
	if err == nil {
		_ = keepFile(path, raw) // on a full disk the role from before the pause applies
	}
}

// pausedArguments make a server that starts during a pause resume its role, since no agent will
// assign one. They are not written to the configuration file, which outlives the pause.
func (e *Engine) pausedArguments(ctx context.Context) []string {
	st, err := e.load()
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || !cluster.Paused {
		return nil
	}
	var role pausedRole
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, pausedRoleName))
	if err != nil || json.Unmarshal(raw, &role) != nil || role.Epoch != st.Epoch {
		role = pausedRole{Primary: st.Primary && !st.Fenced && st.Epoch >= cluster.Epoch, From: st.From}
	}
	switch {
	// An empty primary would empty its replicas.
	case role.Primary && e.hasFiles() && !e.anotherPrimary(ctx, cluster.Members):
		args := []string{"--replicaof", "no", "one"}
		log, _ := e.readAOF()
		snapshot, _ := e.snapshot()
		if end, ok := e.reached(log); ok && end.place == snapshot && e.wantsAOF() {
			args = append(args, "--appendonly", "yes") // the AOF is as complete as the snapshot
		}
		return args
	case !role.Primary && role.From != "":
		if host, port, err := net.SplitHostPort(role.From); err == nil {
			return []string{"--replicaof", host, port}
		}
	}
	return nil
}

// anotherPrimary reports whether a reachable member is a primary. The pause may have ended, or the
// operator may have promoted a replica, while this host was down.
func (e *Engine) anotherPrimary(ctx context.Context, members []string) bool {
	return slices.ContainsFunc(members, func(address string) bool {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		in, err := e.source(ctx, address) // fails for this node's own address
		return err == nil && in.master()
	})
}

// ForkPosition implements dbhooks.ForkFinder.
func (e *Engine) ForkPosition(ctx context.Context) (position uint64, err error) {
	err = e.whileRunning(ctx, func(_ *server, in info) error {
		position = max(in.number("second_repl_offset"), 1) - 1
		return nil
	})
	return position, err
}
