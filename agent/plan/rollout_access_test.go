package plan_test

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestAccessRulesAreReloadedWhileAHostIsDown(t *testing.T) {
	t.Parallel()
	changed := func(parameters map[string]string) *sit {
		return calm(3).rollout(func(d *model.Document) {
			d.Database.Access, d.Database.Parameters = []string{"local all all peer"}, parameters
		}).preflighted(model.Result{}).silent("n3", 10*time.Second)
	}
	restart := func(st *step) { st.Outcome.Result.RestartNeeded = true }
	try(t, []row{
		{"the update begins", changed(nil), "begin-passage n2 database 1", ""},
		{"the rules are reloaded", changed(nil).carrying(model.PartDatabase, "n2"), "configure n2", ""},
		{"a restart waits", changed(nil).carrying(model.PartDatabase, "n2").did(model.OpConfigure, "n2", restart), "", "budget"},
		{"another parameter waits", changed(map[string]string{"a": "b"}), "", "budget"},
	})
}
