package ndb

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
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
	var port int
	for _, m := range l.Members {
		for m.Kind == configini.Data && m.Group != configini.NoGroup && len(groups) <= m.Group {
			first := len(groups)*rondbReplicas + 1
			groups = append(groups, []int{first, first + 1, first + 2})
		}
		if m.Kind == configini.Management && host == "" {
			host = m.Host // any name that resolves
		}
		if m.Kind == configini.Data && port == 0 {
			port = m.Port // running nodes cannot learn another one at the activation
		}
	}
	l.Replicas = rondbReplicas
	if adopted != nil {
		l.Replicas, groups = adopted.Replicas(), adopted.Groups()
	}
	for group, ids := range groups {
		for _, id := range ids {
			if !slices.ContainsFunc(l.Members, func(m configini.Member) bool { return m.ID == id }) {
				l.Members = append(l.Members, configini.Member{
					Kind: configini.Data, ID: id, Host: host, Port: port, Group: group, Inactive: true,
				})
			}
		}
	}
}

// keepAdoptedPorts gives each data node its original port, even a dynamic one, also on a new host.
func keepAdoptedPorts(config, adopted *configini.Config) {
	for _, n := range config.OfKind(configini.Data) {
		old, known := adopted.Node(n.ID)
		if !known {
			continue
		}
		maps.DeleteFunc(n.Params, func(name, _ string) bool { return strings.EqualFold(name, "ServerPort") })
		if port, fixed := adopted.Value(old, "ServerPort"); fixed {
			n.Params["ServerPort"] = port
		}
	}
}

// learnsOfMove reports whether a running process can reach data node p without a restart. RonDB
// tells it the new host, but not the port.
func learnsOfMove(v snapshot, p model.Placement) bool {
	if !slices.Contains(v.launch.Nodes, p.ID) {
		return false
	}
	if v.topology.Adopted { // see keepAdoptedPorts
		return true
	}
	if known, wasActive := v.launch.Peers[p.ID]; wasActive {
		return portOf(known) == portOf(p.Address)
	}
	// The process knows p only as an inactive node, which was given the port of an active data
	// node. Which one is unknown, so p's port must equal that of all of them.
	return !slices.ContainsFunc(v.topology.OfRole(RoleData), func(other model.Placement) bool {
		known, wasActive := v.launch.Peers[other.ID]
		return wasActive && portOf(known) != portOf(p.Address)
	})
}

// whyActivate returns how the activation of the served data nodes differs from want, or "".
func whyActivate(served mgm.Config, want *configini.Config) string {
	for _, n := range want.OfKind(configini.Data) {
		if _, known := served.Nodes[n.ID]; known && served.Active(n.ID) != want.Active(n) {
			return fmt.Sprintf("data node %d must be %s", n.ID,
				map[bool]string{true: "activated", false: "deactivated"}[want.Active(n)])
		}
	}
	return ""
}

// An activator activates, deactivates and moves RonDB's data nodes.
//
// Each change has two halves: ndb_mgm changes the served configuration, and then informs the
// running processes. Nothing shows whether it got to the second half, and it does not repeat that.
// The activator therefore sends the second half itself wherever it may be missing, which is
// harmless if it is not.
type activator struct {
	client  *mgm.Client
	program string // ndb_mgm
	notes   []string
}

// syncActivation makes the running cluster agree with want, and returns what it has changed.
func (m *managementNode) syncActivation(
	ctx context.Context, v snapshot, client *mgm.Client, want *configini.Config,
) ([]string, error) {
	program, err := m.tool(v.launch.Home, "ndb_mgm")
	if err != nil {
		return nil, err
	}
	a := activator{client: client, program: program}
	for _, n := range want.OfKind(configini.Data) {
		if err := a.sync(ctx, want, n); err != nil {
			return a.notes, err
		}
	}
	return a.notes, nil
}

func (a *activator) sync(ctx context.Context, want *configini.Config, n configini.Node) error {
	served, err := a.client.Config(ctx)
	if err != nil {
		return err
	}
	current, known := served.Nodes[n.ID]
	group, _ := want.Value(n, "NodeGroup")
	if was := current["nodegroup"]; !known || was != "" && was != group {
		return fmt.Errorf("%w: data node %d is not configured in node group %s; RonDB's node groups "+
			"cannot change", model.ErrConflict, n.ID, group)
	}
	status, err := a.client.Status(ctx)
	if err != nil {
		return err
	}
	inPlace := served.Active(n.ID) && want.Active(n) && current["hostname"] == n.Host
	switch running := hasContact(status, n.ID); {
	case inPlace && running:
		return nil
	case inPlace:
		return a.client.Activate(ctx, n.ID)
	case running: // ndb_mgm would stop it without the checks
		return blocked(fmt.Sprintf("data node %d is still running", n.ID))
	case served.Active(n.ID):
		err = a.change(ctx, n.ID, "DEACTIVATE", "nodeactive", "0", fmt.Sprintf("deactivated data node %d", n.ID))
	default:
		err = a.client.Deactivate(ctx, n.ID)
	}
	if err != nil || !want.Active(n) {
		return err
	}
	// Always set the host: running nodes may have an old one even if the configuration is right.
	err = a.change(ctx, n.ID, "HOSTNAME "+n.Host, "hostname", n.Host, fmt.Sprintf("moved data node %d to %s", n.ID, n.Host))
	if err == nil {
		err = a.change(ctx, n.ID, "ACTIVATE", "nodeactive", "1", fmt.Sprintf("activated data node %d", n.ID))
	}
	if err != nil {
		return err
	}
	// Inform the running nodes directly: ndb_mgm does nothing if another agent was quicker.
	return a.client.Activate(ctx, n.ID)
}

// change runs a command of ndb_mgm on a node, and checks that a served parameter then has a value.
func (a *activator) change(ctx context.Context, id int, command, parameter, value, note string) error {
	command = fmt.Sprint(id, " ", command)
	_, err := run(ctx, a.program, "--no-defaults", "--ndb-connectstring="+a.client.Addrs[0],
		"--connect-retries=1", "--execute="+command)
	if err != nil {
		return fmt.Errorf("cannot run %q: %w", command, err)
	}
	served, err := a.client.Config(ctx)
	if err != nil {
		return err
	}
	if actual := served.Nodes[id][parameter]; actual != value {
		return fmt.Errorf("ndb_mgm reported success for %q, but the configuration has %s=%s; check the "+
			"management node's log", command, parameter, actual)
	}
	a.notes = append(a.notes, note)
	return nil
}
