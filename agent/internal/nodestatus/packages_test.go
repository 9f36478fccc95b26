package nodestatus

import (
	"errors"
	"log/slog"
	"maps"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/model"
)

func TestPackageProbeFollowsThePackageManager(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var removed atomic.Bool
		removedAt := time.Now().Add(3 * interval)
		p := &PackageProbe{Changed: func() {}, Log: slog.New(slog.DiscardHandler),
			State: func() model.State {
				return model.State{Complete: map[model.Part]model.Goal{model.PartDatabase: {Packages: []string{"ext", "unknown"}}}}
			},
			Installed: func(name string) (string, error) {
				return map[bool]string{false: "1"}[removed.Load()], map[string]error{"unknown": errors.New("failed")}[name]
			},
			Modified: func() time.Time { return map[bool]time.Time{true: removedAt}[removed.Load()] },
		}
		go p.Run(t.Context())
		expect := func(after time.Duration, installed bool) {
			t.Helper()
			time.Sleep(after)
			if got := p.Latest(); !maps.Equal(got, map[string]bool{"ext": installed}) {
				t.Errorf("got %v, want only ext: %t", got, installed)
			}
		}
		expect(3*interval, true)
		removed.Store(true)
		expect(interval-time.Millisecond, true) // an update may be replacing it
		expect(2*interval, false)
	})
}
