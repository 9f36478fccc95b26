package repair

import (
	"context"
	"errors"
	"fmt"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// Manager clones and rewinds a node's data.
type Manager struct {
	cfg       dbhooks.Config
	condition *report.Condition
	data      *datadir.Dir
	programs  *binaries.Set
	dialer    *session.Dialer
	settings  *serverconf.Manager
	archive   *archiving.Manager
	server    *server.Controller

	// Repository must be set before the first operation.
	Repository Repository
}

func New(
	cfg dbhooks.Config, condition *report.Condition, data *datadir.Dir, programs *binaries.Set,
	dialer *session.Dialer, settings *serverconf.Manager, archive *archiving.Manager, server *server.Controller,
) *Manager {
	return &Manager{
		cfg: cfg, condition: condition, data: data, programs: programs, dialer: dialer,
		settings: settings, archive: archive, server: server,
	}
}

// Run runs a clone or a rewind. Both judge the local data by the files alone, because the server
// may be down, hung, unable to start or refusing the agent's login.
func (m *Manager) Run(
	ctx context.Context, op model.Op, args model.Args,
) (model.Result, error) {
	st, data, err := m.data.Load()
	if err != nil {
		return model.Result{}, err
	}
	args.Force = args.Force && op == model.OpClone
	if err := CheckReplaceable(st, data, args); err != nil {
		return model.Result{}, err
	}
	if err := m.server.PrepareRepair(ctx, st, data); err != nil {
		return model.Result{}, err
	}
	own, damage := m.data.Inspect(data)
	if op == model.OpClone {
		return m.clone(ctx, st, own.Position, args)
	}
	if damage != nil {
		return model.Result{}, fmt.Errorf("%s cannot be rewound: %w; a new base backup is "+
			"required", data, damage)
	}
	return m.rewind(ctx, st, own, args)
}

// CheckReplaceable protects the primary's data and, unless args.Force is set, a different database
// that an operator has put in the data directory.
func CheckReplaceable(st datadir.State, data string, args model.Args) error {
	c, unreadable := control.Read(data)
	if errors.Is(unreadable, control.ErrUnknownVersion) && !args.Force {
		return unreadable
	}
	if unreadable == nil && !args.Force {
		if err := st.CheckSystem(c, data); err != nil {
			return err
		}
	}
	primary := st.Primary && !st.Fenced
	if primary && (unreadable != nil || c.State == control.InProduction) {
		if p, err := postmaster.Find(data); err != nil || p != nil {
			return errors.Join(fmt.Errorf("%w: cannot rewind or re-clone this node, because it is a writable primary",
				model.ErrConflict), err)
		}
	}
	if args.Force && (args.Epoch < st.Epoch || primary && args.Epoch == st.Epoch) {
		return fmt.Errorf("%w: the request to re-clone this node is out of date: it was made in epoch "+
			"%d, and the node has since been given a new role in epoch %d", dbhooks.ErrEpoch, args.Epoch, st.Epoch)
	}
	return nil
}
