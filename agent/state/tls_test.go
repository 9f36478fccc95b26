package state_test

import (
	"testing"

	"ferryman/model"
)

func TestTLSChangesOnlyWhileRedisIsStopped(t *testing.T) {
	t.Parallel()
	wanting := func(generation uint64, engine string, managed bool) command {
		return accept(model.Document{Generation: generation, Nodes: 3,
			Database: model.Database{Engine: engine, TLS: model.TLSPolicy{Managed: managed}}})
	}
	cluster := func(engine string, managed, initialised bool, shutdown *model.Shutdown) model.State {
		s := bootstrapped(t)
		s.Format = model.FormatDatabaseCA
		s = apply(t, s, wanting(1, engine, managed))
		s.Initialised, s.Shutdown = initialised, shutdown
		return s
	}
	const refused = "only while the cluster is stopped"
	stopping, stopped := &model.Shutdown{Phase: model.ShutdownStopping}, &model.Shutdown{Phase: model.ShutdownStopped}
	try(t, []row{
		{"on while running", cluster("redis", false, true, nil), wanting(2, "redis", true), refused},
		{"off while running", cluster("redis", true, true, nil), wanting(2, "redis", false), refused},
		{"on while stopping", cluster("redis", false, true, stopping), wanting(2, "redis", true), refused},
		{"on while stopped", cluster("redis", false, true, stopped), wanting(2, "redis", true), ""},
		{"off before there are data", cluster("redis", true, false, nil), wanting(2, "redis", false), ""},
		{"unchanged", cluster("redis", true, true, nil), wanting(2, "redis", true), ""},
		{"PostgreSQL", cluster("postgresql", false, true, nil), wanting(2, "postgresql", true), ""},
	})
}
