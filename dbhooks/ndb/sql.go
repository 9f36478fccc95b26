package ndb

import (
	"context"
	"errors"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/sqlnode"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// sqlNode is the engine of mysqld.
type sqlNode struct {
	*sqlnode.Server
	*sqlnode.Starter
	*sqlnode.Monitor

	drainer     *sqlnode.Drainer
	tables      *sqlnode.LocalTables
	publisher   *sqlnode.Publisher
	copier      *sqlnode.Copier
	holder      *sqlnode.Holder
	keeper      *sqlnode.TriggerKeeper
	exchange    *sqlnode.Exchange
	accounts    *sqlnode.AccountCheck
	reorganizer *sqlnode.Reorganizer
}

var _ interface {
	dbhooks.ShutdownChecker
	dbhooks.Stopper
	dbhooks.Tender
	Inspect(context.Context)
	handback.Engine
} = (*sqlNode)(nil)

func newSQLNode(common *local.Service) *sqlNode {
	base := &sqlnode.Server{Service: common}
	s := &sqlNode{Server: base}
	s.drainer = &sqlnode.Drainer{Server: base}
	s.tables = &sqlnode.LocalTables{Server: base}
	s.publisher = &sqlnode.Publisher{Server: base}
	s.copier = &sqlnode.Copier{Server: base, Publisher: s.publisher}
	s.holder = &sqlnode.Holder{Server: base}
	s.keeper = &sqlnode.TriggerKeeper{Server: base, Holder: s.holder, Publisher: s.publisher}
	recreator := &sqlnode.Recreator{Server: base, Publisher: s.publisher}
	s.exchange = &sqlnode.Exchange{
		Server: base, Holder: s.holder, Copier: s.copier, Keeper: s.keeper, Publisher: s.publisher, Recreator: recreator,
	}
	s.Starter = &sqlnode.Starter{Server: base, Copier: s.copier, TLS: &sqlnode.ClientTLS{Server: base}}
	s.accounts = &sqlnode.AccountCheck{Server: base}
	s.reorganizer = &sqlnode.Reorganizer{Server: base}
	s.Monitor = &sqlnode.Monitor{
		Server: base, Starter: s.Starter, Drainer: s.drainer, Reorganizer: s.reorganizer,
		Copier: s.copier, Holder: s.holder, Keeper: s.keeper, Publisher: s.publisher,
		Exchange: s.exchange, Tables: s.tables, Recreator: recreator,
	}
	return s
}

func (s *sqlNode) Traits() model.Traits {
	t := s.CommonTraits(model.OpDrain, model.OpUndrain, model.OpRedistribute, model.OpVerify)
	if s.DataDir() != s.Cfg.Dir { // see PreserveFiles
		t.Ops = append(t.Ops, model.OpClone)
	}
	return t
}

// Close releases the connections. The server keeps running.
func (s *sqlNode) Close() error {
	s.holder.Stop()
	return s.ClosePool()
}

// Tend implements dbhooks.Tender.
func (s *sqlNode) Tend(ctx context.Context) error {
	return errors.Join(s.RenewCertificate(), s.Starter.TLS.Tend(ctx), s.Monitor.Tend(ctx))
}

func (s *sqlNode) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch op {
	case model.OpConfigure:
		return s.ConfigureClient(ctx, args)
	case model.OpPreflight:
		return s.Preflight(ctx, s, args, s.Starter.CheckOptions, s.accounts.CheckAccounts)
	case model.OpVerify:
		return model.Result{}, s.Starter.AwaitPool(ctx)
	case model.OpDrain:
		return s.drainer.Drain(ctx)
	case model.OpUndrain:
		return model.Result{}, workdir.RemoveIfExists(s.Path(sqlnode.DrainedFile))
	case model.OpRedistribute:
		return s.reorganizer.Redistribute(ctx)
	case model.OpClone:
		return s.Starter.PreserveFiles()
	}
	return model.Result{}, s.Unsupported(op)
}

// Stop only checks that the server may stop. The unit's signal then stops it cleanly. The list of
// local tables is renewed first, because it decides whether the files may then be discarded.
func (s *sqlNode) Stop(ctx context.Context) error {
	if db, err := s.DB(); err == nil {
		ctx, cancel := context.WithTimeout(ctx, sqlnode.DrainTimeout)
		defer cancel()
		_ = s.tables.Find(ctx, db) // a server that is down or hung keeps its last list
	}
	return s.CheckSchemaChanges(ctx)
}

func (*sqlNode) LastError(output string) string { return local.MysqldError(output) }
