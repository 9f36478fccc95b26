// Package effect compares the desired state with what the nodes report. It is the only definition
// of "in effect", which the commands that wait, the review and the dashboard share.
package effect

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/desiredkey"
	"ferryman/model"
)

// Gap is a key of the desired state that is not in effect.
type Gap struct {
	Key string `json:"key"`
	// Node is the name of a node that lacks the setting, or empty for the whole cluster.
	Node   string `json:"node,omitempty"`
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
	// Stuck reports that the key is not expected to take effect without an operator.
	Stuck bool `json:"stuck,omitempty"`
	// InRollout reports that the status of the rollout accounts for the gap.
	InRollout bool `json:"inRollout,omitempty"`

	related []string // the other keys that cannot be in effect without Key
}

// Condition returns the gap as a sentence without its remedy.
func (g Gap) Condition() string {
	if g.Node == "" {
		return g.Key + " is not in effect: " + g.Cause
	}
	return g.Key + " is not in effect on " + g.Node + ": " + g.Cause
}

// String returns the gap as a sentence that ends with its remedy.
func (g Gap) String() string { return g.Condition() + "; " + g.Remedy }

// Concerns reports whether the gap keeps one of keys, or a key within one, from being in effect.
func (g Gap) Concerns(keys []string) bool {
	return model.KeysOverlap(keys, g.Key) || model.KeysOverlap(keys, g.related...)
}

// Delays reports whether the accepted desired state is unfinished because of the gap. Otherwise the
// gap is older, and the rollout of an unrelated change neither waits for it nor fails.
func (g Gap) Delays(s model.State) bool {
	changed := s.Accepted.Changed
	switch {
	case g.InRollout, g.Key == "database.roles", g.Key == "backups.bootstrap":
		return true
	case g.Key == "nodes" && !g.Stuck && len(s.Past) > 0:
		return true
	case changed == nil: // any key may be new, and the hosts of a new cluster join one by one
		return g.Key != "nodes" && g.Key != "database.failover.mode"
	}
	return g.Concerns(changed)
}

// comparisons has one for each effect but desiredkey.Policy. They run in the order of the effects.
var comparisons = map[desiredkey.Effect]func(*cluster){
	desiredkey.Stopped:    (*cluster).compareStopped,
	desiredkey.Goal:       (*cluster).compareGoals,
	desiredkey.Nodes:      (*cluster).compareNodes,
	desiredkey.Roles:      (*cluster).compareRoles,
	desiredkey.Failover:   (*cluster).compareFailover,
	desiredkey.Durability: (*cluster).compareDurability,
	desiredkey.TLS:        (*cluster).compareTLS,
	desiredkey.Pooler:     (*cluster).comparePoolers,
	desiredkey.Generation: (*cluster).compareGenerations,
	desiredkey.Sources:    (*cluster).compareSources,
	desiredkey.Standby:    (*cluster).compareStandby,
	desiredkey.Backups:    (*cluster).compareBackups,
	desiredkey.DNS:        (*cluster).compareDNS,
	desiredkey.Pass:       (*cluster).comparePass,
}

// Gaps returns the keys of the accepted desired state that are not in effect. A database that is
// down has no gaps of its own, because it starts with the current settings.
func Gaps(r model.Report) []Gap {
	if r.State.Accepted == nil {
		return nil
	}
	c := &cluster{Report: r, doc: r.State.Accepted.Document, active: map[model.NodeID]activity{}}
	for _, m := range slices.SortedFunc(maps.Values(r.State.Members), func(a, b model.Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	}) {
		if !m.Witness && m.Want != model.WantLeaving {
			c.databases = append(c.databases, m)
		}
	}
	c.noteActivity()
	for _, effect := range slices.Sorted(maps.Keys(comparisons)) {
		if effect == desiredkey.Stopped || !r.State.WantsStop() {
			comparisons[effect](c)
			continue
		}
		for _, k := range desiredkey.All() {
			if key, _, _ := strings.Cut(k.Path, ".*"); k.Effect == effect && model.KeysOverlap(r.State.Accepted.Changed, key) {
				c.add(key, "", stuck, "the cluster is stopped", "the change takes effect after `ferryman desired set --unset stopped`")
				break
			}
		}
	}
	return c.gaps
}

// A patience is how long a gap may last without any progress before it is stuck.
const (
	stuck time.Duration = 0
	// settling is ample for what needs no step, such as loading a certificate or repeating a DNS
	// update.
	settling = 40 * time.Second
	// working is for operations that have their own deadlines, or wait for an operator on purpose.
	working time.Duration = 1<<63 - 1
)

// maxFailures is how often in a row an operation may fail. One failure can be due to a restart.
const maxFailures = 3

const seeStatus = "see `ferryman status`"

// cluster collects the gaps of one report.
type cluster struct {
	model.Report
	doc model.Document
	// databases are the staying members other than witnesses, sorted by name.
	databases []model.Member
	active    map[model.NodeID]activity
	gaps      []Gap
}

// activity is what the steps on a node have done since the desired state was accepted.
type activity struct {
	progress time.Time
	// failures counts the last steps, if they are the same operation and have all failed.
	failures int
	op       model.Op
	reason   string
}

func (c *cluster) noteActivity() {
	for _, st := range c.State.Steps {
		a := c.active[st.Node]
		switch {
		case st.Op.InBackupLane():
		case st.Open():
			a.progress = c.Time
		case st.Since.Before(c.State.Accepted.At), st.Outcome.Status == model.StatusCancelled:
		case !st.Outcome.Done() && st.Op == a.op:
			a.failures, a.reason = a.failures+1, st.Outcome.Reason
		case !st.Outcome.Done():
			a.failures, a.op = 1, st.Op
		case st.Op == model.OpSync: // it is repeated without end if the setting is overridden
			a.failures = 0
		default:
			a.failures, a.progress = 0, latest(a.progress, st.Outcome.Ended)
		}
		c.active[st.Node] = a
	}
}

// isIdle reports whether no node has made progress for a while, counting at most from since.
func (c *cluster) isIdle(since time.Time) bool {
	for id, a := range c.active {
		if node := c.View.Nodes[id]; node.Reachable && hasWork(node) {
			return false
		} else if a.failures < maxFailures {
			since = latest(since, a.progress)
		}
	}
	return c.Time.Sub(since) >= settling
}

// add records a gap on a node, or of the whole cluster if id is empty. The remedy may be empty.
func (c *cluster) add(key string, id model.NodeID, patience time.Duration, cause, remedy string, related ...string) *Gap {
	cause = model.Brief(cause)
	s, node := c.State, c.View.Nodes[id]
	if a := c.active[id]; a.failures >= maxFailures && patience != working {
		patience, cause = stuck, fmt.Sprintf("%s: operation %s keeps failing: %s", cause, a.op, model.Brief(a.reason))
		remedy = "fix the cause; Ferryman keeps trying"
	}
	since := latest(s.Accepted.At, c.View.Since, s.Primary.Since, s.Members[id].Joined, node.HealthySince, c.active[id].progress)
	if s.Rollout != nil {
		since = latest(since, s.Rollout.Ended)
	}
	isUnderWay := s.Rollout.Open() || s.Stale() && s.Rollout != nil || node.Reachable && hasWork(node)
	switch {
	case s.Unmanaged != nil && patience != stuck:
		remedy = "Ferryman is paused; run `ferryman resume`"
	case s.Frozen != nil && patience != stuck:
		remedy = "the cluster is frozen; run `ferryman unfreeze`"
	}
	c.gaps = append(c.gaps, Gap{Key: key, Node: s.Members[id].Name, Cause: cause, Remedy: cmp.Or(remedy, seeStatus), related: related,
		Stuck: patience == stuck || patience != working && !isUnderWay && c.Time.Sub(since) >= patience})
	return &c.gaps[len(c.gaps)-1]
}

// wait returns the reason of the planner's first wait that has one of the codes, or "".
func (c *cluster) wait(codes ...string) string {
	for _, w := range c.Decision.Waits {
		if slices.Contains(codes, w.Code) {
			return w.Reason
		}
	}
	return ""
}

// isChanged reports whether the accepted generation has changed one of the keys, or may have.
func (c *cluster) isChanged(keys ...string) bool {
	return c.State.Accepted.Changed == nil || model.KeysOverlap(c.State.Accepted.Changed, keys...)
}

func (c *cluster) primary() model.ServiceStatus {
	svc, _ := c.View.Nodes[c.State.Primary.Node].Status.Service(c.State.Primary.Slot)
	return svc
}

// serving returns the last reports of a member's running services. Those of an unreachable agent
// count only while the primary has that database as its replica, or if it is the primary.
func (c *cluster) serving(m model.Member) (all []model.ServiceStatus) {
	node := c.View.Nodes[m.ID]
	if c.State.Major.IsReserve(m.ID) || c.State.Major.Holds(m.ID) {
		return nil
	}
	for _, svc := range node.Status.Services {
		alive := node.Reachable || m.ID == c.State.Primary.Node || slices.Contains(c.primary().LastKnown().Replicas, svc.Address)
		if alive && svc.Up() && svc.LastKnown().Running && !svc.Spare {
			all = append(all, svc)
		}
	}
	return all
}

// addExplained is like add, but prefers the cause that the node itself reports for the key.
func (c *cluster) addExplained(key string, id model.NodeID, patience time.Duration, cause string, related ...string) {
	node, remedy := c.View.Nodes[id], ""
	reports := []map[string]string{node.Status.Causes}
	for _, svc := range node.Status.Services {
		reports = append(reports, svc.LastKnown().Causes)
	}
	var reported string
	for _, causes := range reports {
		for _, concerned := range slices.Sorted(maps.Keys(causes)) {
			if model.KeysOverlap([]string{key, "generation"}, concerned) { // no key is passed on without its generation
				reported = cmp.Or(reported, causes[concerned])
			}
		}
	}
	if !node.Reachable {
		reported, remedy = "its agent is unreachable", "start or reconnect the agent"
	}
	c.add(key, id, patience, cmp.Or(reported, cause), remedy, related...)
}

func hasWork(node model.NodeView) bool {
	return slices.ContainsFunc(node.Status.Services, func(svc model.ServiceStatus) bool { return svc.LastKnown().Work != nil })
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
