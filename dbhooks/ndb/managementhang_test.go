package ndb

import (
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/dbhooks/ndb/internal/mgmnode"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

func TestHungManagementNode(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		recent, frozen, foreign, unreachable, recovers bool
		other                                          mgm.State // how node 49 sees this one; "" if it is down
		dataNode                                       mgm.State
		want                                           string // in the reason; "" if it is to be killed
	}{
		"frozen":                             {frozen: true, unreachable: true},
		"hang has only just begun":           {recent: true, frozen: true, want: "127.0.0.1"},
		"recovers before the step":           {frozen: true, recovers: true},
		"started by someone else":            {foreign: true, frozen: true, want: "by hand"},
		"behind a firewall":                  {unreachable: true, other: mgm.Connected, want: "unreachable"},
		"may be the only arbitrator":         {want: "only arbitrator"},
		"another can arbitrate":              {other: mgm.Connected},
		"a data node is leaving":             {other: mgm.Connected, dataNode: mgm.ShuttingDown, want: "only arbitrator"},
		"cluster has declared the node dead": {other: mgm.NoContact, dataNode: mgm.NoContact},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFakeCluster(t, product.NDB, 50)
			m := c.engine.(*managementNode)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			defer listener.Close()
			go func() { // it never answers
				for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
					conn.Close()
				}
			}()
			m.Cfg.Address = listener.Addr().String()
			m.Cluster.Cached[m.Address()] = &mgm.Client{Addrs: []string{m.Address()}, Timeout: time.Nanosecond}
			server := exec.CommandContext(t.Context(), "sleep", "600")
			must(t, server.Start())
			must(t, server.Process.Signal(syscall.SIGSTOP)) // so that its CPU time cannot change
			_, err = syscall.Wait4(server.Process.Pid, nil, syscall.WUNTRACED, nil)
			must(t, err)
			p := local.Process{PID: server.Process.Pid, Args: []string{m.DefaultsFlag()}}
			if tt.foreign {
				p.Args = nil
			}
			m.Procs.FindProcess = func() (local.Process, error) {
				if stat, err := proc.ReadStat(p.PID); err != nil || stat.Exited() {
					return local.Process{}, nil
				}
				return p, nil
			}
			c.server.Update(func(s *fake.State) {
				s.Nodes = append(s.Nodes, mgm.Node{ID: 50, Type: mgm.Management, State: tt.other})
			})
			if tt.other == "" {
				c.edit(49, func(p *model.Placement) { p.Address = "127.0.0.1:1" })
			} else if tt.dataNode != "" {
				c.setState(1, tt.dataNode)
			}

			if in := c.status(); !in.Running || in.Upkeep != nil {
				t.Errorf("after one failure: %+v", in)
			}
			if !tt.recent {
				m.hangs.Since = m.hangs.Since.Add(-mgmnode.HungAfter)
			}
			if tt.frozen {
				m.hangs.Computed = m.hangs.Since
			}
			if tt.unreachable {
				listener.Close()
			}
			must(t, m.Tend(t.Context()))
			in := c.status()
			if asks := len(in.Upkeep) == 1 && in.Version != ""; asks != (tt.want == "") || !strings.Contains(in.Reason, tt.want) {
				t.Errorf("got %+v", in)
			}
			c.create(mgmnode.ConfigFile, "")
			_, err = m.Do(t.Context(), model.OpConfigure, model.Args{})
			expectError(t, err, "not responding") // and kills nothing
			if tt.recovers {
				m.Cfg.Address = c.server.Addr()
			}
			result, err := m.Do(t.Context(), model.OpUpkeep, model.Args{Upkeep: &mgmnode.KillTask})
			_ = local.TerminateWorker(p.PID)
			_ = server.Wait()
			killed := server.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
			if killed != (tt.want == "" && !tt.recovers) || killed != (len(result.Notes) > 0) || err != nil && !isBlocked(err) {
				t.Errorf("killed: %t, with %+v and %v", killed, result, err)
			}
		})
	}
}

func TestNoReloadIsRequestedWhileAManagementNodeIsAbsent(t *testing.T) {
	t.Parallel()
	for _, state := range []mgm.State{mgm.Connected, mgm.NoContact} {
		c := newFakeCluster(t, product.NDB, 49)
		c.create(mgmnode.ConfigFile, "outdated")
		c.server.Update(func(s *fake.State) {
			s.Nodes = slices.Concat(s.Nodes, []mgm.Node{{ID: 50, Type: mgm.Management, State: state}})
		})
		m := c.status().Membership
		if m.Current(1) || (m.Needs == model.NeedsConfigure) != (state == mgm.Connected) {
			t.Errorf("node 50 is %s: got %+v", state, m)
		}
	}
}
