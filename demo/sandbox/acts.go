package sandbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/model"
)

// act is one scenario of the demo. Its do function acts on the cluster and checks the result.
type act struct {
	name  string
	title string
	do    func(p *Session, ctx context.Context) error
}

func (p *Session) acts() []act {
	if roles, ok := p.Cluster.Engine.(RoleEngine); ok {
		return roles.acts()
	}
	return []act{
		{"form", "Bootstrap a three-node cluster", (*Session).form},
		{"upgrade", "Perform a rolling upgrade of the database", (*Session).upgrade},
		{"kill-first", "Kill the oldest node and replace it", (*Session).killFirst},
		{"kill-leader", "Kill the Raft leader's host and replace it", (*Session).killLeader},
		{"kill-primary", "Kill the primary's host and fail over", (*Session).killPrimary},
		{"grow", "Scale out to five nodes", (*Session).grow},
		{"shrink", "Scale in to three nodes", (*Session).shrink},
		{"agents", "Restart the agents while the databases keep running", (*Session).RestartAgents},
		{"revert", "Roll back a broken release automatically", (*Session).revert},
	}
}

// Timeout is a generous limit for one scenario.
const Timeout = 90 * time.Second

// Session is one run of the demo, with its results and the latest cluster report.
type Session struct {
	Cluster *Cluster
	view    *view
	Writer  *Writer
	Doc     model.Document
	began   time.Time

	mu          sync.Mutex
	current     string
	results     []result
	Report      model.Report
	interrupted bool
	Checked     int      // keys read back
	Lost        []string // keys that were missing
	nodeTimes   []time.Duration
}

type result struct {
	act  act
	took time.Duration
	gap  time.Duration
	err  error
}

// run runs the scenarios in order. It stops at the first failure, which later ones would only
// repeat.
func (p *Session) run(ctx context.Context) {
	limit, _ := timingOf(p.Cluster.Engine)
	for i, a := range p.acts() {
		if p.pause(ctx, i); ctx.Err() != nil {
			break
		}
		p.enter(a)
		began := time.Now()
		scene, cancel := context.WithTimeout(ctx, limit)
		err := a.do(p, scene)
		cancel()
		if ctx.Err() != nil {
			break // an interrupted scenario has no result
		}
		_, _, gap := p.Writer.Seen(a.name)
		r := result{act: a, took: time.Since(began), gap: gap, err: err}
		p.mu.Lock()
		p.results = append(p.results, r)
		p.mu.Unlock()
		p.view.ended(r)
		if err != nil {
			break
		}
	}
	p.mu.Lock()
	p.interrupted = ctx.Err() != nil
	p.mu.Unlock()
}

func (p *Session) enter(a act) {
	p.mu.Lock()
	p.current = a.name
	p.mu.Unlock()
	p.Writer.enter(a.name)
	p.view.began(a)
}

// Until polls the cluster until f returns nil. If ctx is done first, the error includes the last
// error of f and what the cluster is waiting for.
func (p *Session) Until(ctx context.Context, f func(model.Report) error) error {
	_, pace := timingOf(p.Cluster.Engine)
	ticker := time.NewTicker(max(50*time.Millisecond, 4*pace))
	defer ticker.Stop()
	var missed, silent error
	var waits []string
	for {
		r, err := p.Cluster.Report(ctx)
		p.see(r, err)
		if silent = err; err == nil {
			if missed = f(r); missed == nil {
				return nil
			}
			waits = nil
			for _, w := range r.Decision.Waits {
				waits = append(waits, w.Reason)
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("%w; the cluster is waiting for: %s", errors.Join(missed, silent), strings.Join(waits, "; "))
		}
	}
}

// see records a report for the view, and gives the client the current addresses.
func (p *Session) see(r model.Report, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		return
	}
	p.Report = r
	if r.State.Topology != nil {
		if addrs := clientAddresses(r); len(addrs) > 0 {
			p.Writer.know(addrs)
		}
		return
	}
	var addrs []string
	for _, m := range r.State.Members {
		for _, svc := range m.Services {
			if m.ID == r.State.Primary.Node {
				addrs = append([]string{svc.Address}, addrs...)
			} else {
				addrs = append(addrs, svc.Address)
			}
		}
	}
	p.Writer.know(addrs)
}

func (p *Session) Publish() error { return p.Cluster.Publish(&p.Doc) }

// rollOut publishes the desired state, and waits until the cluster has converged on it.
func (p *Session) rollOut(ctx context.Context) error {
	if err := p.Publish(); err != nil {
		return err
	}
	return p.Until(ctx, Settled(p.Doc, p.Doc.Database.Version))
}

// Settled returns a check that the cluster has converged on d: every node runs version and
// replicates from the primary, the number of voters is right, and no rollout is in progress.
func Settled(d model.Document, version string) func(model.Report) error {
	return func(r model.Report) error {
		s := r.State
		if s.Accepted == nil || s.Accepted.Document.Generation != d.Generation {
			return fmt.Errorf("generation %d of the desired state has not been accepted", d.Generation)
		}
		if s.Rollout.Open() || s.Stale() {
			return errors.New("a rollout is still in progress")
		}
		if len(s.Members) != d.Nodes {
			return fmt.Errorf("the cluster has %d nodes instead of %d", len(s.Members), d.Nodes)
		}
		if len(d.Database.Roles) > 0 {
			return topologySettled(r, d, version)
		}
		voters := 0
		for id, m := range s.Members {
			v := r.View.Nodes[id]
			if r.View.Raft[id] == model.Voter {
				voters++
			}
			if !v.Reachable || len(v.Status.Services) != 1 {
				return fmt.Errorf("%s is unreachable", m.Name)
			}
			in := v.Status.Services[0].Instance
			switch {
			case in.Version != version:
				return fmt.Errorf("%s runs version %q instead of %s", m.Name, in.Version, version)
			case id == s.Primary.Node && !in.Writable:
				return fmt.Errorf("primary %s is not accepting writes", m.Name)
			case id != s.Primary.Node && !in.Streaming:
				return fmt.Errorf("replica %s is not streaming from the primary", m.Name)
			}
		}
		if want := d.Nodes - (d.Nodes+1)%2; voters != want {
			return fmt.Errorf("the cluster has %d Raft voters instead of %d", voters, want)
		}
		return nil
	}
}

func (p *Session) form(ctx context.Context) (err error) {
	if p.Doc, err = p.Cluster.FirstDocument(); err != nil {
		return err
	}
	// A live demo shows how long a failover takes with the default lease.
	if failover := &p.Doc.Database.Failover; p.view.live && failover.Mode == model.FailoverAutomatic {
		failover.LeaseTTL = model.DefaultLeaseTTL
	}
	if err := p.rollOut(ctx); err != nil {
		return err
	}
	p.Writer.Start(context.WithoutCancel(ctx), "form")
	return p.Writes(ctx, 20)
}

// Writes waits until n more writes have been acknowledged.
func (p *Session) Writes(ctx context.Context, n int) error {
	from, _, _ := p.Writer.Seen("")
	return p.Until(ctx, func(model.Report) error {
		if now, _, _ := p.Writer.Seen(""); now < from+n {
			return fmt.Errorf("only %d of %d test writes were acknowledged", now-from, n)
		}
		return nil
	})
}

func (p *Session) upgrade(ctx context.Context) error {
	_, next, _ := p.Cluster.Engine.Versions()
	p.Doc.Database.Version = next
	if err := p.rollOut(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	for _, c := range p.Report.State.Rollout.Parts[model.PartDatabase].Finished {
		p.nodeTimes = append(p.nodeTimes, c.Ended.Sub(c.Began))
	}
	p.mu.Unlock()
	return p.Writes(ctx, 20)
}

func (p *Session) killFirst(ctx context.Context) error {
	return p.kill(ctx, func(r model.Report) model.NodeID {
		first := model.Member{}
		for _, m := range r.State.Members {
			if first.ID == "" || m.Joined.Before(first.Joined) {
				first = m
			}
		}
		return first.ID
	})
}

func (p *Session) killLeader(ctx context.Context) error {
	return p.kill(ctx, func(r model.Report) model.NodeID { return r.View.Self })
}

func (p *Session) killPrimary(ctx context.Context) error {
	return p.kill(ctx, func(r model.Report) model.NodeID { return r.State.Primary.Node })
}

// kill simulates a power failure of a host and waits for its replacement. If the host ran the
// primary, the failover finishes well before that.
func (p *Session) kill(ctx context.Context, pick func(model.Report) model.NodeID) error {
	var victim model.Member
	if err := p.Until(ctx, func(r model.Report) error {
		victim = r.State.Members[pick(r)]
		if r.State.Topology == nil && !r.State.Primary.Lease.IsEnforced() {
			return errors.New("automatic failover is not active yet")
		}
		return Settled(p.Doc, p.Doc.Database.Version)(r)
	}); err != nil {
		return err
	}
	if err := p.Cluster.Processes().Kill(ctx, victim.Name); err != nil {
		return err
	}
	p.view.note("killed all processes of host %s", victim.Name)
	var retired []model.RetiredHost // a failover can also put an earlier victim's writes in doubt
	if err := p.Until(ctx, func(r model.Report) error {
		if _, there := r.State.Members[victim.ID]; there {
			return fmt.Errorf("%s has not been removed from the cluster", victim.Name)
		}
		retired = r.State.RetiredHosts
		return Settled(p.Doc, p.Doc.Database.Version)(r)
	}); err != nil {
		return err
	}
	for _, h := range retired {
		if h.Kept == "" {
			continue
		}
		if err := p.Cluster.Request(ctx, model.Request{Kind: model.RequestReleaseHost, Node: h.Name,
			Consent: model.ConsentTo(model.CostLostWrites)}); err != nil {
			return err
		}
		p.view.note("released host %s, which was kept in case it had the only copy of a write", h.Name)
	}
	return p.Writes(ctx, 20)
}

func (p *Session) grow(ctx context.Context) error { return p.scale(ctx, 5) }

func (p *Session) shrink(ctx context.Context) error { return p.scale(ctx, 3) }

func (p *Session) scale(ctx context.Context, n int) error {
	p.Doc.Nodes = n
	if err := p.rollOut(ctx); err != nil {
		return err
	}
	// The removed hosts must also have stopped.
	if err := p.Until(ctx, func(model.Report) error {
		hosts, err := p.Cluster.Hosts()
		if err == nil && len(hosts) != n {
			err = fmt.Errorf("%d hosts are running instead of %d", len(hosts), n)
		}
		return err
	}); err != nil {
		return err
	}
	return p.Writes(ctx, 20)
}

func (p *Session) RestartAgents(ctx context.Context) error {
	boots := map[string]string{}
	starts := map[string]string{}
	r, err := p.Cluster.Report(ctx)
	if err != nil {
		return err
	}
	for _, v := range r.View.Nodes {
		boots[v.Status.Name] = v.Status.BootID
		for _, s := range v.Status.Services {
			starts[v.Status.Name+"/"+s.Slot] = s.Unit.StartID
		}
	}
	p.Doc.Agent.RestartGeneration++
	if err := p.Publish(); err != nil {
		return err
	}
	return p.Until(ctx, func(r model.Report) error {
		if err := Settled(p.Doc, p.Doc.Database.Version)(r); err != nil {
			return err
		}
		for _, v := range r.View.Nodes {
			if boots[v.Status.Name] == v.Status.BootID {
				return fmt.Errorf("the agent on %s was not restarted", v.Status.Name)
			}
			for _, s := range v.Status.Services {
				if starts[v.Status.Name+"/"+s.Slot] != s.Unit.StartID {
					return fmt.Errorf("the database on %s was restarted along with its agent, but "+
						"should have kept running", v.Status.Name)
				}
			}
		}
		return nil
	})
}

func (p *Session) revert(ctx context.Context) error {
	good := p.Doc.Database.Version
	_, _, broken := p.Cluster.Engine.Versions()
	p.Doc.Database.Version = broken
	if err := p.Publish(); err != nil {
		return err
	}
	if err := p.Until(ctx, func(r model.Report) error {
		if err := Settled(p.Doc, good)(r); err != nil {
			return err
		}
		if got := r.State.Rollout.Parts[model.PartDatabase].Status; got != model.PartReverted {
			return fmt.Errorf("the rollout of the broken release %s has status %s; expected it to be "+
				"reverted (rolled back)", broken, got)
		}
		if len(r.State.Quarantined) != 1 {
			return fmt.Errorf("%d releases are quarantined; expected only the broken one", len(r.State.Quarantined))
		}
		return nil
	}); err != nil {
		return err
	}
	// Restore the running version in the desired state, as an operator would.
	p.Doc.Database.Version = good
	return p.rollOut(ctx)
}

// ReadBack reads every acknowledged write from the primary.
func (p *Session) ReadBack(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	acked, _, _ := p.Writer.Seen("")
	addrs := p.Writer.Instances()
	if acked == 0 || len(addrs) == 0 {
		return
	}
	const batch = 1000
	for from := 0; from < acked; from += batch {
		var keys []string
		for i := from; i < min(from+batch, acked); i++ {
			keys = append(keys, Key(i))
		}
		found, err := p.Cluster.Engine.Read(ctx, addrs[0], keys)
		if err != nil {
			p.Lost = append(p.Lost, fmt.Sprintf("could not read the writes back from %s: %v", addrs[0], err))
			return
		}
		for i, k := range keys {
			p.Checked++
			if found[k] != Value(from+i) {
				p.Lost = append(p.Lost, k)
			}
		}
	}
}

func (p *Session) broken() bool {
	failed := slices.ContainsFunc(p.results, func(r result) bool { return r.err != nil })
	acked, _, _ := p.Writer.Seen("")
	return failed || len(p.results) != len(p.acts()) || len(p.Lost) > 0 || p.Checked != acked || acked == 0
}
