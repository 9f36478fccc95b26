package plan_test

import (
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

func TestOutdatedFormatIsRaisedAtOnce(t *testing.T) {
	t.Parallel()
	for format := uint32(1); format < model.OldestFormat; format++ {
		supporting := func(x *sit, formats ...uint32) *sit {
			for i, f := range formats {
				x.view(string(id(i+1)), func(v *model.NodeView) { v.Status.Format = f })
			}
			return x.format(format)
		}
		upgraded := func(x *sit) *sit { return supporting(x, state.Format, state.Format, state.Format) }
		paused := upgraded(calm(3))
		paused.s.Unmanaged = &model.Hold{By: "an operator"}
		const raise = "raise-format to 7"
		try(t, []row{
			{"in an idle cluster", upgraded(calm(3)), raise, ""},
			{"during a rollout", upgraded(calm(3).upgrade()), raise, ""},
			{"during a pause", paused, raise, ""},
			{"before a failover", upgraded(watched(3)).stopped("n1").down("n1", time.Minute), raise, ""},
			{"with a member absent", upgraded(calm(3)).silent("n3", time.Second), raise, ""},
			{"with agents of 0.7.0", supporting(calm(3), state.Format, 7, 7), raise, ""},
			{"not if older agents make the quorum", supporting(calm(3), state.Format, 6, 6), "", "old-format"},
			{"not with the help of a non-voter", supporting(calm(4), state.Format, 6, 6, state.Format), "", "old-format"},
			{"not with the help of an absent voter",
				supporting(calm(3), state.Format, 6, state.Format).silent("n3", time.Second), "", "old-format"},
		})
	}
}
