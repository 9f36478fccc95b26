package operations

import (
	"errors"
	"strings"
	"testing"

	"ferryman/model"
)

func TestUnfinishedFailoverGivesThePlannersReason(t *testing.T) {
	t.Parallel()
	var r model.Report
	if err := failoverWaitReason(r); err != nil {
		t.Errorf("nothing waits: %v", err)
	}
	r.Decision.Waits = []model.Wait{{Rule: model.RuleRepair, Reason: "not this"}, {Rule: model.RulePrimary, Reason: "n1 has no data"}}
	if err := failoverWaitReason(r); !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "n1 has no data") {
		t.Errorf("got %v", err)
	}
}
