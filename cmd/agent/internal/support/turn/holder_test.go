package turn_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/support/turn"
	"ferryman/model"
)

// cluster applies requests to the real state. Its leader advances the turn of n1 by one phase
// whenever a report is fetched.
type cluster struct {
	t       *testing.T
	state   model.State
	log     *[]string
	blocked int  // how many more reports show the turn waiting
	refuses bool // the leader drops the turn
}

func newCluster(t *testing.T, name string, log *[]string) *cluster {
	return &cluster{t: t, log: log, state: model.State{Format: state.Format, Cluster: name, Initialised: true,
		Members: map[model.NodeID]model.Member{"n1": {ID: "n1", Name: "n1", Want: model.WantActive}}}}
}

func (c *cluster) apply(cmd state.Command) error {
	cmd.At = time.Now()
	next, _, err := state.Apply(c.state, cmd)
	if err == nil {
		c.state = next
	}
	return err
}

func (c *cluster) Local(context.Context) (rpc.LocalReport, error) {
	return rpc.LocalReport{State: c.state, Status: model.NodeStatus{ID: "n1", Host: &model.HostStatus{Boot: "first"}}}, nil
}

func (c *cluster) Request(_ context.Context, r model.Request) error {
	r.By = "root"
	return c.apply(state.Command{Request: &r})
}

func (c *cluster) ReportNow(context.Context) (model.Report, error) {
	t, move := c.state.Turns["n1"], model.Transition{Kind: model.TransitionTurn, Node: "n1"}
	switch {
	case t.Token == "" || t.Deferred || t.Phase == model.TurnReserved || t.Phase == model.TurnGranted:
		return model.Report{State: c.state}, nil
	case c.blocked > 0:
		c.blocked--
		return model.Report{State: c.state}, nil
	case c.refuses:
		move.Kind, move.Lost, move.Reason = model.TransitionEndTurn, true, "its node is leaving"
	case t.Phase == model.TurnReturning:
		move.Kind = model.TransitionEndTurn
	case t.Phase == model.TurnPreparing:
		move.TurnPhase = model.TurnGranted
	case t.Reserve:
		move.TurnPhase = model.TurnReserved
	default:
		move.TurnPhase = model.TurnPreparing
	}
	if err := c.apply(state.Command{Transitions: []model.Transition{move}}); err != nil {
		c.t.Fatal(err)
	}
	if move.TurnPhase != "" {
		*c.log = append(*c.log, c.state.Cluster+" "+string(move.TurnPhase))
	}
	return model.Report{State: c.state}, nil
}

type host struct {
	log         *[]string
	needsReboot string
	busyUntil   time.Time // of the package manager
}

func (h host) WhyReboot() string { return h.needsReboot }

func (h host) Obstacle(context.Context) string {
	if time.Now().Before(h.busyUntil) {
		return "the package manager"
	}
	return ""
}

func (host) IsStopping(context.Context) bool { return false }
func (h host) Reboot(ctx context.Context) error {
	if h.Obstacle(ctx) != "" {
		return errors.New("the reboot has interrupted the package manager")
	}
	*h.log = append(*h.log, "reboot")
	return nil
}

func TestHolder(t *testing.T) {
	const granted = "a preparing, a granted"
	for _, tt := range []struct {
		name        string
		mode        model.RebootMode
		needsReboot string
		failure     error
		clusters    string
		change      func(first *cluster)
		want, err   string
	}{
		{name: "no reboot is needed", mode: model.RebootAuto, want: granted + ", work"},
		{name: "a reboot is granted separately", mode: model.RebootAuto, needsReboot: "a new kernel",
			want: granted + ", work, a granted, reboot"},
		{name: "reboots are forbidden", mode: model.RebootNever, needsReboot: "a new kernel", want: granted + ", work"},
		{name: "a failure prevents the reboot", mode: model.RebootAlways, failure: errors.New("dpkg failed"),
			want: granted + ", work", err: "dpkg failed"},
		{name: "a dropped turn", mode: model.RebootAlways, change: func(c *cluster) { c.refuses = true }, err: "its node is leaving"},
		{name: "a halt", mode: model.RebootAlways, err: "ferryman hosts continue",
			change: func(c *cluster) { c.state.HostsHalt = &model.HostsHalt{Node: "n2"} }},
		{name: "a stopped cluster", mode: model.RebootAlways, want: "work, reboot",
			change: func(c *cluster) { c.state.Shutdown = &model.Shutdown{Phase: model.ShutdownStopped} }},
		{name: "all turns are reserved in order before one is prepared", mode: model.RebootNever, clusters: "b a",
			change: func(c *cluster) { c.blocked = 10 }, want: "a reserved, b reserved, a granted, b granted, work"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log []string
			var agents []turn.Agent
			for name := range strings.FieldsSeq(cmp.Or(tt.clusters, "a")) {
				agents = append(agents, newCluster(t, name, &log))
			}
			first := agents[0].(*cluster)
			if tt.change != nil {
				tt.change(first)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			h := turn.Holder{Say: func(string, ...any) {}}
			if err := h.Join(ctx, agents...); err != nil {
				t.Fatal(err)
			}
			rebooting, err := h.Run(ctx, host{&log, tt.needsReboot, time.Now().Add(time.Minute)}, tt.mode, func() error {
				log = append(log, "work")
				return tt.failure
			})
			if err == nil && !rebooting {
				err = h.AwaitReturn(ctx)
			}
			if got := strings.Join(log, ", "); got != tt.want || rebooting != strings.HasSuffix(got, "reboot") {
				t.Errorf("%s: got %q (rebooting: %t), want %q", tt.name, got, rebooting, tt.want)
			}
			if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
				t.Errorf("%s: got error %v, want %q", tt.name, err, tt.err)
			}
			if tt.failure != nil && first.state.HostsHalt == nil {
				t.Errorf("%s: the other hosts are not halted", tt.name)
			}
		})
	}
}
