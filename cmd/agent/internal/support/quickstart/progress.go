package quickstart

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/internal/wait"
	"ferryman/model"
)

// Progress says what the named node is waiting for, or how it has ended up if done is true.
func Progress(r model.Report, name string) (text string, done bool) {
	s := r.State
	m, joined := s.Member(name)
	view := r.View.Nodes[m.ID]
	switch {
	case !joined || !view.CaughtUp:
		return name + " is joining the cluster", false
	case s.Accepted == nil && s.Refused != nil:
		return "the desired state was rejected: " + s.Refused.Reason, false
	case s.Accepted == nil:
		return "the agent is reading the desired state" + withCause(r.View.Source.Error), false
	case m.Witness:
		return name + " is a witness", true
	case len(s.Accepted.Document.Database.Roles) > 0 && s.MissingNodes() > 0 && !s.Initialised:
		return fmt.Sprintf("%s has joined; the database will start when all hosts have (%d more)", name, s.MissingNodes()), true
	}
	role := "healthy"
	for _, svc := range view.Status.Services {
		switch in := svc.Instance; {
		case in.Work != nil:
			return name + " " + in.Work.String(), false
		case svc.Traits.Primaries != 1:
		case in.Streaming && awaitsCertification(s, svc):
			return name + " is reporting its certificate to the cluster", false
		case in.Initialised && in.Writable && s.Primary.Node == m.ID:
			role = "the primary"
		case in.Initialised && (in.Streaming && s.Primary.Epoch > 0 || s.Standby != nil && s.Initialised):
			role = "a healthy replica"
		default:
			role = ""
		}
	}
	step := slices.IndexFunc(s.Steps, func(st model.Step) bool { return st.Open() && st.Node == m.ID && !st.Op.InBackupLane() })
	_, installed := s.Complete[model.PartDatabase]
	switch {
	case step >= 0:
		return fmt.Sprintf("%s is running operation %s", name, s.Steps[step].Op), false
	case role == "" || view.HealthySince.IsZero() || role == "healthy" && !installed:
		return name + " is not healthy yet" + withCause(firstWait(r.Decision.Waits, m.ID)), false
	}
	return name + " is " + role, true
}

var figures = regexp.MustCompile(`\b\d[\d.hms]*`)

// WithoutFigures returns the part of a message of Progress that does not change with time.
func WithoutFigures(text string) string { return figures.ReplaceAllString(text, "") }

// PauseBetween returns the least time between two messages of Progress. It is long if only figures
// have changed, as in the countdown to a retry.
func PauseBetween(shown, next string) time.Duration {
	if WithoutFigures(shown) == WithoutFigures(next) {
		return 15 * time.Second
	}
	return time.Second
}

// awaitsCertification reports whether the cluster is about to learn that svc passes verification.
// Until then, it refuses a switchover to that server.
func awaitsCertification(s model.State, svc model.ServiceStatus) bool {
	tls, verifiable := svc.Instance.TLS, s.DatabaseCA.Verifiable()
	return s.TLSPolicy().Managed && len(verifiable) > 0 && !slices.Contains(verifiable, svc.Address) &&
		(tls == nil || tls.Issuer != "")
}

// firstWait returns the planner's reason about a node, or else its first one. It prefers a reason
// with a remedy, because the node may wait forever for that.
func firstWait(waits []model.Wait, node model.NodeID) string {
	waits = slices.DeleteFunc(slices.Clone(waits), func(w model.Wait) bool { return w.Code == "complete" })
	if len(waits) == 0 {
		return ""
	}
	i := slices.IndexFunc(waits, func(w model.Wait) bool { return w.Node == node && w.Remedy != model.Remedy{} })
	if i < 0 {
		i = slices.IndexFunc(waits, func(w model.Wait) bool { return w.Node == node })
	}
	return waits[max(0, i)].Reason
}

func withCause(cause string) string {
	if cause == "" {
		return ""
	}
	return ": " + model.Brief(cause)
}

// AwaitAgent returns once the agent answers or ctx is done. It fails if the unit has stopped
// instead, as on a node that has left its cluster; only the agent's log says why.
func AwaitAgent(ctx context.Context, h Host, unit string, answers func() bool) error {
	for !answers() && wait.Sleep(ctx, 100*time.Millisecond) {
		state, err := h.Run(ctx, "", "", "systemctl", "show", "--property=ActiveState", "--value", unit)
		if state = strings.TrimSpace(state); err != nil || state != "inactive" && state != "failed" {
			continue
		}
		last, _ := h.Run(ctx, "", "", "journalctl", "--quiet", "--output=cat", "--lines=1", "_SYSTEMD_UNIT="+unit)
		return fmt.Errorf("%s has stopped, with the message %q; see `journalctl -u %[1]s`", unit, strings.TrimSpace(last))
	}
	return nil
}
