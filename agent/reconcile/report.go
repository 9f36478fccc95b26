package reconcile

import (
	"errors"
	"maps"
	"net"
	"reflect"
	"slices"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/judge"
	"ferryman/internal/text/redact"
	"ferryman/internal/wait"
	"ferryman/model"
)

// publish stores the leader's current report for other goroutines to read.
func (t *term) publish(s model.State, now time.Time) {
	v := t.view
	v.Nodes, v.Source = maps.Clone(v.Nodes), t.seenSource()
	if t.restored {
		s.Refused = nil
	}
	writes := t.outage.observe(s, v, now)
	report := model.Report{Time: now, Writes: writes, State: redact.Tokens(s), View: v, Decision: t.decision}
	report.Decision.Waits = judge.Waits(s, v, now, t.decision.Waits)
	report.Backups, report.SecondBackups = assess.Backups(report), assess.BackupsOf(report, true)
	if source, ok := t.Source.(interface{ Problem() string }); ok && t.sourceErr == "" && source.Problem() != "" {
		report.Decision.Waits = append(slices.Clip(report.Decision.Waits), model.Wait{Rule: ruleLeader, Code: "source",
			Reason: "the api-server cannot use its desired state file, so the last accepted desired state " +
				"remains in effect: " + source.Problem()})
	}
	old := t.loop.report.Swap(&report)
	if old == nil || urgent(*old, report) || reportChanged(*old, s, v, report.Decision) {
		select {
		case t.reports <- struct{}{}:
		default:
		}
	}
}

// reportChanged reports whether the cluster has changed since the old report, other than by time
// passing.
func reportChanged(old model.Report, s model.State, v model.View, d model.Decision) bool {
	if old.State.LastEvent != s.LastEvent || old.State.LastStep != s.LastStep || !slices.Equal(old.Decision.Waits, d.Waits) {
		return true
	}
	return !maps.EqualFunc(old.View.Nodes, v.Nodes, func(a, b model.NodeView) bool {
		return a.Reachable == b.Reachable && a.Status.Seq == b.Status.Seq && a.Status.BootID == b.Status.BootID
	})
}

// urgent reports whether r has news that someone may be watching for: an event, a change in the
// availability of writes, or a rejection that begins or ends.
func urgent(old, r model.Report) bool {
	return old.State.LastEvent != r.State.LastEvent || old.Writes.Status != r.Writes.Status ||
		!old.State.OutagesUntil().Equal(r.State.OutagesUntil()) || (old.State.Refused == nil) != (r.State.Refused == nil)
}

// reportSoon is the least time between two reports.
const reportSoon = 250 * time.Millisecond

// push sends reports to the api-server: urgent news within reportSoon, other changes and retries
// within reportEvery, and otherwise one per reportIdle. A server that does not accept reports is
// retried later, because that response may have come from a proxy while the server was restarting.
func (t *term) push() {
	var sent model.Report
	var err error
	at := time.Now().Add(-reportEvery) // when the last attempt finished; the first report need not wait
	for pause := reportIdle; ; {
		select {
		case <-t.reports:
			r, _ := t.loop.Report()
			if err == nil && urgent(sent, r) {
				pause = reportSoon
			} else if err == nil {
				pause = min(pause, reportEvery)
			}
			continue
		case <-t.ctx.Done():
			return
		case <-time.After(time.Until(at.Add(pause))):
		}
		var ok bool
		if sent, ok = t.loop.Report(); ok {
			err = t.Hosts.Report(t.ctx, sent)
		}
		at, pause = time.Now(), reportIdle
		if errors.Is(err, model.ErrUnsupported) {
			pause = reportAgain
		} else if err != nil {
			pause = reportEvery
		}
		if err != nil && t.ctx.Err() == nil {
			t.log.Debug("could not send the cluster's status to the api-server", "error", err)
		}
	}
}

// provisionerReporter is a Hosts that also returns what came with the latest list.
type provisionerReporter interface {
	Provisioner() *model.ProvisionerStatus
}

// pollHosts keeps the api-server's list of hosts up to date in the view.
func (t *term) pollHosts() {
	for {
		names, minimal, err := t.Hosts.Current(t.ctx)
		list := model.HostsView{Names: names, Minimal: minimal}
		if server, ok := t.Hosts.(provisionerReporter); ok {
			list.Provisioner = server.Provisioner()
		}
		if t.ctx.Err() != nil || !t.enqueue(func(t *term) { t.hosts(list, err, time.Now()) }) {
			return
		}
		select {
		case <-time.After(wait.Tick(hostsEvery)):
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *term) hosts(list model.HostsView, err error, at time.Time) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != t.hostsErr {
		t.hostsErr, t.changed = text, true
	}
	if err != nil {
		h := &t.view.Hosts
		h.Unmade = time.Time{} // the server may restart with a provisioner
		return                 // keep the last known list
	}
	names := slices.Clone(list.Names)
	for i, n := range names {
		if host, _, err := net.SplitHostPort(n); err == nil {
			names[i] = host
		}
	}
	before := t.view.Hosts
	t.view.Hosts = before.With(names, list.Provisioner, at)
	t.view.Hosts.Minimal = list.Minimal
	t.changed = t.changed || !reflect.DeepEqual(before, t.view.Hosts)
}
