package changes

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"

	"github.com/spf13/cobra"
)

var majorTime = time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)

func goalOf(generation uint64, version string) model.Goal {
	return model.Goal{Generation: generation, Target: model.Target{Version: version}}
}

// inPhase returns a cluster whose upgrade from 15.18 to 17.12, in generation 7, is in a phase.
func inPhase(phase model.MajorPhase, status model.PartStatus) (r model.Report) {
	m := &model.MajorUpgrade{ID: 9, Phase: phase, From: goalOf(6, "15.18"), To: goalOf(7, "17.12"), Reserve: "c"}
	r.State = model.State{
		Major: m, Members: map[model.NodeID]model.Member{"a": {ID: "a", Name: "n1"}, "c": {ID: "c", Name: "n3"}},
		Primary: model.Primary{Node: "a", Slot: "db", Epoch: 1},
		Rollout: &model.Rollout{Generation: 7, Opened: majorTime, Parts: map[model.Part]model.PartProgress{
			model.PartDatabase: {Status: status, From: m.From, To: m.To, Reason: "undone by ann"},
		}},
	}
	if status.Done() {
		r.State.Rollout.Ended = majorTime
	}
	if !m.In(model.MajorRehearsing, model.MajorRehearsed, model.MajorFailed) {
		m.Fenced, m.Committed = majorTime, majorTime
	}
	if m.In(model.MajorUndone) {
		r.State.Rollout.Opened = majorTime.Add(time.Hour)
	}
	return r
}

// checkExit fails the test unless err has the exit status and contains text.
func checkExit(t *testing.T, name string, err error, code int, text string) {
	t.Helper()
	status := cli.ExitError{Code: cli.ExitOK}
	if err != nil && !errors.As(err, &status) {
		status.Code = cli.ExitCode(err)
	}
	if status.Code != code || err != nil && !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got exit status %d and %v, want %d and %q", name, status.Code, err, code, text)
	}
}

func TestWatchOfMajorUpgrade(t *testing.T) {
	t.Parallel()
	const open, complete = model.PartOpen, model.PartComplete
	rehearsed, approved := inPhase(model.MajorRehearsed, open), inPhase(model.MajorRehearsed, open)
	approved.State.Major.Approved = majorTime
	done, givenUp := inPhase(model.MajorReversible, complete), inPhase(model.MajorReversible, complete)
	givenUp.State.Major.Reason = "it would lose data"
	undoing := inPhase(model.MajorUndoing, complete)
	reverting, reverted := inPhase(model.MajorUndone, model.PartReverting), inPhase(model.MajorUndone, model.PartReverted)
	type reports = []model.Report
	for name, tt := range map[string]struct {
		seen reports // the last one ends the watch
		code int
		text string
	}{
		"needs approval":                             {reports{inPhase(model.MajorRehearsing, open), rehearsed, rehearsed}, cli.ExitPending, "rollout continue"},
		"approved just before":                       {reports{rehearsed, approved, approved, done}, cli.ExitOK, ""},
		"keeps a reserve":                            {reports{done}, cli.ExitOK, ""},
		"undone":                                     {reports{inPhase(model.MajorChecking, complete), undoing, reverting, reverted}, cli.ExitFailed, "rolled back: undone by ann"},
		"undone before the rollout finished":         {reports{inPhase(model.MajorFinishing, open), undoing, reverting, reverted}, cli.ExitFailed, "rolled back: undone by ann"},
		"undo is abandoned":                          {reports{undoing, givenUp}, cli.ExitFailed, "stays on 17.12: it would lose data"},
		"undo that was abandoned earlier is ignored": {reports{givenUp}, cli.ExitOK, ""},
	} {
		var w watchedRollout
		for i, r := range tt.seen {
			over, err := w.done(r)
			if over != (i == len(tt.seen)-1) {
				t.Errorf("%s: after report %d, done is %t (%v)", name, i, over, err)
			} else if over {
				checkExit(t, name, err, tt.code, tt.text)
			}
		}
	}
}

func TestMajorUpgradeIsTheLatestChange(t *testing.T) {
	t.Parallel()
	type previous = map[model.Part]model.Goal
	for name, tt := range map[string]struct {
		phase    model.MajorPhase
		previous previous
		major    bool
	}{
		"reserve":                  {model.MajorReversible, nil, true},
		"agents upgraded before":   {model.MajorReversible, previous{model.PartAgents: goalOf(3, "0.1.0")}, true},
		"agents upgraded since":    {model.MajorReversible, previous{model.PartAgents: goalOf(7, "0.1.0")}, false},
		"parameters changed since": {model.MajorReversible, previous{model.PartDatabase: goalOf(7, "17.12")}, false},
		"not committed":            {model.MajorRehearsed, nil, false},
		"released":                 {model.MajorComplete, nil, false},
	} {
		s := inPhase(tt.phase, model.PartComplete).State
		if s.Previous = tt.previous; isMajorLast(s) != tt.major {
			t.Errorf("%s: undoing the major upgrade is %t", name, !tt.major)
		}
	}
}

func TestEndOfUndo(t *testing.T) {
	t.Parallel()
	undo := func(phase model.MajorPhase, at time.Time) *model.MajorUpgrade {
		return &model.MajorUpgrade{Phase: phase, Undo: &model.MajorUndo{At: at}, Reason: "the reserve is not running"}
	}
	before, later := undo(model.MajorReversible, majorTime), majorTime.Add(time.Hour)
	for _, now := range []*model.MajorUpgrade{before, undo(model.MajorChecking, later), undo(model.MajorUndoing, later)} {
		if over, err := endOfUndo(before, now); over {
			t.Errorf("the undo ended in phase %s: %v", now.Phase, err)
		}
	}
	for phase, code := range map[model.MajorPhase]int{model.MajorUndone: cli.ExitOK, model.MajorFinishing: cli.ExitFailed} {
		over, err := endOfUndo(before, undo(phase, later))
		if checkExit(t, string(phase), err, code, "the reserve is not running"); !over {
			t.Errorf("the undo has not ended in phase %s", phase)
		}
	}
}

func TestPackageOfAnotherMajorVersion(t *testing.T) {
	t.Parallel()
	for _, tt := range [][3]string{
		{"postgresql-15", "17.12", "postgresql-17"},
		{"postgresql15-server", "18.1", "postgresql18-server"},
		{"postgresql-15", "15.20", "postgresql-15"},
		{"postgresql-15", "patched", "postgresql-15"},
		{"postgresql-server", "17.12", "postgresql-server"},
		{"redis-server", "8.0.1", "redis-server"},
	} {
		if got := packageFor(tt[0], tt[1]); got != tt[2] {
			t.Errorf("%s in version %s is %s, want %s", tt[0], tt[1], got, tt[2])
		}
	}
}

func TestMajorUpgradeIsCheckedBeforePublishing(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		flags             upgrader
		declared, desired string
		version           string
		code              int
		text              string
	}{
		"rehearsal":                            {upgrader{rehearse: true}, "15.18", "15.18", "17.12", cli.ExitOK, ""},
		"mistyped version":                     {upgrader{approve: 17}, "15.18", "15.18", "18.12", cli.ExitUsage, "does not match"},
		"already upgraded":                     {upgrader{approve: 15}, "15.18", "15.18", "15.18", cli.ExitOK, ""},
		"rehearsal of a minor upgrade":         {upgrader{rehearse: true}, "15.18", "15.18", "15.20", cli.ExitUsage, "--dry-run"},
		"no version is set":                    {upgrader{}, "", "", "17.12", cli.ExitRefused, "`ferryman upgrade 15.18`"},
		"version is quarantined after an undo": {upgrader{}, "15.18", "15.18", "17.11", cli.ExitRefused, "rollout lift postgresql/17.11"},
		"after a rolled-back minor upgrade":    {upgrader{rehearse: true}, "15.18", "15.20", "17.12", cli.ExitRefused, "has not reached"},
	} {
		r := inPhase(model.MajorFailed, model.PartComplete)
		r.State.Complete = map[model.Part]model.Goal{model.PartDatabase: goalOf(6, tt.declared)}
		r.State.Accepted = &model.Accepted{Document: model.Document{Generation: 7, Database: model.Database{Version: tt.desired}}}
		r.State.Rollout.Parts[model.PartDatabase] = model.PartProgress{To: goalOf(7, tt.desired)}
		r.View.Nodes = map[model.NodeID]model.NodeView{"a": {Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Slot: "db", Engine: "postgresql", Traits: model.Traits{MajorUpgrades: true},
			Instance: model.Instance{Version: "15.18"},
		}}}}}
		r.State.Quarantined = map[string]model.Quarantine{"digest": {Key: "postgresql/17.11"}}
		tt.flags.before = r
		_, err := tt.flags.checkMajor(goalOf(0, tt.version))
		checkExit(t, name, err, tt.code, tt.text)
	}
}

// No client is set, so an attempt to approve would crash the test.
func TestScriptsCannotApproveMajorUpgradeImplicitly(t *testing.T) {
	t.Parallel()
	m, risky := &model.MajorUpgrade{}, &model.MajorUpgrade{
		Findings: map[model.NodeID]model.MajorFindings{"a": {Risks: []string{"a standby outside the cluster"}}},
	}
	c := &cobra.Command{}
	c.SetIn(strings.NewReader("y\n"))
	c.SetErr(io.Discard)
	for name, err := range map[string]error{
		"no terminal":         (&upgrader{cmd: c}).approveUpgrade(m),
		"--yes":               (&upgrader{cmd: c, yes: true}).approveUpgrade(m),
		"upgrade with a risk": (&upgrader{cmd: c, yes: true, approve: 17}).approveUpgrade(risky),
	} {
		checkExit(t, name, err, cli.ExitPending, "nothing has been stopped")
	}
}
