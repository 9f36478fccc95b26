package model

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A major upgrade converts the data to a version that cannot read the old format. One replica, the
// reserve, stays on the old version and receives the new writes, so that the upgrade can be undone.
// All of it requires FormatOperations. docs/decisions/0025-major-upgrades.md has the design.

// The operations of a major upgrade. Those for which Op.RunsBesideService is true leave
// Step.Service empty, so that they never block a failover or repair of the service.
const (
	OpMajorRehearse Op = "major-rehearse" // try the upgrade on the schema; changes nothing
	OpMajorPrepare  Op = "major-prepare"  // repeat the checks and do all that needs no downtime
	OpMajorFence    Op = "major-fence"    // shut the primary down; the result holds the final position
	OpMajorHalt     Op = "major-halt"     // stop a replica exactly at Args.Position
	OpMajorConvert  Op = "major-convert"  // convert the primary's data; the result holds the new history
	OpMajorRelink   Op = "major-relink"   // convert a halted replica with the files of Args.From
	OpMajorRevert   Op = "major-revert"   // let the unconverted data be started again
	OpMajorActivate Op = "major-activate" // put the converted data in place and select Args.Version
	OpMajorReset    Op = "major-reset"    // preserve the data of another version and select Args.Version
	OpMajorAnalyze  Op = "major-analyze"  // gather the statistics that the conversion has lost
	OpMajorClean    Op = "major-clean"    // remove what is left of the conversion

	OpReserveFollow  Op = "reserve-follow"  // make a halted replica subscribe to the new version
	OpReserveCheck   Op = "reserve-check"   // wait for the reserve to catch up, and find what it lacks
	OpReserveExport  Op = "reserve-export"  // save what the reserve needs of the fenced primary
	OpReserveImport  Op = "reserve-import"  // fetch that from Args.From, and find what the reserve lacks
	OpReservePromote Op = "reserve-promote" // make the reserve's data those of an ordinary primary
	OpReserveDrop    Op = "reserve-drop"    // remove what the primary has kept for the reserve
)

// RunsBesideService reports whether an operation of a major upgrade leaves its server running.
func (o Op) RunsBesideService() bool {
	return slices.Contains([]Op{
		OpMajorRehearse, OpMajorPrepare, OpMajorAnalyze, OpMajorClean, OpReserveCheck, OpReserveDrop,
	}, o)
}

// RuleMajor is the planner's rule for major upgrades.
const RuleMajor Rule = "major"

// The transitions of a major upgrade.
const (
	// TransitionBeginMajor begins the rehearsal for the open database rollout.
	TransitionBeginMajor TransitionKind = "begin-major"
	// TransitionMajor enters Phase. Node is the reserve for MajorRehearsed and MajorPreparing, and
	// Reason says why the upgrade or its undo is given up.
	TransitionMajor TransitionKind = "major"
	// TransitionWayBack records in Reason which changes the reserve lacks; empty means none.
	TransitionWayBack TransitionKind = "way-back"
)

// The requests behind `ferryman rollout undo` after a major upgrade, and `ferryman rollout
// release-reserve`.
const (
	RequestUndoMajor      RequestKind = "undo-major"
	RequestReleaseReserve RequestKind = "release-reserve"
)

// MajorPolicy controls major upgrades.
type MajorPolicy struct {
	// Approve is the major version to which the cluster may be upgraded without `ferryman rollout
	// continue`.
	Approve int `json:"approve,omitempty"`
	// NoReserve converts all replicas. Returning to the old version then requires a backup.
	NoReserve bool `json:"noReserve,omitempty"`
	// MaxDowntime is how long writes may be blocked before the old version is started again. Zero
	// allows three times the rehearsal's estimate, and at least a minute.
	MaxDowntime Duration `json:"maxDowntime,omitempty"`
}

// MajorPhase is the phase of a major upgrade.
type MajorPhase string

// The phases, in order. Clients cannot write during MajorConverting and MajorUndoing.
const (
	MajorRehearsing MajorPhase = "rehearsing"
	MajorRehearsed  MajorPhase = "rehearsed" // waits for approval, a window or a backup
	MajorPreparing  MajorPhase = "preparing"
	MajorConverting MajorPhase = "converting"
	MajorFinishing  MajorPhase = "finishing" // entering it from MajorConverting is the commit
	MajorReversible MajorPhase = "reversible"
	MajorChecking   MajorPhase = "checking-undo"
	MajorUndoing    MajorPhase = "undoing"

	MajorComplete MajorPhase = "complete"
	MajorFailed   MajorPhase = "failed" // or was cancelled; the cluster is on the old version
	MajorUndone   MajorPhase = "undone"
)

// MajorStage is one node's progress in a major upgrade.
type MajorStage string

// The stages. A node that needs nothing more has none.
const (
	StageEnlisted  MajorStage = "enlisted"
	StagePrepared  MajorStage = "prepared"
	StageHalted    MajorStage = "halted"    // stopped at the final checkpoint
	StageConverted MajorStage = "converted" // needs OpMajorActivate, once the upgrade is committed
	StageUpgraded  MajorStage = "upgraded"  // needs OpMajorClean
	StageReserve   MajorStage = "reserve"   // subscribed to the new version
	StageReturning MajorStage = "returning" // needs OpReservePromote
	StageReverting MajorStage = "reverting" // needs OpMajorRevert
	StageObsolete  MajorStage = "obsolete"  // needs OpMajorReset
)

// MajorUpgrade is the current or latest major upgrade.
type MajorUpgrade struct {
	ID    uint64     `json:"id"`
	Phase MajorPhase `json:"phase"`
	From  Goal       `json:"from"`
	To    Goal       `json:"to"`
	Began time.Time  `json:"began"`
	// Since is when the phase began, and FirstStep the lowest step ID that can belong to it.
	Since     time.Time `json:"since"`
	FirstStep uint64    `json:"firstStep"`
	// Source is the primary that is rehearsed, converted or fenced for the undo, and Epoch its
	// epoch. A standby cluster has none.
	Source NodeID `json:"source"`
	Epoch  uint64 `json:"epoch"`
	// Findings are the results of the rehearsal, by node.
	Findings map[NodeID]MajorFindings `json:"findings,omitempty"`
	// Approved is when an operator or the desired state let the upgrade proceed.
	Approved time.Time `json:"approved,omitzero"`
	// Reserve is the replica that stays on the old version, if any.
	Reserve NodeID                `json:"reserve,omitempty"`
	Nodes   map[NodeID]MajorStage `json:"nodes,omitempty"`
	// Fenced is when Source was asked to stop, and Checkpoint is its final position after the stop.
	Fenced     time.Time `json:"fenced,omitzero"`
	Checkpoint Place     `json:"checkpoint,omitzero"`
	// History identifies the timeline of the converted data.
	History string `json:"history,omitempty"`
	// Committed is the point of no return: from then on, no converted node runs the old version.
	Committed time.Time `json:"committed,omitzero"`
	// Analyzed reports that all tables have statistics, and Published that the new version keeps
	// its changes for a reserve.
	Analyzed  bool `json:"analyzed,omitempty"`
	Published bool `json:"published,omitempty"`
	// Incomplete is what the reserve lacks, and IncompleteSince when it first lacked something.
	Incomplete      string    `json:"incomplete,omitempty"`
	IncompleteSince time.Time `json:"incompleteSince,omitzero"`
	// Undo is the latest request to undo the upgrade.
	Undo *MajorUndo `json:"undo,omitempty"`
	// Reason is why the upgrade failed, or why the latest undo was given up.
	Reason string `json:"reason,omitempty"`
}

// MajorUndo is a request to return to the old version, and its progress.
type MajorUndo struct {
	By string    `json:"by"`
	At time.Time `json:"at"`
	// AcceptLoss lets the undo proceed despite Losses. If the reserve lacks the latest transactions
	// (Behind), AcceptBehind is required too. It is set only when the operator repeats a request
	// that has found the reserve behind.
	AcceptLoss   bool `json:"acceptLoss,omitempty"`
	AcceptBehind bool `json:"acceptBehind,omitempty"`
	// Alone reports that the primary is known to accept no writes but cannot be asked for its last
	// changes.
	Alone bool `json:"alone,omitempty"`
	// Done is the undo's last successful operation, and Losses are the losses that it found.
	Done   Op       `json:"done,omitempty"`
	Losses []string `json:"losses,omitempty"`
	Behind bool     `json:"behind,omitempty"`
}

// LacksConsent reports whether the undo would lose something that the operator has not accepted.
func (u MajorUndo) LacksConsent() bool {
	return len(u.Losses) > 0 && !u.AcceptLoss || u.Behind && !u.AcceptBehind
}

// MajorFindings are what an operation of a major upgrade has found on one node. Each entry is a
// clause that names its database and object.
type MajorFindings struct {
	// Blockers prevent the upgrade. Each ends with its remedy.
	Blockers []string `json:"blockers,omitempty"`
	// Downtime is the primary's estimate of how long writes will be blocked.
	Downtime Duration `json:"downtime,omitempty"`
	// Space is the free disk space that the node needs, and Size that of the primary's data.
	Space Bytes `json:"space,omitempty"`
	Size  Bytes `json:"size,omitempty"`
	// Notices say what will not be carried over, or will need attention afterwards.
	Notices []string `json:"notices,omitempty"`
	// Risks are notices that need an operator's approval even if MajorPolicy.Approve is set.
	Risks []string `json:"risks,omitempty"`
	// NoReserve is why no replica can stay on the old version and replicate from the new one.
	NoReserve string `json:"noReserve,omitempty"`
	// Losses are the changes that a reserve will not receive or, in an undo, has not received.
	Losses []string `json:"losses,omitempty"`
	// Behind reports that Losses include the latest transactions, whose changes are unknown.
	Behind bool `json:"behind,omitempty"`
}

// MajorArgs are the arguments of an operation of a major upgrade. Args.Version and Args.Release are
// those of the new version, except in OpMajorReset and OpReservePromote.
type MajorArgs struct {
	// Upgrade is MajorUpgrade.ID, and Version the new major version.
	Upgrade uint64 `json:"upgrade"`
	Version int    `json:"version"`
	// Service is the name of the node's service.
	Service string `json:"service"`
	// Primary reports that the node is MajorUpgrade.Source. Reserve reports that there is a
	// reserve.
	Primary bool `json:"primary,omitempty"`
	Reserve bool `json:"reserve,omitempty"`
	// Kept is how far the undone version's data extend that MajorUpgrade.Source preserves, if that
	// is another node. It requires FormatInPlace.
	Kept Place `json:"kept,omitzero"`
}

// ReserveStatus is what a reserve reports of itself.
type ReserveStatus struct {
	// Checked is when the reserve last compared itself with the primary; zero if it has not.
	Checked time.Time `json:"checked,omitzero"`
	// Lag is how much of the primary's WAL the reserve had yet to apply at Checked.
	Lag Bytes `json:"lag,omitempty"`
	// Losses are what an undo would lose.
	Losses []string `json:"losses,omitempty"`
	// Copies name the tables that an undo would copy from the primary, because they cannot follow
	// it. Downtime is how long that undo would block writes; zero if there is no estimate.
	Copies   []string `json:"copies,omitempty"`
	Downtime Duration `json:"downtime,omitempty"`
	// Problem is a possibly temporary reason why the reserve cannot replicate or compare itself.
	Problem string `json:"problem,omitempty"`
}

// In reports whether the upgrade is in one of the phases. It is false for nil.
func (m *MajorUpgrade) In(phases ...MajorPhase) bool {
	return m != nil && slices.Contains(phases, m.Phase)
}

// Open reports whether the upgrade is unfinished. It stays open for as long as it keeps a reserve.
func (m *MajorUpgrade) Open() bool { return m != nil && !m.In(MajorComplete, MajorFailed, MajorUndone) }

// Undecided reports whether the upgrade is open and has not been committed.
func (m *MajorUpgrade) Undecided() bool { return m.Open() && m.Committed.IsZero() }

// BlocksWrites reports whether the upgrade, or its undo, has the primary stopped.
func (m *MajorUpgrade) BlocksWrites() bool { return m.In(MajorConverting, MajorUndoing) }

// IsReserve reports whether a node is being kept on the old version.
func (m *MajorUpgrade) IsReserve(id NodeID) bool {
	return m.Open() && !m.Undecided() && id != "" && m.Reserve == id
}

// Holds reports whether a node's database is off limits to all operations but the upgrade's own. It
// is always false before the primary is fenced.
func (m *MajorUpgrade) Holds(id NodeID) bool {
	if m == nil {
		return false
	}
	stage, listed := m.Nodes[id]
	return listed && stage != StageUpgraded && !cmp.Or(m.Fenced, m.Committed).IsZero()
}

// Downtime returns the rehearsal's estimate of how long writes will be blocked.
func (m *MajorUpgrade) Downtime() Duration { return m.Findings[m.Source].Downtime }

// Risks returns the findings that need an operator's approval, sorted.
func (m *MajorUpgrade) Risks() (all []string) {
	for _, f := range m.Findings {
		all = append(all, f.Risks...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// DescribeWayBack says how an upgrade that has not been committed could be undone afterwards.
func (s State) DescribeWayBack() string {
	m := s.Major
	if m.Source == "" {
		return "the nodes preserve their old data, and can follow the source back by the same steps"
	}
	if m.Reserve != "" {
		return fmt.Sprintf("%s stays on %s as the reserve, so that `ferryman rollout undo` keeps new writes%s",
			s.NodeName(m.Reserve), m.From.Target.Version, s.describeCostOfReserve())
	}
	why := cmp.Or(m.Findings[m.Source].NoReserve, "no replica can be spared")
	if s.Policy().MajorUpgrade.NoReserve {
		why = "rollout.majorUpgrade.noReserve is set"
	}
	return fmt.Sprintf("only a backup leads back to %s, without new writes (%s)", m.From.Target.Version, why)
}

// describeCostOfReserve returns a warning clause if, without the reserve, commits need every
// remaining replica. Otherwise it returns "".
func (s State) describeCostOfReserve() string {
	var confirming int
	for id, member := range s.Members {
		if !member.Witness && id != s.Major.Reserve && id != s.Primary.Node && s.Settings(id).Synchronous() {
			confirming++
		}
	}
	if s.Accepted == nil || confirming == 0 || confirming > s.Accepted.Document.Database.Guarantees() {
		return ""
	}
	return "; until it is released, commits wait whenever another node is down"
}

// Major returns the major version of a goal, or 0 if its name is not a version number. For a
// package that is the package's version, whatever the release is called.
func (g Goal) Major() (major int) {
	version := g.Target.Version
	if p := g.Release.Package; p != nil {
		version = p.Version[strings.Index(p.Version, ":")+1:] // without the package's epoch
	}
	if _, err := fmt.Sscanf(version, "%d.", &major); err != nil {
		return 0
	}
	return major
}

// RaisesMajor reports whether a part leads to a higher major version. That needs a major upgrade
// only for an engine with Traits.MajorUpgrades.
func (p PartProgress) RaisesMajor() bool { return p.changesMajor() && p.To.Major() > p.From.Major() }

func (p PartProgress) changesMajor() bool {
	return !p.First && p.From.Major() > 0 && p.To.Major() > 0 && p.To.Major() != p.From.Major()
}

// AwaitsMajorUpgrade reports whether a part's goal requires a major upgrade that has not been
// committed. In a standby cluster a lower major version counts too: its source may undo an upgrade.
func (s State) AwaitsMajorUpgrade(pp PartProgress) bool {
	return !s.Converted(pp) && (pp.RaisesMajor() || s.Standby != nil && pp.changesMajor())
}

// Converted reports whether a committed major upgrade has converted the data to pp's new version.
func (s State) Converted(pp PartProgress) bool {
	m := s.Major
	return m != nil && !m.Committed.IsZero() && !m.In(MajorUndone) && pp.changesMajor() &&
		pp.To.Major() == m.To.Major()
}

// MaxMajorDowntime returns how long a major upgrade, or its undo, may block writes.
func (s State) MaxMajorDowntime() Duration {
	if limit := s.Policy().MajorUpgrade.MaxDowntime; limit > 0 {
		return limit
	}
	return max(Duration(time.Minute), 3*s.Major.Downtime())
}

// NeverServed reports whether a committed upgrade has yet to make the new version startable, so
// that it cannot have accepted a write.
func (s State) NeverServed() bool {
	m := s.Major
	return m.Open() && !m.Undecided() && m.Nodes[s.Primary.Node] == StageConverted
}
