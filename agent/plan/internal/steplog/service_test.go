package steplog_test

import (
	"testing"

	"ferryman"
	"ferryman/agent/plan/internal/steplog"
)

func TestCrashRestartsIgnoreCleanShutdowns(t *testing.T) {
	t.Parallel()
	svc := ferryman.ServiceStatus{Service: ferryman.Service{Slot: "db"}, Traits: ferryman.Traits{FenceStops: true}}
	for name, tt := range map[string]struct {
		exit   ferryman.ProcessExit
		reason string
		want   int
	}{
		"clean shutdown with a reason":     {ferryman.ExitNormal, "it had been shut down", 0},
		"crash without a reason":           {ferryman.ExitAbnormal, "", 1},
		"clean shutdown, older agent":      {"", "", 0},
		"crash reported by an older agent": {"", "it had ended with signal", 1},
	} {
		s := ferryman.State{Ledger: []ferryman.Step{{
			ID: 1, Op: ferryman.OpStart, Node: "n1", Service: "db",
			Outcome: &ferryman.Outcome{Status: ferryman.StatusDone, PriorExit: tt.exit, Reason: tt.reason},
		}}}
		if got := len(steplog.Of(&s).CrashRestarts("n1", svc)); got != tt.want {
			t.Errorf("%s: got %d restarts, want %d", name, got, tt.want)
		}
	}
}
