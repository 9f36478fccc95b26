package postgres_test

import (
	"testing"

	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

// User names and passwords may contain any character, including those that PostgreSQL normalizes.
func TestLoginWithAnyCharacter(t *testing.T) {
	t.Parallel()
	program := server(t)
	var both []*instance
	for range 2 {
		n := newInstance(t, program, nil)
		n.cfg.Username, n.cfg.Password = "die Agentin Ü, all", "ﬁ²½\u00a0\t:\\'\"#€😀 "
		n.Engine = postgres.New(n.cfg)
		both = append(both, n)
	}
	primary, replica := both[0], both[1]
	primary.start()
	primary.must(model.OpInitialise, model.Args{})
	primary.must(model.OpPromote, model.Args{Epoch: 1})
	primary.must(model.OpConfigure, access("host all all all reject"))
	replica.start()
	from := model.Args{Epoch: 1, From: primary.cfg.Address}
	replica.must(model.OpClone, from)
	<-replica.ended
	replica.start()
	replica.must(model.OpFollow, from)
}
