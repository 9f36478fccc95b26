package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/agent/identity"
	"ferryman/agent/internal/membership"
	"ferryman/agent/internal/peers"
	"ferryman/agent/rpc"
	"ferryman/internal/wait"
	"ferryman/model"
)

// An agent older than 0.7.0 would stop when this one raises the state's format, and its database
// might be fenced. So this agent gives way, and a rollout that has installed it rolls back.

const (
	// oldAgentTimeout is how long the members have to report their versions.
	oldAgentTimeout = 2 * time.Second
	// outdatedFor is how long a quorum of upgraded agents has to raise the state's format.
	outdatedFor = 10 * time.Second
)

// checkNoOldAgents returns an error with the upgrade step if a member runs an agent older than
// 0.7.0. It calls nobody once the format has been raised, because such an agent then stops.
func (n *node) checkNoOldAgents(ctx context.Context) error {
	known := membership.ReadContacts(n.cfg.DataDir)
	if known.Format >= model.OldestFormat || len(known.Members) == 0 || n.deps.Network != nil {
		return nil
	}
	id, err := identity.Open(n.cfg.TLS.Dir, n.log)
	if err != nil {
		return nil // openIdentity enrolls the node, or reports this
	}
	members := rpc.NewMembers(peers.Directory{Store: n.group.Store})
	id.Listen(members.Judge)
	members.Admit(known.Members...)
	clients := rpc.NewClients(id)
	defer clients.Close()

	ctx, cancel := context.WithTimeout(ctx, oldAgentTimeout)
	defer cancel()
	old := make([]string, len(known.Members))
	var calls sync.WaitGroup
	for i, m := range known.Members {
		if peer, err := clients.Peer(m.Name, m.Address); err == nil && m.ID != n.self.ID {
			calls.Go(func() {
				if status, err := peer.Status(ctx, 0, 0); err == nil && status.Format < model.OldestFormat {
					old[i] = m.Name
				}
			})
		}
	}
	calls.Wait()
	if old = slices.DeleteFunc(old, func(name string) bool { return name == "" }); len(old) == 0 {
		return nil
	}
	slices.Sort(old)
	return fmt.Errorf("%w on %s; upgrade all agents to 0.7.0 first, or stop them all, install this "+
		"version on every host, and start them", ErrOldAgents, strings.Join(old, ", "))
}

// exitBesideOldAgents repeats checkNoOldAgents while the state's format stays outdated. At the
// start, the members may have been unreachable or, on a new node, unknown.
func (n *node) exitBesideOldAgents(ctx context.Context) {
	for wasOutdated := false; n.group.State().Format < model.OldestFormat; {
		outdated := n.group.State().Outdated()
		if outdated && wasOutdated {
			if err := n.checkNoOldAgents(ctx); err != nil {
				n.fail(err)
				return
			}
		}
		if wasOutdated = outdated; !wait.Sleep(ctx, outdatedFor) {
			return
		}
	}
}
