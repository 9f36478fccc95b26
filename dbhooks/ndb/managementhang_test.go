package ndb

import (
	"errors"
	"net"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
	"ferryman/internal/proc"
)

func TestHungManagementNode(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		recent, frozen, foreign, unreachable bool
		other                                mgm.State // how node 49 sees this one; "" if it is down
		dataNode                             mgm.State
		want                                 string // "" if it is killed
	}{
		"frozen":                      {frozen: true, unreachable: true},
		"only just":                   {recent: true, frozen: true, want: "not responding"},
		"started by someone else":     {foreign: true, frozen: true, want: "not responding"},
		"behind a firewall":           {unreachable: true, other: mgm.Connected, want: "unreachable"},
		"may be the only arbitrator":  {want: "only arbitrator"},
		"another can arbitrate":       {other: mgm.Connected},
		"a data node is leaving":      {other: mgm.Connected, dataNode: mgm.ShuttingDown, want: "only arbitrator"},
		"the cluster has given it up": {other: mgm.NoContact, dataNode: mgm.NoContact},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFakeCluster(t, productNDB, 50)
			m := c.engine.(*managementNode)
			listener, err := net.Listen("tcp", "127.0.0.1:0") // it never answers
			must(t, err)
			defer listener.Close()
			m.cfg.Address = listener.Addr().String()
			m.clients[m.address()] = &mgm.Client{Addrs: []string{m.address()}, Timeout: 10 * time.Millisecond}
			server := exec.CommandContext(t.Context(), "sleep", "600")
			must(t, server.Start())
			must(t, server.Process.Signal(syscall.SIGSTOP)) // so that its CPU time cannot change
			_, err = syscall.Wait4(server.Process.Pid, nil, syscall.WUNTRACED, nil)
			must(t, err)
			p := process{proc.ID{PID: server.Process.Pid}, []string{m.defaultsFlag()}}
			if tt.foreign {
				p.args = nil
			}
			m.findProcess = func() (process, error) { return p, nil }
			c.server.Update(func(s *fake.State) {
				s.Nodes = append(s.Nodes, mgm.Node{ID: 50, Type: mgm.Management, State: tt.other})
			})
			if tt.other == "" {
				c.edit(49, func(p *ferryman.Placement) { p.Address = "127.0.0.1:1" })
			} else if tt.dataNode != "" {
				c.setState(1, tt.dataNode)
			}

			if in := c.status(); !in.Running || in.Membership != nil {
				t.Errorf("after one failure: %+v", in)
			}
			if !tt.recent {
				m.hang.since = m.hang.since.Add(-hungAfter)
			}
			in := c.status()
			asks := in.Membership != nil && in.Version != ""
			if asks != (!tt.recent && !tt.foreign) {
				t.Errorf("asks for a step: %t", asks)
			}
			if tt.frozen && !tt.recent {
				m.hang.computed = m.hang.since
			}
			if tt.unreachable {
				listener.Close()
			}
			v, err := m.snapshot()
			must(t, err)
			result, err := m.killIfHung(t.Context(), v, errors.New("timeout"))
			expectError(t, err, tt.want)
			_ = signalWorker(p.PID)
			_ = server.Wait()
			killed := server.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
			if killed != (tt.want == "") || result.RestartNeeded != killed || err != nil && !isBlocked(err) {
				t.Errorf("killed: %t, with %+v and %v", killed, result, err)
			}
		})
	}
}

// The planner would keep reconfiguring this node, and never get to the hung one.
func TestNoReloadIsRequestedWhileAManagementNodeIsAbsent(t *testing.T) {
	t.Parallel()
	for _, state := range []mgm.State{mgm.Connected, mgm.NoContact} {
		c := newFakeCluster(t, productNDB, 49)
		c.create(configFile, "outdated")
		c.server.Update(func(s *fake.State) {
			s.Nodes = slices.Concat(s.Nodes, []mgm.Node{{ID: 50, Type: mgm.Management, State: state}})
		})
		m := c.status().Membership
		if m.Current(1) || (m.Needs == ferryman.NeedsConfigure) != (state == mgm.Connected) {
			t.Errorf("node 50 is %s: got %+v", state, m)
		}
	}
}
