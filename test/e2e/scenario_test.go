//go:build e2e

package e2e

import "testing"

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
