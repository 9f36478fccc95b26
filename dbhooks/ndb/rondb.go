package ndb

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"ferryman"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
)

const (
	// rondbReplicas is NoOfReplicas of a new RonDB cluster. It can never change, so the replicas
	// beyond the desired number exist as deactivated nodes.
	rondbReplicas = 3
	// rondbBarrierPhase is the start phase in which a recovered node serves, and waits for the
	// other starting nodes.
	rondbBarrierPhase = 110
)

// addInactiveReplicas fills each node group with deactivated nodes. They get the IDs that the
// planner assigns when the number of replicas rises: three consecutive ones for each group.
func addInactiveReplicas(l *configini.Layout, adopted *configini.Config) {
	var groups [][]int
	var host string
	for _, m := range l.Members {
		for m.Kind == configini.Data && m.Group != configini.NoGroup && len(groups) <= m.Group {
			first := len(groups)*rondbReplicas + 1
			groups = append(groups, []int{first, first + 1, first + 2})
		}
		if m.Kind == configini.Management && host == "" {
			host = m.Host // any name that resolves
		}
	}
	l.Replicas = rondbReplicas
	if adopted != nil {
		l.Replicas, groups = adopted.Replicas(), adopted.Groups()
	}
	for group, ids := range groups {
		for _, id := range ids {
			if !slices.ContainsFunc(l.Members, func(m configini.Member) bool { return m.ID == id }) {
				l.Members = append(l.Members,
					configini.Member{Kind: configini.Data, ID: id, Host: host, Group: group, Inactive: true})
			}
		}
	}
}

// syncActivation activates, deactivates and moves data nodes until the running cluster agrees with
// want. It returns what it did. RonDB answers Ok even if no data node was told, so each change is
// read back.
func syncActivation(ctx context.Context, client *mgm.Client, want *configini.Config) ([]string, error) {
	var notes []string
	for _, n := range want.OfKind(configini.Data) {
		for {
			did, err := stepActivation(ctx, client, want, n)
			if errors.Is(err, mgm.ErrBusy) {
				return notes, blocked(err.Error())
			}
			if err != nil {
				return notes, err
			}
			if did == "" {
				break
			}
			if slices.Contains(notes, did) {
				return notes, fmt.Errorf("the management node reported that it %s, but its configuration does not "+
					"show that change; check that a data node is running", did)
			}
			notes = append(notes, did)
		}
	}
	return notes, nil
}

// stepActivation sends the next command that node n needs, and returns what it did, or "".
func stepActivation(ctx context.Context, client *mgm.Client, want *configini.Config, n configini.Node) (string, error) {
	served, err := client.Config(ctx)
	if err != nil {
		return "", err
	}
	current, known := served.Nodes[n.ID]
	group, _ := want.Value(n, "NodeGroup")
	if was := current["nodegroup"]; !known || was != "" && was != group {
		return "", fmt.Errorf("%w: data node %d is not configured in node group %s; RonDB's node groups "+
			"cannot change", ferryman.ErrConflict, n.ID, group)
	}
	active, moves := current["nodeactive"] != "0", want.Active(n) && current["hostname"] != n.Host
	switch {
	case active && (moves || !want.Active(n)):
		status, err := client.Status(ctx)
		if err != nil {
			return "", err
		}
		if hasContact(status, n.ID) { // deactivating it would stop it without the checks
			return "", blocked(fmt.Sprintf("data node %d is still running", n.ID))
		}
		return fmt.Sprintf("deactivated data node %d", n.ID), client.Deactivate(ctx, n.ID)
	case moves:
		return fmt.Sprintf("moved data node %d to %s", n.ID, n.Host), client.SetHostname(ctx, n.ID, n.Host)
	case !active && want.Active(n):
		return fmt.Sprintf("activated data node %d", n.ID), client.Activate(ctx, n.ID)
	}
	return "", nil
}
