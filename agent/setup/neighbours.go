package setup

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/config"
)

// Neighbours returns the configurations of the host's other instances that are set up or have run,
// and have not been handed back. The error names those whose configuration is unusable.
func (h Host) Neighbours() (all []config.Config, err error) {
	instances, err := config.Instances(h.Root)
	for _, i := range instances {
		if i == h.Instance || h.exists(handBackFile(i)) {
			continue
		}
		cfg, invalid := i.Load(filepath.Join(h.Root, i.ConfigFile()), nil)
		switch {
		case !h.exists(dropInFor(i, i.AgentUnit())) && !h.exists(filepath.Join(cfg.DataDir, "node-id")):
		case invalid != nil:
			err = errors.Join(err, fmt.Errorf("cannot read the configuration of %s: %w", i.Describe(), invalid))
		default:
			all = append(all, cfg)
		}
	}
	return all, err
}

func (h Host) exists(path string) bool {
	_, err := os.Lstat(filepath.Join(h.Root, path))
	return err == nil
}

// checkNeighbours refuses a configuration that would take something from another instance.
func (h Host) checkNeighbours(cfg config.Config, dbs []*database) error {
	others, unreadable := h.Neighbours()
	if unreadable != nil {
		h.printf("warning: conflicts between instances may go unnoticed: %v", unreadable)
	}
	var errs []error
	for _, other := range others {
		errs = append(errs, cfg.CheckBeside(other))
	}
	// Check the drop-ins too, because an instance's configuration may have changed since its setup.
	for _, db := range dbs {
		found, _ := filepath.Glob(filepath.Join(h.Root, unitsDir, db.unit+".d", anyDropIn))
		for _, path := range found {
			if filepath.Base(path) != h.Instance.Qualify(dropIn) {
				errs = append(errs, fmt.Errorf("unit %s belongs to another instance, which wrote %s", db.unit, path))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("nothing was written: %w", err)
	}
	return nil
}

// hideFromAPIServer returns a drop-in that hides a named instance's directories from the
// api-server, which is in Ferryman's group. The api-server's own unit hides the default instance's.
func hideFromAPIServer(i config.Instance) []file {
	if i == "" {
		return nil
	}
	return []file{{dropInFor(i, "ferryman-api-server.service"),
		fmt.Sprintf("%s[Service]\nInaccessiblePaths=-%s -%s\n", headerFor(i), i.StateDir(), i.RunDir())}}
}

// agentUser returns the user that setup chose for an agent's drop-in, or "".
func agentUser(dropIn string) string {
	raw, _ := os.ReadFile(dropIn) // an instance without a database has none
	_, rest, _ := strings.Cut(string(raw), "\nUser=")
	user, _, _ := strings.Cut(rest, "\n")
	return user
}

// neighbourUsers returns the users as which the agents of other instances run.
func (h Host) neighbourUsers() (names []string) {
	found, _ := filepath.Glob(filepath.Join(h.Root, unitsDir, "ferryman*.service.d", anyDropIn))
	for _, path := range found {
		if name := agentUser(path); name != "" && filepath.Base(path) != h.Instance.Qualify(dropIn) {
			names = append(names, name)
		}
	}
	return names
}

func (h Host) usedByNeighbour(name string) bool { return slices.Contains(h.neighbourUsers(), name) }

// IsNeighbour reports whether the agent of another instance runs as the user with that ID.
func (h Host) IsNeighbour(uid uint32) bool {
	return slices.ContainsFunc(h.neighbourUsers(), func(name string) bool {
		u, err := user.Lookup(name)
		if err != nil { // systemd also takes a number
			u = &user.User{Uid: name}
		}
		return u.Uid == strconv.FormatUint(uint64(uid), 10)
	})
}
