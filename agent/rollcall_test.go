package agent

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/state/recovery"
)

// The survivor's own renewals keep the heartbeat recent, so without a roll call no other node
// would write.
func TestRollCallFindsAPartitionedHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir()
		survivor, other := newSite(t, "orders-1", path), newSite(t, "orders-1", path)
		survivor.Node, other.Node = "n1", "n2"
		survivor.own()
		var call rollCall
		watch := func(want []string, running ...func()) {
			t.Helper()
			for passed := time.Duration(0); passed <= recovery.Silence+listenEvery; passed += listenEvery {
				time.Sleep(listenEvery)
				for _, beat := range running {
					if passed%checkEvery == 0 {
						beat()
					}
				}
				if err := survivor.listen(t.Context(), survivor.state, survivor.state.BackupSet(false), &call); err != nil {
					t.Fatal(err)
				}
			}
			got := slices.DeleteFunc(call.running(), func(name string) bool { return name == "n1" })
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		watch([]string{"n2"}, survivor.beat, other.beat)
		watch([]string{"n2"}, survivor.beat, other.beat)
		watch(nil, survivor.beat)
	})
}
