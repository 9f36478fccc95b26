//go:build lab

package lab

import (
	"testing"

	"ferryman/test/internal/harness"
)

// A scenario is one of several subtests that share a cluster.
type scenario struct {
	name string
	run  func(*testing.T)
}

// runScenarios stops the test at the first failure, because later scenarios need a healthy cluster.
func runScenarios(t *testing.T, scenarios ...scenario) {
	for _, s := range scenarios {
		if !t.Run(s.name, s.run) {
			t.FailNow()
		}
	}
}

// writeScenario is one of several subtests that share a cluster and a recorder.
type writeScenario struct {
	name string
	run  func(*testing.T, *harness.Recorder)
}

// runLoggingEvents is like runScenarios, and logs the cluster's events after a failure.
func (s labCluster) runLoggingEvents(t *testing.T, scenarios ...scenario) {
	t.Helper()
	for _, sc := range scenarios {
		if !t.Run(sc.name, sc.run) {
			t.Fatal(harness.EventLog(s.currentReport(t)))
		}
	}
}
