package redis

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// pausedRoleName is the file that records a role change made by hand during a pause.
const pausedRoleName = "ferryman-paused-role.json"

type pausedRole struct {
	Epoch   uint64 `json:"epoch"`
	Primary bool   `json:"primary"`
	From    string `json:"from"`
	// Final means that the role was read as the server stopped, and that none has started since.
	Final bool `json:"final,omitempty"`
}

func roleOf(in model.Instance) pausedRole {
	primary := in.Writable || in.Role == model.RolePrimary && !in.Fenced
	return pausedRole{Epoch: in.Epoch, Primary: primary, From: in.Following}
}

func (e *Engine) paused() bool {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	return err == nil && cluster.Paused
}

// recordRole stores the role for a restart during a pause. Outside a pause it deletes the record.
func (e *Engine) recordRole(role pausedRole) error {
	path := filepath.Join(e.cfg.Dir, pausedRoleName)
	if !e.paused() {
		_ = os.Remove(path) // usually absent
		return nil
	}
	raw, err := json.Marshal(role)
	if err != nil {
		return err
	}
	return keepFile(path, raw)
}

// recordRoleAtStop records the role of a server that is about to stop.
func (e *Engine) recordRoleAtStop(ctx context.Context) error {
	in, err := e.Status(ctx)
	if err != nil || in.Version == "" || in.Unobservable != "" {
		return err
	}
	role := roleOf(in)
	role.Final = true
	return e.recordRole(role)
}

// lastRole returns the newest evidence of the role that a stopped server had during a pause.
func (e *Engine) lastRole(st state, cluster dbhooks.ClusterInfo) pausedRole {
	var role pausedRole
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, pausedRoleName))
	if err != nil || json.Unmarshal(raw, &role) != nil || role.Epoch != st.Epoch {
		primary := st.Primary && !st.Fenced && st.Epoch >= cluster.Epoch
		role = pausedRole{Epoch: st.Epoch, Primary: primary, From: st.From}
	}
	changed := func(name string) time.Time {
		file, err := os.Stat(filepath.Join(e.cfg.Dir, name))
		if err != nil {
			return time.Time{}
		}
		return file.ModTime()
	}
	at := changed(configName)
	if role.Final || at.Before(changed(pausedRoleName)) || at.Before(changed(dbhooks.ClusterInfoFile)) {
		return role
	}
	// The generated file replicates from nobody; anything else is from CONFIG REWRITE.
	if lines, err := readDirectives(filepath.Join(e.cfg.Dir, configName)); err == nil && len(lines) > 0 {
		d, replica := lastDirective(lines, "replicaof")
		if !slices.Equal(d.args, []string{nobodyHost, nobodyPort}) {
			role.Primary = !replica
		}
	}
	return role
}

// pausedArguments make a server that starts during a pause resume its role, since no agent will
// assign one. They are not written to the configuration file, which outlives the pause.
func (e *Engine) pausedArguments(ctx context.Context, parameters map[string]string) []string {
	st, err := e.load()
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || !cluster.Paused {
		_ = e.recordRole(pausedRole{}) // a later pause must not find this one's record
		return nil
	}
	role := e.lastRole(st, cluster)
	// Unless it was seen to stop as a replica, the server may have been promoted unobserved, and a
	// resync would overwrite its writes.
	mayResync := role.Final || !e.hasFiles()
	role.Final = false
	if e.recordRole(role) != nil { // a full disk; the record must not vouch for the next process
		_ = os.Truncate(filepath.Join(e.cfg.Dir, pausedRoleName), 0)
	}
	log, _ := e.readAOF()
	snapshot, _ := e.snapshot()
	var args []string
	switch host, port, err := net.SplitHostPort(role.From); {
	// An empty primary would empty its replicas.
	case role.Primary && e.hasFiles() && !e.anotherPrimary(ctx, cluster.Members):
		args = []string{"--replicaof", "no", "one"}
		if end, ok := e.reached(log); ok && end.place == snapshot && wantsAOF(parameters) {
			return append(args, "--appendonly", "yes") // the AOF is as complete as the snapshot
		}
	case !role.Primary && mayResync && err == nil:
		args = []string{"--replicaof", host, port}
	}
	if fromAOF, err := e.startsFromAOF(parameters); len(log) > 0 && !fromAOF && err == nil {
		// The AOF falls behind from now on. No agent may be running to record that, and the next
		// start would prefer it to a newer snapshot.
		_ = e.markClosed(log, snapshot) // marks are overwritten in place, even on a full disk
	}
	return args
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
