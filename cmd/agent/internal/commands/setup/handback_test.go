package setup

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ferryman/model"
)

func TestHandBackIsRefusedDuringMajorUpgrade(t *testing.T) {
	t.Parallel()
	members := map[model.NodeID]model.Member{"c": {ID: "c", Name: "n3"}}
	at := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	for _, tt := range []struct {
		major *model.MajorUpgrade
		want  string // in the refusal
	}{
		{nil, ""},
		{&model.MajorUpgrade{Phase: model.MajorComplete, Reserve: "c", Fenced: at, Committed: at}, ""},
		{&model.MajorUpgrade{Phase: model.MajorRehearsed, Reserve: "c"}, "rollout abort"},
		{&model.MajorUpgrade{Phase: model.MajorReversible, Reserve: "c", Fenced: at, Committed: at}, "release-reserve"},
		{&model.MajorUpgrade{Phase: model.MajorUndone, Reserve: "c", Fenced: at, Committed: at,
			Nodes: map[model.NodeID]model.MajorStage{"c": model.StageObsolete}}, "on all nodes"},
	} {
		err := checkNoMajorUpgrade(model.State{Major: tt.major, Members: members})
		if tt.want == "" && err != nil || tt.want != "" && (!errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%+v: got %v, want %q in a refusal", tt.major, err, tt.want)
		}
	}
}
