package state_test

import (
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

func standbyDocument(generation uint64, policy ferryman.StandbyPolicy) command {
	d := document(generation, "1")
	d.Standby, d.Backups = &policy, &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/backups"}}
	return accept(d)
}

func standbyStep(op ferryman.Op, name string, args ferryman.Args) command {
	st := with(step(op, name), args)
	st.Rule = ferryman.RuleStandby
	return steps(st)
}

func finishing(s ferryman.State, result ferryman.Result, then ...change) command {
	return command{Outcomes: []ferryman.Outcome{done(s.LastStep, result)}, Moves: then}
}

var (
	finalPlace     = ferryman.Result{History: "h", Position: 7}
	demotion       = change{Kind: ferryman.MoveDemoteCluster}
	clusterPromote = change{Kind: ferryman.MovePromoteCluster, Node: "id-n2", Slot: "db"}
)

// beingDemoted is a cluster whose primary is being fenced for a demotion.
func beingDemoted(t *testing.T) ferryman.State {
	return apply(t, running(t), standbyDocument(2, ferryman.StandbyPolicy{Demote: true}),
		standbyStep(ferryman.OpFence, "n1", ferryman.Args{Epoch: 1}))
}

func demoted(t *testing.T) ferryman.State {
	s := beingDemoted(t)
	return apply(t, s, finishing(s, finalPlace, demotion))
}

// beingChecked is a standby cluster whose node n2 is being checked for a promotion at "h@0/7".
func beingChecked(t *testing.T) ferryman.State {
	return apply(t, demoted(t), standbyDocument(3, ferryman.StandbyPolicy{Promote: &ferryman.StandbyPromotion{At: "h@0/7"}}),
		standbyStep(ferryman.OpPreflight, "n2", ferryman.Args{Standby: true, Epoch: 3, History: "h", Position: 7}))
}

func TestStandbyClusterRules(t *testing.T) {
	t.Parallel()
	fencing, standby, checking := beingDemoted(t), demoted(t), beingChecked(t)
	fresh := apply(t, bootstrapped(t), standbyDocument(1, ferryman.StandbyPolicy{}))
	older := running(t)
	older.Format = ferryman.FormatKeys
	follow := ferryman.Args{Standby: true, Epoch: 2}
	try(t, []row{
		{"older agents", older, standbyDocument(2, ferryman.StandbyPolicy{Demote: true}), "older agent"},
		{"demotion needs confirmation", running(t), standbyDocument(2, ferryman.StandbyPolicy{}), "standby.demote: true"},
		{"no fence without demotion", running(t), standbyStep(ferryman.OpFence, "n1", ferryman.Args{Epoch: 1}), "not being demoted"},
		{"no demotion without a fence", fencing, moves(demotion), "may still accept writes"},
		{"no demotion after an old fence", apply(t, fencing, finishing(fencing, finalPlace)), moves(demotion), "may still accept writes"},
		{"the block must stay", standby, accept(document(3, "1")), "set standby.promote"},
		{"an empty standby may become an ordinary cluster", fresh, accept(document(2, "1")), ""},
		{"no database of its own", fresh, steps(step(ferryman.OpInitialise, "n1")), "standby cluster"},
		{"no adoption", fresh, ask(ferryman.RequestAdopt, func(r *request) { r.Node = "n1" }), "standby cluster"},
		{"no restore", standby, ask(ferryman.RequestRestore, nil), "standby cluster"},
		{"no backup", standby, ask(ferryman.RequestBackup, nil), "read-only access"},
		{"no ordinary primary", standby, moves(commit), "no primary"},
		{"no ordinary follow", standby, steps(step(ferryman.OpFollow, "n1")), "only from the source cluster"},
		{"follow the source", standby, standbyStep(ferryman.OpFollow, "n1", follow), ""},
		{"only a standby follows a source", running(t), standbyStep(ferryman.OpFollow, "n2", follow), "not a standby"},
		{"no promotion without a request", standby, moves(clusterPromote), "does not promote"},
		{"no promotion without a check", checking, moves(clusterPromote), "has not passed"},
		{"no promotion when blocked", checking, finishing(checking, ferryman.Result{Blockers: []string{"no"}}, clusterPromote), "has not passed"},
		{"no promotion at another position", checking, finishing(checking, ferryman.Result{History: "h", Position: 8}, clusterPromote), "has not confirmed"},
		{"a new desired state needs a new check", apply(t, checking, finishing(checking, finalPlace),
			standbyDocument(4, ferryman.StandbyPolicy{Promote: &ferryman.StandbyPromotion{At: "h@0/9"}})),
			moves(clusterPromote), "has not passed"},
	})
}

func TestDemotionAndPromotionAdvanceTheEpoch(t *testing.T) {
	t.Parallel()
	s := beingChecked(t)
	if s.Primary.Epoch != 0 || s.Standby.Epoch != 2 || s.Standby.Final.Token() != "h@0/7" || s.WritesBackups() {
		t.Fatalf("after the demotion: primary %+v, standby %+v", s.Primary, s.Standby)
	}
	c := finishing(s, finalPlace, clusterPromote)
	c.At = t0.Add(time.Hour)
	s, _, err := state.Apply(s, c)
	if err != nil || s.Standby != nil || s.Primary.Node != "id-n2" || s.Primary.Epoch != 3 || !s.Backups.TakeOver {
		t.Fatalf("after the promotion: %v, primary %+v, standby %+v", err, s.Primary, s.Standby)
	}
	apply(t, s, accept(document(4, "1"))) // the block may go now
}

func TestForcedPromotionNeverFiresUnattended(t *testing.T) {
	t.Parallel()
	forced := func(generation, attempt uint64) command {
		return standbyDocument(generation, ferryman.StandbyPolicy{
			Promote: &ferryman.StandbyPromotion{AcceptDataLoss: true, Attempt: attempt},
		})
	}
	check := standbyStep(ferryman.OpPreflight, "n2", ferryman.Args{Standby: true, Epoch: 3})
	requested := apply(t, demoted(t), forced(3, 0))
	cancelled := apply(t, requested, check)
	cancelled = apply(t, cancelled, finishing(cancelled, ferryman.Result{Blockers: []string{"alive"}, LiveSource: "east1:5432"}))
	if e := cancelled.Events[len(cancelled.Events)-1]; e.Code != ferryman.EventPromotionCancelled ||
		!strings.Contains(e.Text, "east1:5432") || !strings.Contains(e.Text, "attempt to 1") {
		t.Errorf("got the event %+v, want the cancellation with its cause and remedy", e)
	}
	expiry := moves(change{Kind: ferryman.MoveExpirePromotion})
	if _, _, err := state.Apply(requested, command{At: requested.Accepted.At, Moves: expiry.Moves}); err == nil {
		t.Error("a new promotion has expired")
	}
	expiry.At = t0.Add(time.Hour)
	expired, _, err := state.Apply(requested, expiry)
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		in       ferryman.State
		after    time.Duration
		promoted bool
	}{
		"at once":                   {requested, time.Minute, true},
		"too late":                  {requested, ferryman.ForcedPromotionTimeout, false},
		"after its expiry":          {expired, time.Minute, false},
		"after the source answered": {cancelled, time.Minute, false},
		"after an unrelated change": {apply(t, cancelled, forced(4, 0)), time.Minute, false},
		"with a higher attempt":     {apply(t, cancelled, forced(4, 1)), time.Minute, true},
		"removed and added again": {
			apply(t, cancelled, standbyDocument(4, ferryman.StandbyPolicy{}), forced(5, 0)), time.Minute, true,
		},
	} {
		s := apply(t, tt.in, check)
		passed := finishing(s, finalPlace, clusterPromote) // the source no longer answers
		passed.At = s.Accepted.At.Add(tt.after)
		if _, _, err := state.Apply(s, passed); (err == nil) != tt.promoted {
			t.Errorf("%s: got %v, want promoted = %t", name, err, tt.promoted)
		}
	}
}
