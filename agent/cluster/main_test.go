package cluster_test

import (
	"os"
	"testing"

	"ferryman/internal/testing/testflag"
)

// The tests that use real sockets mostly wait for elections.
func TestMain(m *testing.M) {
	testflag.MinParallel(8)
	os.Exit(m.Run())
}
