package mgmnode

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/model"
)

// An activator activates, deactivates and moves RonDB's data nodes.
//
// Each change has two halves: ndb_mgm changes the served configuration, and then informs the
// running processes. Nothing shows whether it got to the second half, and it does not repeat that.
// The activator therefore sends the second half itself wherever it may be missing, which is
// harmless if it is not.
type activator struct {
	client  *mgm.Client
	program string // ndb_mgm
	options string // its first argument, which leads to the node's certificate
	notes   []string
}

// syncActivation makes the running cluster agree with want, and returns what it has changed.
func (m *Reloader) syncActivation(
	ctx context.Context, v local.Snapshot, client *mgm.Client, want *configini.Config,
) ([]string, error) {
	program, err := m.Programs.Tool(v.Launch.Home, "ndb_mgm")
	if err = cmp.Or(err, m.WriteOptions(nil)); err != nil {
		return nil, err
	}
	a := activator{client: client, program: program, options: m.DefaultsFlag()}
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
	if was := current["nodegroup"]; !known || was != "" && was != group && was != strconv.Itoa(configini.NoGroup) {
		return fmt.Errorf("%w: data node %d is not configured in node group %s, and cannot move to it",
			model.ErrConflict, n.ID, group)
	}
	status, err := a.client.Status(ctx)
	if err != nil {
		return err
	}
	inPlace := served.Active(n.ID) && want.Active(n) && current["hostname"] == n.Host
	switch running := cluster.HasContact(status, n.ID); {
	case inPlace && running:
		return nil
	case inPlace:
		return a.client.Activate(ctx, n.ID)
	case running: // ndb_mgm would stop it without the checks
		return local.Blocked(fmt.Sprintf("data node %d is still running", n.ID))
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
	_, err := binaries.Run(ctx, a.program, a.options, "--ndb-connectstring="+a.client.Addrs[0],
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
