package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"ferryman/agent"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/agent/state/recovery"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
	"ferryman/render"
)

// survey is what can be seen from outside of a cluster that may have lost its quorum.
type survey struct {
	// survivors are the agents that have answered, the newest Raft log first.
	survivors []agent.Survivor
	server    fleet.Cluster
}

// surveyPatience allows for an agent's own wait for its peers. The api-server cannot tell at once
// that a host has died during its poll.
const surveyPatience = 6 * time.Second

// takeSurvey asks the given members, and any others that the answers name.
func (r *remoteRecovery) takeSurvey(members model.State) (s survey, err error) {
	asked := map[string]bool{}
	for pending := []model.State{members}; len(pending) > 0 && err == nil; {
		var calls sync.WaitGroup
		var mu sync.Mutex
		states := pending
		pending = nil
		for _, state := range states {
			for _, m := range state.Members {
				if m.Lost || asked[m.Name] {
					continue
				}
				asked[m.Name] = true
				calls.Go(func() {
					var v agent.Survivor
					failure := r.callOn(m.Name, surveyPatience, agent.MethodSurvey, struct{}{}, &v)
					mu.Lock()
					defer mu.Unlock()
					if failure == nil {
						s.survivors, pending = append(s.survivors, v), append(pending, v.State)
					} else if !isSilence(failure) {
						err = fmt.Errorf("cannot examine %s: %w", m.Name, cli.ExplainServer(failure))
					}
				})
			}
		}
		calls.Wait()
	}
	if err == nil && len(s.survivors) == 0 {
		err = cli.Exitf(cli.ExitUnreachable, "no agent has answered within %s; try again", surveyPatience)
	}
	if err != nil {
		return s, err
	}
	slices.SortFunc(s.survivors, func(a, b agent.Survivor) int {
		return cmp.Or(compareLogs(b, a), cmp.Compare(a.Status.Name, b.Status.Name))
	})
	s.server, err = r.console.Tunnel.Summary(r.cmd.Context())
	return s, cli.ExplainServer(err)
}

func compareLogs(a, b agent.Survivor) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// isSilence reports whether err shows that a node has not fetched a call, or has not answered it.
func isSilence(err error) bool {
	status, _ := errors.AsType[*source.StatusError](err)
	return errors.Is(err, context.DeadlineExceeded) || status != nil && status.Code/100 == 5
}

func (s survey) find(name string) (agent.Survivor, bool) {
	i := slices.IndexFunc(s.survivors, func(v agent.Survivor) bool { return v.Status.Name == name })
	if i < 0 {
		return agent.Survivor{}, false
	}
	return s.survivors[i], true
}

// absent returns the names of the members that have not answered.
func (s survey) absent() (names []string) {
	for _, m := range s.survivors[0].State.Members {
		if _, survives := s.find(m.Name); !survives && !m.Lost {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// findings returns what s shows about a recovery on the named survivor, or else on the one with the
// newest log. first is the command's first survey.
func (s survey) findings(first survey, on string) (f findings, _ error) {
	chosen, ok := s.find(cmp.Or(on, s.survivors[0].Status.Name))
	if !ok {
		return f, fmt.Errorf("%w: %s has not answered; omit --on", model.ErrRefused, on)
	}
	p := &recovery.Proposal{State: chosen.State, Voters: voters(chosen.Servers),
		Silent: s.server.Time.Sub(s.server.Summary.Reported)}
	var watched []time.Duration
	for _, v := range s.survivors {
		at := len(p.Survivors)
		if v.Status.Name == chosen.Status.Name {
			at = 0
		}
		p.Survivors = slices.Insert(p.Survivors, at, recovery.Survivor{ID: v.Status.ID, Name: v.Status.Name,
			Term: v.Term, Index: v.Index, HasDatabase: len(v.Status.Services) > 0,
			Leader: cmp.Or(v.Leader.Name, cmp.Or(slices.Collect(maps.Values(v.Peers))...))})
		for _, name := range slices.Sorted(maps.Keys(v.Peers)) {
			f.Signs = append(f.Signs,
				recovery.Sign{Node: name, Fact: "does not answer through the api-server, but responds to " + v.Status.Name})
		}
		for _, name := range v.RollCall.Running {
			f.Signs = append(f.Signs, recovery.RenewsHeartbeat(name))
		}
		if v.RollCall.Problem == "" {
			watched = append(watched, v.RollCall.Lasted)
		}
	}
	if len(watched) > 0 {
		p.Silent = min(p.Silent, slices.Max(watched))
	} else {
		f.problems = []string{fmt.Sprintf("no survivor can check the heartbeat in the backup repository (%s: %s)",
			chosen.Status.Name, chosen.RollCall.Problem)}
	}
	for _, problem := range s.server.Summary.Problems {
		if problem.Code == "no-leader" {
			f.Signs = append(f.Signs, recovery.Reports(problem.Node))
		}
	}
	if s.server.Summary.Reported.After(first.server.Summary.Reported) {
		f.Signs = append(f.Signs, recovery.LeaderReports(s.server.Summary.Leader))
	}
	if json.Unmarshal(s.server.Report, &f.last) != nil { // there is none, of which the operator is warned
		f.last = model.Report{}
	}
	f.Proposal = p
	return f, nil
}

func (s survey) write(w io.Writer) error {
	newest := s.survivors[0]
	fmt.Fprintf(w, "cluster  %s\n", newest.State.Cluster)
	if p := newest.State.Primary; p.Epoch > 0 {
		fmt.Fprintf(w, "primary  %s (epoch %d), as last known to %s\n", newest.State.NodeName(p.Node), p.Epoch, newest.Status.Name)
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\nMEMBER\tVOTE\tRAFT LOG\tDATABASE")
	for _, v := range s.survivors {
		fmt.Fprintf(t, "%s\t%s\tterm %d, entry %d\t%s\n", v.Status.Name, vote(newest.Servers, string(v.Status.ID)),
			v.Term, v.Index, render.PrintableLine(describeDatabases(v.LocalReport)))
	}
	for _, name := range s.absent() {
		m, _ := newest.State.Member(name)
		fmt.Fprintf(t, "%s\t%s\tunreachable\t\n", name, vote(newest.Servers, string(m.ID)))
	}
	return t.Flush()
}

func describeDatabases(l rpc.LocalReport) string {
	var all []string
	for _, svc := range l.Status.Services {
		switch {
		case l.State.Topology == nil:
			all = append(all, describePosition(svc.Instance, svc.Traits))
		case svc.Instance.Running:
			all = append(all, svc.Slot+" is running")
		default:
			all = append(all, svc.Slot+" is not running")
		}
	}
	return cmp.Or(strings.Join(all, ", "), "none")
}
