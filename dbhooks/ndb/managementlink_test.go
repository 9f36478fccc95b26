package ndb

import (
	"net"
	"os/exec"
	"testing"
	"time"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgmnode"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

func TestManagementNodeThatIgnoresADataNode(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		unreachable, notServing, partnerStarts, reconnects bool
		neverMet, added                                    bool
		checks                                             int
		warns, asks, stops                                 bool
	}{
		"confirmed":                    {checks: 2, warns: true, asks: true, stops: true},
		"disconnection seen only once": {checks: 1},
		"data node is unreachable":     {checks: 2, unreachable: true},
		"a new management node":        {checks: 2, neverMet: true},
		"an added data node":           {checks: 2, neverMet: true, added: true, warns: true, asks: true, stops: true},
		"data node is still starting":  {checks: 2, notServing: true},
		"another data node starts":     {checks: 2, partnerStarts: true, warns: true},
		"reconnects before the step":   {checks: 2, reconnects: true, warns: true, asks: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFakeCluster(t, product.NDB, 49)
			m := c.engine.(*managementNode)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			defer listener.Close()
			c.edit(1, func(p *model.Placement) { p.Address = listener.Addr().String() })
			if tt.added {
				c.edit(1, func(p *model.Placement) { p.Since++ })
			}
			server := exec.CommandContext(t.Context(), "sleep", "600")
			must(t, server.Start())
			defer func() { _, _ = server.Process.Kill(), server.Wait() }()
			m.Procs.FindProcess = func() (local.Process, error) {
				if stat, err := proc.ReadStat(server.Process.Pid); err != nil || stat.Exited() {
					return local.Process{}, nil
				}
				return local.Process{PID: server.Process.Pid, Args: []string{m.DefaultsFlag()}}, nil
			}
			if !tt.neverMet {
				c.status()
			}
			c.setState(1, mgm.NoContact)
			switch {
			case tt.unreachable:
				listener.Close()
			case tt.notServing:
				c.tables["membership"] = "node_id\tleft_node\tright_node\n2\t1\t3\n"
			case tt.partnerStarts:
				c.setState(3, mgm.Starting)
			}

			before := len(c.status().Warnings)
			for range tt.checks {
				m.linkJudge.Checked = time.Time{}
				must(t, m.Tend(t.Context()))
			}
			in := c.status()
			if (len(in.Warnings) > before) != tt.warns || (len(in.Upkeep) > 0) != tt.asks {
				t.Fatalf("got %+v", in)
			}
			if tt.reconnects {
				c.setState(1, mgm.Started)
			}
			if tt.warns {
				_, err = m.Do(t.Context(), model.OpUpkeep, model.Args{Upkeep: &mgmnode.ReconnectTask})
			}
			if p, _ := m.Procs.FindProcess(); (p.PID == 0) != tt.stops || (err != nil) != tt.partnerStarts {
				t.Errorf("got process %d and %v", p.PID, err)
			}
		})
	}
}
