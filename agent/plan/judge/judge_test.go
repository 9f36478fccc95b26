package judge_test

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan/judge"
	"ferryman/agent/state"
	"ferryman/model"
)

type (
	request  = model.Request
	instance = model.Instance
)

var now = time.Date(2030, 5, 4, 3, 2, 1, 0, time.UTC)

// cluster is a report under construction.
type cluster struct{ model.Report }

// healthy returns a cluster whose primary is n1, in epoch 2, with manual failover.
func healthy(nodes int) *cluster {
	long := now.Add(-time.Hour)
	c := &cluster{model.Report{Time: now,
		State: model.State{
			Format: state.Format, Cluster: "orders-1", Initialised: true, Members: map[model.NodeID]model.Member{},
			Primary:  model.Primary{Node: "n1", Slot: "db", Epoch: 2, History: "h", Since: long},
			Accepted: &model.Accepted{Document: model.Document{Generation: 1, Nodes: nodes}.WithDefaults()},
		},
		View: model.View{Self: "n2", Since: long, Raft: map[model.NodeID]model.Suffrage{},
			Nodes: map[model.NodeID]model.NodeView{}, Limits: model.Limits{MaxVoters: 5, DeadAfter: model.DefaultDeadAfter}},
	}}
	c.State.Accepted.Document.Database.Failover.Mode = model.FailoverManual
	var replicas []string
	for i := nodes; i > 0; i-- {
		id := model.NodeID("n" + strconv.Itoa(i))
		db := model.Service{Slot: "db", Address: string(id) + ":5432"}
		in := instance{Running: true, Healthy: true, Initialised: true, Epoch: 2, History: "h", Position: 70}
		if i == 1 {
			in.Role, in.Writable, in.Replicas = model.RolePrimary, true, replicas
		} else {
			in.Role, in.Streaming, in.Following = model.RoleReplica, true, "n1:5432"
		}
		replicas = append(replicas, db.Address)
		c.State.Members[id] = model.Member{ID: id, Name: string(id), Want: model.WantActive, Services: []model.Service{db}}
		c.View.Raft[id] = model.Voter
		c.View.Nodes[id] = model.NodeView{Known: true, Reachable: true, CaughtUp: true, Contact: now, HealthySince: long,
			Advanced: long, Status: model.NodeStatus{Services: []model.ServiceStatus{{
				Service: db, Instance: in, Unit: model.UnitState{Active: true},
				Traits: model.Traits{Primaries: 1, Ops: []model.Op{model.OpPreflight, model.OpClone}},
			}}}}
	}
	return c
}

func (c *cluster) with(change func(*model.State)) *cluster { change(&c.State); return c }

func (c *cluster) node(id model.NodeID, change func(*model.NodeView)) *cluster {
	v := c.View.Nodes[id]
	change(&v)
	c.View.Nodes[id] = v
	return c
}

func (c *cluster) instance(id model.NodeID, change func(*instance)) *cluster {
	change(&c.View.Nodes[id].Status.Services[0].Instance)
	return c
}

func (c *cluster) member(id model.NodeID, change func(*model.Member)) *cluster {
	m := c.State.Members[id]
	change(&m)
	c.State.Members[id] = m
	return c
}

func (c *cluster) silent(id model.NodeID, d time.Duration) *cluster {
	return c.node(id, func(v *model.NodeView) { v.Reachable, v.Contact = false, now.Add(-d) })
}

func (c *cluster) required() *cluster {
	c.State.Accepted.Document.Database.Durability = model.DurabilityRequired
	return c
}

// confirmed records that a replica has confirmed each write.
func (c *cluster) confirmed() *cluster { c.State.Primary.SyncReplicas = 1; return c }

func (c *cluster) leased(quiet time.Duration) *cluster {
	ttl := model.Duration(30 * time.Second)
	c.State.Accepted.Document.Database.Failover.Mode = model.FailoverAutomatic
	c.State.Primary.Lease = &model.Lease{Length: ttl, Longest: ttl, Enforced: true}
	c.View.Lease = model.LeaseView{Epoch: 2, Quiet: model.Duration(quiet), Length: ttl}
	return c
}

func (c *cluster) paused() *cluster {
	c.State.Unmanaged = &model.Hold{}
	for id := range c.View.Nodes {
		c.node(id, func(v *model.NodeView) { v.Status.Paused = true })
	}
	return c
}

func (c *cluster) frozen(h model.Hold) *cluster { c.State.Frozen = &h; return c }

func (c *cluster) step(op model.Op, node model.NodeID, outcome *model.Outcome) *cluster {
	c.State.Steps = []model.Step{{ID: 7, Op: op, Node: node, Service: "db", Outcome: outcome, Since: now}}
	c.State.LastStep = 7
	return c
}

func (c *cluster) reinit(id model.NodeID) *cluster {
	c.State.NodeRequests = map[model.NodeID]model.NodeRequest{id: {Kind: model.RequestReinit, FirstStep: 7}}
	return c
}

// upgraded gives the cluster a major upgrade whose reserve is n3.
func (c *cluster) upgraded(phase model.MajorPhase) *cluster {
	c.State.Major = &model.MajorUpgrade{Phase: phase, Reserve: "n3", Nodes: map[model.NodeID]model.MajorStage{}}
	if phase != model.MajorRehearsed {
		c.State.Major.Fenced, c.State.Major.Committed = now, now
	}
	if phase == model.MajorUndone {
		c.State.Major.Nodes = map[model.NodeID]model.MajorStage{"n3": model.StageObsolete}
		c.State.Major.Undo = &model.MajorUndo{}
	}
	return c
}

// A row's want begins with "admitted", "refused", "undecided" (refused, with patience) or
// "needs consent". After a colon follows a part of the refusal, or of the list of costs.
type row struct {
	name    string
	cluster *cluster
	request request
	want    string
}

func rows() map[model.RequestKind][]row {
	const long = time.Minute
	to := func(node string) request { return request{Node: node} }
	dead, handBack, none := request{Dead: true}, request{HandBack: true}, model.ConsentTo()
	done := &model.Outcome{Status: model.StatusDone}
	unlogged := func(in *instance) { in.Unreplicated = []string{"table cache"} }
	unmounted := func(v *model.NodeView) { v.Status.Problems = []string{"the repository is not mounted"} }
	cutOff := func(v *model.NodeView) {
		v.Status.Services[0].Peers = &model.PeerCheck{Failed: map[string]string{"n2:5432": "timeout"}}
	}
	readOnly := func(in *instance) { in.Writable = false }
	busy := func(in *instance) { in.Unobservable = "BUSY" }
	receives := func(v *model.NodeView) { v.Advanced = now.Add(-time.Second) }
	young := func(s *model.State) { s.Primary.Since = now.Add(-time.Second) }
	leaving := func(m *model.Member) { m.Want = model.WantLeaving }
	interlock, oldInterlock := model.Hold{HandBack: true}, model.Hold{Reason: model.HandBackReason}
	lossy := request{Dead: true, Consent: model.ConsentTo(model.CostLostWrites)}
	hasKey := func(m *model.Member) { m.Keys = []string{"key of " + m.Name} }
	revocable := func() *cluster {
		return healthy(3).required().confirmed().member("n1", hasKey).member("n2", hasKey).member("n3", hasKey)
	}
	kept := func() *cluster {
		c := healthy(3).member("n1", hasKey).member("n2", hasKey).member("n3", hasKey).silent("n3", long)
		c.State.RetiredHosts = []model.RetiredHost{{Node: "n3", Name: "n3", Kept: "it was the primary"}}
		return c
	}
	// plain is the row of a kind of request that only state.Apply checks.
	plain := func(r request, want string) []row { return []row{{"in a healthy cluster", healthy(3), r, want}} }
	return map[model.RequestKind][]row{
		model.RequestFailover: {
			{"of a healthy primary", healthy(3), request{Consent: none}, "refused: ferryman switchover"},
			{"to reset the limit, as released", healthy(3).leased(0), request{}, "admitted"},
			{"of a healthy primary, to a node", healthy(3).leased(0), to("n2"), "refused: ferryman switchover"},
			{"of a healthy primary that is declared dead", healthy(3), dead, "undecided: ferryman switchover"},
			{"after one failed poll", healthy(3).silent("n1", 3*time.Second), dead, "undecided: may still be running"},
			{"under a new leader", healthy(3).node("n1", func(v *model.NodeView) { *v = model.NodeView{} }).
				member("n1", func(m *model.Member) { m.Joined = now }), dead, "undecided: may still be running"},
			{"of a primary that renews its lease", healthy(3).leased(time.Second).silent("n1", long), dead, "undecided: may still be running"},
			{"of one that still replicates", healthy(3).silent("n1", long).node("n3", receives), dead, "undecided: sends new data to n3"},
			{"while a replica has another source", healthy(3).silent("n1", long).node("n3", receives).
				instance("n3", func(in *instance) { in.Following = "n2:5432" }), lossy, "admitted: split-brain"},
			{"of one that is known to be fenced", healthy(3).silent("n1", time.Second).with(func(s *model.State) {
				s.Failover = &model.Failover{From: "n1", Proof: "expired"}
			}), lossy, "admitted: lost-writes"},
			{"of a silent primary", healthy(3).silent("n1", long), lossy, "admitted: split-brain"},
			{"of a silent primary, without consent", healthy(3).silent("n1", long), dead,
				"needs consent: without a synchronous replica); to go on anyway, pass --accept lost-writes"},
			{"of the same, to a named node", healthy(3).leased(long).silent("n1", long), to("n2"), "needs consent: --accept lost-writes"},
			{"of the same, when the replicas prove that nothing is lost", healthy(3).required().confirmed().silent("n1", long), dead,
				"admitted: split-brain"},
			{"of the same, when one of them is silent too", healthy(3).required().confirmed().silent("n1", long).silent("n3", long), dead,
				"needs consent: --accept lost-writes"},
			{"of a silent primary, in manual mode", healthy(3).silent("n1", long), request{}, "refused: --primary-is-dead"},
			{"of a silent primary, in automatic mode", healthy(3).leased(long).silent("n1", long), request{}, "admitted"},
			{"of one that accepts no writes", healthy(3).instance("n1", readOnly), dead, "admitted: split-brain"},
			{"of one that is being promoted", healthy(3).instance("n1", readOnly).with(young), dead, "refused: only just become"},
			{"of the same, in its epoch", healthy(3).instance("n1", readOnly).with(young), request{Dead: true, Epoch: 2}, "admitted: split-brain"},
			{"to lift a suspension in advance", healthy(3).leased(0).with(func(s *model.State) {
				s.Failovers = []time.Time{now, now, now}
			}), request{Consent: none}, "admitted"},
			{"of one in an endless script", healthy(3).leased(0).instance("n1", busy), request{Consent: none}, "refused: add --primary-is-dead"},
			{"of the same, with consent", healthy(3).instance("n1", busy), lossy, "admitted: lost-writes"},
			{"forced", healthy(3), request{AcceptLoss: true}, "admitted: lost-writes: a forced failover kills"},
			{"forced on a silent primary", healthy(3).silent("n1", long), request{AcceptLoss: true}, "refused: --primary-is-dead instead"},
			{"to nobody", healthy(3), to("n9"), "refused: ferryman nodes"},
			{"during a pause", healthy(3).paused(), dead, "refused: paused"},
			{"before there is a primary", healthy(3).with(func(s *model.State) { s.Primary = model.Primary{} }), dead, "refused: no primary yet"},
		},
		model.RequestSwitchover: {
			{"to a healthy replica", healthy(3), to("n2"), "admitted"},
			{"to the primary", healthy(3), to("n1"), "refused: already the primary"},
			{"to nobody", healthy(3), to("n9"), "refused: there is no node"},
			{"in a freeze", healthy(3).frozen(model.Hold{}), to("n2"), "refused: frozen"},
			{"to an unreachable node", healthy(3).silent("n3", long), request{Node: "n3", Consent: none}, "refused: unreachable"},
			{"to a node whose report is late", healthy(3).silent("n3", time.Second), to("n3"), "undecided: unreachable"},
			{"to a detached replica", healthy(3).instance("n2", func(in *instance) { in.Streaming = false }), to("n2"), "undecided: is not replicating"},
			{"to an unhealthy replica", healthy(3).instance("n2", func(in *instance) { in.Healthy = false }), to("n2"), "undecided: n2 cannot become"},
			{"to the reserve", healthy(3).upgraded(model.MajorReversible), request{Node: "n3", Consent: none}, "refused: reserve"},
			{"with an invalid configuration", healthy(3).instance("n3", func(in *instance) {
				in.Blockers, in.Warnings = []string{"syntax error"}, []string{"syntax error"}
			}), to("n2"), "refused: syntax error"},
			{"to a host with a problem", healthy(3).node("n2", unmounted), to("n2"), "needs consent: --accept different-primary"},
			{"with the same problem on the primary's host", healthy(3).node("n1", unmounted).node("n2", unmounted), to("n2"), "admitted"},
			{"with unlogged tables", healthy(3).instance("n1", unlogged), to("n2"), "needs consent: --accept unreplicated-data"},
			{"with the same, and consent", healthy(3).instance("n1", unlogged), request{Node: "n2", Consent: model.ConsentTo(model.CostUnreplicatedData)},
				"admitted: unreplicated-data: n1: a switchover will lose table cache"},
			{"with unlogged tables that the sender has not seen", healthy(3).instance("n1", unlogged),
				request{Node: "n2", Consent: model.ConsentTo(model.CostDifferentPrimary)}, "needs consent: --accept unreplicated-data"},
			{"to a node that differs", healthy(3).instance("n2", func(in *instance) { in.Differs = []string{"sorts"} }), to("n2"),
				"needs consent: n2: sorts; to go on anyway, pass --accept different-primary"},
			{"while a third node differs", healthy(3).instance("n3", func(in *instance) { in.Differs = []string{"sorts"} }), to("n2"), "admitted"},
			{"to a node that others cannot reach", healthy(3).node("n3", cutOff), to("n2"), "needs consent: --accept unreachable-primary"},
			{"to the same, with consent", healthy(3).node("n3", cutOff),
				request{Node: "n2", Consent: model.ConsentTo(model.CostUnreachablePrimary)}, "admitted: n3 cannot connect"},
			{"during a clone", healthy(3).step(model.OpClone, "n3", nil), to("n2"), "admitted: interrupted-clone: n3 is being cloned"},
			{"during a rewind", healthy(3).step(model.OpRewind, "n3", nil), to("n2"), "admitted: n3 is being rewound"},
			{"after a clone", healthy(3).step(model.OpClone, "n3", done), to("n2"), "admitted"},
			{"before the clone of a reinit", healthy(3).reinit("n3").step(model.OpDrain, "n3", nil), to("n2"), "admitted: n3 is being cloned"},
			{"after the clone of a reinit", healthy(3).reinit("n3").step(model.OpClone, "n3", done), to("n2"), "admitted"},
			{"during the clone of a needed replica", healthy(3).required().step(model.OpClone, "n3", nil), to("n2"),
				"admitted: commits on n2 will wait until n1"},
		},
		model.RequestScheduleSwitchover: {
			{"to a node that is down now", healthy(3).silent("n3", long), request{Node: "n3", At: now.Add(long)}, "admitted"},
			{"with unlogged tables", healthy(3).instance("n1", unlogged), request{At: now.Add(long)}, "needs consent: --accept unreplicated-data"},
		},
		model.RequestRestart: {
			{"in a healthy cluster", healthy(3), request{}, "admitted"},
			{"during a pause", healthy(3).paused(), request{}, "refused: paused"},
		},
		model.RequestRestartNode: {
			{"of a replica", healthy(3), to("n3"), "admitted"},
			{"of an unreachable node", healthy(3).silent("n3", long), to("n3"), "refused: unreachable"},
			{"of a server with unsaved users", healthy(3).instance("n3", func(in *instance) { in.Volatile = []string{"user app"} }), to("n3"),
				"needs consent: --accept unsaved-settings"},
			{"of the only node", healthy(1), to("n1"), "refused: without naming a node"},
			{"of a primary that warns of an empty unlogged table", healthy(3).instance("n1", func(in *instance) { in.Differs = []string{"cache"} }),
				to("n1"), "admitted"},
			{"of a primary with unlogged rows", healthy(3).instance("n1", unlogged), to("n1"), "refused: --accept unreplicated-data"},
		},
		model.RequestReinit: {
			{"of a replica", healthy(3), to("n3"), "admitted"},
			{"while the primary is down", healthy(3).silent("n1", long), to("n3"), "refused: may be needed for a failover"},
		},
		model.RequestLeave: {
			{"of one of four nodes", healthy(4).required(), to("n4"), "admitted"},
			{"of one of three nodes", healthy(3).required(), to("n3"), "admitted: weak-quorum: without n3 the cluster has a single Raft voter"},
			{"of the same, with automatic failover", healthy(3).leased(0), to("n3"), "admitted: automatic failover will be impossible"},
			{"of the same, without consent", healthy(3), request{Node: "n3", Consent: none}, "needs consent: --accept weak-quorum"},
			{"of an unreachable node", healthy(3).silent("n3", long), to("n3"), "admitted: a single Raft voter"},
			{"while another of three is unreachable", healthy(3).silent("n2", long), to("n3"), "admitted: removing n3 would break the quorum"},
			{"while another of five is unreachable", healthy(5).silent("n2", long), to("n3"), "admitted"},
			{"while another is leaving", healthy(4).member("n3", leaving), to("n4"), "admitted: a single Raft voter"},
			{"of a node that is leaving", healthy(3).member("n3", leaving), to("n3"), "admitted"},
			{"of a primary with unlogged rows", healthy(4).instance("n1", unlogged), to("n1"), "refused: switchover --accept unreplicated-data"},
			{"of the reserve", healthy(4).upgraded(model.MajorReversible), to("n3"), "needs consent: --accept lost-reserve"},
			{"of the last asynchronous replica", healthy(2), to("n2"), "admitted"},
			{"of the last synchronous replica", healthy(2).required(), to("n2"), "needs consent: --accept blocked-commits"},
			{"of its primary", healthy(2).required(), to("n1"), "needs consent: --accept blocked-commits"},
			{"of the same, with consent", healthy(2).required(), request{Node: "n2", Consent: model.ConsentTo(model.CostBlockedCommits)},
				"admitted: blocked-commits"},
			{"of the same, when commits block already", healthy(2).required().instance("n1", func(in *instance) { in.Replicas = nil }),
				to("n2"), "admitted"},
			{"of the same, when its host is terminated", healthy(2).required().member("n2", func(m *model.Member) { m.LeaveOnTerminate = true }),
				request{Node: "n2", By: "n2"}, "admitted: blocked-commits"},
			{"of the same, when it is revoked", healthy(2).required().member("n2", func(m *model.Member) { m.Keys = []string{"k2"} }).
				member("n1", func(m *model.Member) { m.Keys = []string{"k1"} }), request{Node: "n2", Revoke: true}, "admitted: blocked-commits"},
			{"by revocation, while another replica has caught up", revocable(), request{Node: "n3", Revoke: true}, "admitted: weak-quorum"},
			{"by revocation, while the primary is silent", revocable().silent("n1", long), request{Node: "n3", Revoke: true},
				"needs consent: --accept lost-writes"},
			{"by revocation of the only replica, while the primary is silent", healthy(2).required().confirmed().
				member("n1", hasKey).member("n2", hasKey).silent("n1", long), request{Node: "n2", Revoke: true}, "needs consent: --accept lost-writes"},
			{"by revocation of a kept host", kept(), request{Node: "n3", Revoke: true}, "needs consent: --accept lost-writes"},
			{"of a kept host, which stays kept", kept(), to("n3"), "admitted: weak-quorum"},
			{"of a dead node, while a leaving replica is kept for commits", healthy(3).required().silent("n2", long).
				member("n3", func(m *model.Member) { m.Want, m.KeptForCommits = model.WantLeaving, true }), to("n2"), "admitted"},
			{"of nobody", healthy(3), to("n9"), "refused: there is no node"},
		},
		model.RequestUnmanage: {
			{"while the primary is down", healthy(3).instance("n1", readOnly), request{Consent: none}, "admitted"},
			{"for a hand-back", healthy(3).upgraded(model.MajorComplete), handBack, "admitted"},
			{"for a hand-back while the primary is down", healthy(3).instance("n1", readOnly), request{HandBack: true, Consent: none},
				"needs consent: repair the cluster first; to go on anyway, pass --force"},
			{"for a hand-back before a major upgrade", healthy(3).upgraded(model.MajorRehearsed), handBack, "refused: rollout abort"},
			{"for a hand-back with a reserve", healthy(3).upgraded(model.MajorReversible), request{Reason: model.HandBackReason},
				"refused: release-reserve"},
			{"for a hand-back after an undo", healthy(3).upgraded(model.MajorUndone), handBack, "refused: on all nodes"},
		},
		model.RequestFreeze: {
			{"in a freeze", healthy(3).frozen(model.Hold{}), request{}, "admitted"},
			{"for a hand-back", healthy(3).paused(), handBack, "admitted"},
			{"for a hand-back without a pause", healthy(3), handBack, "refused: has been ended"},
			{"for a hand-back, for a time", healthy(3).paused(), request{HandBack: true, For: 1}, "refused: must not expire"},
			{"for a hand-back that a node may not know of", healthy(3).paused().silent("n3", long), request{HandBack: true, Consent: none},
				"needs consent: n3 is unreachable"},
			{"in a hand-back", healthy(3).paused().frozen(interlock), request{}, "refused: interlock"},
			{"in a hand-back of format 5", healthy(3).paused().frozen(oldInterlock), request{}, "refused: interlock"},
		},
		model.RequestUnfreeze: {
			{"in a freeze", healthy(3).frozen(model.Hold{}), request{Consent: none}, "admitted"},
			{"in a hand-back", healthy(3).paused().frozen(interlock), request{}, "admitted: split-brain"},
		},
		model.RequestManage: {
			{"in a freeze", healthy(3).paused().frozen(model.Hold{}), request{}, "admitted"},
			{"in a hand-back", healthy(3).paused().frozen(interlock), request{Resume: model.Resumption{Force: true}}, "refused: hand-back"},
			{"in a hand-back of format 5", healthy(3).paused().frozen(oldInterlock), request{}, "refused: hand-back"},
		},
		model.RequestAdopt: {
			{"of a database", healthy(3).with(func(s *model.State) { s.Primary = model.Primary{} }), to("n1"), "admitted"},
			{"of an empty node", healthy(3).with(func(s *model.State) { s.Primary = model.Primary{} }).
				instance("n1", func(in *instance) { in.Initialised = false }), to("n1"), "refused: finds no database"},
			{"of a unit that the agent may not control", healthy(3).with(func(s *model.State) { s.Primary = model.Primary{} }).
				node("n1", func(n *model.NodeView) {
					n.Status.Host = &model.HostStatus{Problems: []string{"systemd does not let it"}}
				}),
				to("n1"), "refused: does not let"},
		},
		model.RequestRestore: {
			{"without backups", healthy(3), request{}, "refused: backups"},
			{"that no node can run", healthy(3).with(func(s *model.State) {
				s.Accepted.Document.Backups, s.Backups = &model.BackupPolicy{}, &model.BackupState{}
			}), request{}, "refused: no suitable node"},
		},

		model.RequestPause:            plain(request{}, "admitted"),
		model.RequestResume:           plain(request{}, "refused: not paused"),
		model.RequestContinue:         plain(request{}, "refused: rollout"),
		model.RequestAbort:            plain(request{}, "refused: no rollout"),
		model.RequestUndo:             plain(request{}, "refused: no previous version"),
		model.RequestLift:             plain(request{Release: "redis/7"}, "refused: quarantine"),
		model.RequestUndoMajor:        plain(request{}, "refused: major upgrade"),
		model.RequestReleaseReserve:   plain(request{}, "refused: reserve"),
		model.RequestCancelReinit:     plain(to("n2"), "refused: reinit"),
		model.RequestCancelRestart:    plain(to("n2"), "refused: restart"),
		model.RequestCancelSwitchover: plain(request{}, "refused: no switchover"),
		model.RequestMaintain:         plain(request{Node: "n2", For: model.Duration(long)}, "admitted"),
		model.RequestNote:             plain(to("n2"), "admitted"),
		model.RequestToken:            plain(request{TokenID: "t", Token: &model.Token{}}, "admitted"),
		model.RequestUseToken:         plain(request{TokenID: "t"}, "refused: join token"),
		model.RequestDropToken:        plain(request{TokenID: "t"}, "refused: join token"),
		model.RequestAdmit:            plain(request{Node: "n4", Key: "k", For: model.Duration(long)}, "admitted"),
		model.RequestClusterKey:       plain(request{Remote: model.RemoteRequest{ClusterKey: "k"}}, "admitted"),
		model.RequestRotateClusterKey: plain(request{Remote: model.RemoteRequest{ClusterKey: "k"}}, "refused: no key for commands"),
		model.RequestRotateSecret:     plain(request{}, "refused: no secret"),
		model.RequestHoldsSecret:      plain(request{}, "refused: no secret"),
		model.RequestRemoteCall:       plain(request{}, "refused: NAME:KEY"),
		model.RequestAddOperator:      plain(request{}, "refused: NAME:KEY"),
		model.RequestRevokeOperator:   plain(request{}, "refused: NAME:KEY"),
		model.RequestKeys:             plain(request{}, "admitted"),
		model.RequestAddCA:            plain(to("n2"), "refused: CA"),
		model.RequestCertified:        plain(to("n2"), "refused: CA"),
		model.RequestRotateCA:         plain(request{}, "admitted"),
		model.RequestConfirmCA:        plain(request{}, "refused: CA"),
		model.RequestBackup:           plain(request{}, "refused: backups"),
		model.RequestFullBackup:       plain(request{}, "refused: backups"),
		model.RequestVerifyBackup:     plain(request{}, "refused: backups"),
		model.RequestListBackups:      plain(request{}, "refused: backups"),
		model.RequestReclaimBackups:   plain(request{}, "refused: backups"),
		model.RequestCancelRestore:    plain(request{}, "refused: restore"),
		model.RequestTurn:             plain(request{Node: "n2", BootID: "b", Turn: model.TurnRequest{Token: "t"}}, "admitted"),
		model.RequestAdvanceTurn:      plain(to("n2"), "refused: turn"),
		model.RequestEndTurn:          plain(to("n2"), "refused: turn"),
		model.RequestCancelTurn:       plain(to("n2"), "refused: turn"),
		model.RequestContinueHosts:    plain(request{}, "refused: halt"),
		model.RequestAbortHosts:       plain(request{}, "refused: pass"),
		model.RequestReleaseHost: append(plain(to("n4"), "refused: is being kept"),
			row{"of a kept host", kept(), to("n3"), "needs consent: --accept lost-writes"}),
	}
}

// describe returns the first word of a row's want, and the text that must contain the rest.
func describe(v judge.Verdict) (outcome, text string) {
	switch err := v.Err(); {
	case err != nil && !errors.Is(err, model.ErrRefused):
		return "failed", err.Error()
	case v.Refusal != nil && v.Patience > 0:
		return "undecided", err.Error()
	case v.Refusal != nil:
		return "refused", err.Error()
	case err != nil:
		return "needs consent", err.Error()
	}
	for _, cost := range v.Costs {
		text += string(cost.Kind) + ": " + cost.Message + "\n"
	}
	return "admitted", text
}

func TestRequest(t *testing.T) {
	t.Parallel()
	for kind, all := range rows() {
		for _, tt := range all {
			c, r := tt.cluster, tt.request
			r.Kind = kind
			outcome, text := describe(judge.Request(c.State, c.View, now, r))
			want, part, _ := strings.Cut(tt.want, ": ")
			if outcome != want || !strings.Contains(text, part) || part == "" && text != "" {
				t.Errorf("%s %s: got %s: %s; want %s", kind, tt.name, outcome, text, tt.want)
			}
			r.Epoch = 1
			if outcome, text := describe(judge.Request(c.State, c.View, now, r)); outcome != "refused" {
				t.Errorf("%s %s, from an earlier epoch: got %s: %s", kind, tt.name, outcome, text)
			}
		}
	}
}

// Whoever adds a kind of request must decide whether it needs the view, and what it can cost.
func TestEveryKindOfRequestHasARow(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../../../model/*.go")
	if err != nil {
		t.Fatal(err)
	}
	table, found := rows(), 0
	for _, name := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(parsed) {
			spec, ok := n.(*ast.ValueSpec)
			if !ok || spec.Type == nil || len(spec.Values) != 1 {
				continue
			}
			switch value, _ := strconv.Unquote(types.ExprString(spec.Values[0])); types.ExprString(spec.Type) {
			case "RequestKind":
				if found++; len(table[model.RequestKind(value)]) == 0 {
					t.Errorf("model.%s has no row in this file; add one, and a check if it needs any", spec.Names[0])
				}
			case "CostKind":
				if !slices.Contains(model.CostKinds(), model.CostKind(value)) {
					t.Errorf("model.%s is missing from model.CostKinds, so nobody could accept it", spec.Names[0])
				}
			}
		}
	}
	if found != len(table) {
		t.Errorf("package model has %d kinds of request, and the table %d", found, len(table))
	}
}

func TestBestCandidate(t *testing.T) {
	t.Parallel()
	detached := func(in *instance) { in.Streaming = false }
	for name, tt := range map[string]struct {
		cluster *cluster
		skipped []string
		want    string // the node, or a part of the refusal
	}{
		"the only healthy replica": {healthy(4).instance("n2", detached).silent("n3", time.Minute), nil, "n4"},
		"another one":              {healthy(3), []string{"n3"}, "n2"},
		"one that does not differ": {healthy(3).instance("n1", func(in *instance) { in.Unreplicated = []string{"rows"} }).
			instance("n2", func(in *instance) { in.Differs = []string{"sorts"} }), nil, "n3"},
		"not the reserve":   {healthy(3).upgraded(model.MajorReversible), []string{"n2"}, "no replica can replace n1"},
		"without a primary": {healthy(3).with(func(s *model.State) { s.Primary = model.Primary{} }), nil, "no primary yet"},
	} {
		got, err := judge.BestCandidate(tt.cluster.Report, tt.skipped...)
		if got != tt.want && (!errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, tt.want)
		}
	}
}
