package plan_test

import (
	"testing"

	"ferryman/model"
)

func TestNewDatabaseGetsTLS(t *testing.T) {
	t.Parallel()
	fresh := func() *sit {
		x := withoutPrimary().format(model.FormatDefaultTLS)
		x.s.Initialised = false
		for _, n := range []string{"n1", "n2", "n3"} {
			x.service(n, func(s *model.ServiceStatus) { s.Traits.WantsCA, s.Instance.Initialised = true, false })
		}
		return x
	}
	secured := func() *sit { return fresh().with(func(s *model.State) { s.Accepted.DefaultTLS = true }) }
	declined := func(d *model.Document) { d.Database.TLS.Declined = true }
	foreign := func(in *instance) { in.Initialised, in.Adoption = true, &model.Adoption{} }
	startedWith := func(tls bool) func(*instance) { return func(in *instance) { in.StartedWithTLS = &tls } }
	ownCA := func(s *model.ServiceStatus) { s.Traits.WantsCA = false }
	standby := func(x *sit, p model.StandbyPolicy) *sit {
		p.Sources = []string{"east:5432"}
		x.s.Standby = &model.StandbyState{Epoch: 1}
		return x.document(func(d *model.Document) { d.Standby = &p })
	}
	try(t, []row{
		{"the default precedes every step", fresh().stopped("n2"), "default-tls", ""},
		{"the database follows", secured().instance("n1", startedWith(true)), "initialise n1", ""},
		{"an empty plaintext server restarts first", secured().instance("n1", startedWith(false)), "stop n1; initialise n2", ""},
		{"so does one whose TLS was declined", fresh().document(declined).instance("n2", startedWith(true)), "initialise n1; stop n2", ""},
		{"not in an older format", fresh().format(model.FormatDefaultTLS - 1), "initialise n1", ""},
		{"not with the operator's CA", fresh().service("n2", ownCA), "initialise n1", ""},
		{"not before every node has reported", fresh().neverReported("n3"), "", "unheard"},
		{"not beside a database to adopt", fresh().instance("n3", foreign), "", "foreign-data"},
		{"such a database ends the default", secured().instance("n3", foreign), "no-default-tls", ""},
		{"a standby cluster gets it too", standby(fresh(), model.StandbyPolicy{SourceCA: "ca"}), "default-tls", "standby-seeding"},
		{"it clones a verifiable source", standby(secured(), model.StandbyPolicy{SourceCA: "ca"}), "clone n1 epoch 1", "standby-seeding"},
		{"but no other", standby(secured(), model.StandbyPolicy{}), "", "unverified-source"},
		{"except with consent", standby(secured(), model.StandbyPolicy{AllowUnverified: true}), "clone n1 epoch 1", "standby-seeding"},
		{"or in an older format", standby(fresh().format(model.FormatDefaultTLS-1), model.StandbyPolicy{}), "clone n1 epoch 1", "standby-seeding"},
		{"it waits for all reports", standby(fresh().neverReported("n3"), model.StandbyPolicy{SourceCA: "ca"}), "", "unheard"},
	})
}
