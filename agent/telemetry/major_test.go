package telemetry_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/agent/telemetry"
	"ferryman/model"
)

// reserveFacts describes a leader whose own node has been the reserve of a major upgrade for a day.
func reserveFacts() telemetry.Facts {
	f := facts()
	m := &model.MajorUpgrade{Phase: model.MajorReversible, Fenced: before(24 * time.Hour), Committed: before(24 * time.Hour),
		Reserve: "a1", Nodes: map[model.NodeID]model.MajorStage{"a1": model.StageReserve}}
	f.State.Major, f.Report.State.Major, f.Report.State.Primary.Node = m, m, "b2"
	f.Status.Services[0].Instance.Reserve = &model.ReserveStatus{Checked: now, Lag: 4096}
	f.Report.View.Nodes["a1"] = model.NodeView{Reachable: true, Status: f.Status}
	return f
}

func TestReserveMetrics(t *testing.T) {
	t.Parallel()
	page := scrape(t, reserveFacts())
	for _, want := range []string{
		`ferryman_major_upgrade_phase{cluster="orders-0123abcd",phase="reversible"} 1`,
		`ferryman_way_back_status{cluster="orders-0123abcd",status="complete"} 1`,
		`ferryman_way_back_status{cluster="orders-0123abcd",status="incomplete"} 0`,
		`ferryman_reserve_lag_bytes{cluster="orders-0123abcd",node="n1"} 4096`,
		fmt.Sprintf(`ferryman_reserve_timestamp_seconds{cluster="orders-0123abcd",node="n1"} %g`, float64(before(24*time.Hour).Unix())),
		`ferryman_database_writable{cluster="orders-0123abcd",node="n1",slot="db"} 0`,
	} {
		if !strings.Contains(page, want+"\n") {
			t.Errorf("the metrics lack %s", want)
		}
	}
	for _, name := range []string{"database_streaming", "database_lag_bytes", "replication_lag_bytes"} {
		if strings.Contains(page, "ferryman_"+name+`{cluster="orders-0123abcd",node="n1"`) {
			t.Errorf("the reserve has a replica's metric %s", name)
		}
	}
}
