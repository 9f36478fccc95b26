package runner_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman"
	"ferryman/agent/runner"
	"ferryman/upgrade/install"
)

type driftingStore struct {
	runner.Store
	upgraded atomic.Bool
}

func (s *driftingStore) CurrentOf(engine, slot string) (install.Installed, error) {
	if s.upgraded.Load() {
		return install.Installed{Package: &ferryman.Package{Name: "fakedb", Version: "1.0"}, Drift: "1.1"}, nil
	}
	return s.Store.CurrentOf(engine, slot)
}

func TestManualUpgradeIsAWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		deps := newHost(t).deps()
		store := &driftingStore{Store: deps.Store}
		deps.Store = store
		a := run(t, deps)
		a.follower(t, 1)
		for _, upgraded := range []bool{true, false} {
			store.upgraded.Store(upgraded)
			time.Sleep(2 * time.Minute)
			if in := a.service(t).Instance; !in.Healthy || strings.Contains(fmt.Sprint(in.Warnings), "fakedb 1.1") != upgraded {
				t.Errorf("upgraded %t: got %+v", upgraded, in)
			}
		}
	})
}
