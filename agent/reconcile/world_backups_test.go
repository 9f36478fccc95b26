package reconcile_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

// firstWithBackups is the lowest seed, within each kind of world that has a primary, at which the
// cluster takes backups and the operator restores them. Run such worlds with -world.from
// 750000000000.
const firstWithBackups = kinds / 4 * 3

var tightWorlds = flag.Int("world.tight", 6, "number of seeds whose disks have no room for a second copy")

// backupModel is a world's backup repositories, and the copies that nodes have restored from them.
type backupModel struct {
	archivist     *rand.Rand // nil if the world has no backups
	backupTraits  model.BackupTraits
	first, second simRepository
	// chooser picks the repository of an incident. It is nil if the world has no second one.
	chooser *rand.Rand
	copies  map[*simNode]restoredCopy
	// tight reports that the disks have no room for a second copy once a backup has been restored.
	tight bool
}

type simRepository struct {
	stored []storedBackup
	down   time.Time // when its outage ends
}

func (m *backupModel) repository(second bool) *simRepository {
	if second {
		return &m.second
	}
	return &m.first
}

func (w *world) picksSecond() bool { return w.state.SecondBackups != nil && w.chooser.IntN(2) == 0 }

type storedBackup struct {
	model.Backup
	data    savedData
	damaged bool
}

type restoredCopy struct {
	restore   uint64
	data      savedData
	activated bool
}

// chooseBackups must be called before the first desired state is published.
func (w *world) chooseBackups(seed uint64) {
	if seed%kinds < firstWithBackups || w.hasTiers() {
		return
	}
	dice := rand.New(rand.NewPCG(seed, 20))
	w.archivist, w.copies = dice, map[*simNode]restoredCopy{}
	if seed%2 == 0 { // the stored regressions have odd seeds
		w.chooser = rand.New(rand.NewPCG(seed, 35))
	}
	w.backupTraits = model.BackupTraits{
		Incremental: dice.IntN(2) == 0, PointInTime: dice.IntN(2) == 0, NotDuringUpgrade: dice.IntN(3) == 0,
	}
	w.tight = seed%4 == 2 && w.kind == kindStops
	w.backupTraits.Delta = w.tight
	if dice.IntN(4) > 0 {
		return
	}
	w.writes = 3
	w.first.stored = []storedBackup{{
		ID: "inherited", Ended: begin.Add(-time.Hour),
		data: savedData{initialised: true, log: []int{1, 2, 3}, history: "inherited"},
	}}
	w.configureBackups()
	w.doc.Backups.Bootstrap = &model.BackupBootstrap{}
}

func (w *world) configureBackups() {
	seconds := func(n time.Duration) model.Period { return model.Period(n * time.Second) }
	w.doc.Backups = &model.BackupPolicy{
		Repository: model.Repository{Path: "/backups"},
		Every:      seconds(20), FullEvery: seconds(40), VerifyEvery: seconds(60), Retention: seconds(30),
	}
	if w.archivist.IntN(3) == 0 {
		w.doc.Backups.MaxAgeBeforeUpgrade = seconds(10)
	}
}

// enableBackups adds the backups block, and later the second repository.
func (w *world) enableBackups() {
	if w.archivist != nil && w.doc.Backups == nil {
		w.configureBackups()
		w.publish()
	}
	if w.chooser != nil && w.doc.Backups.Second == nil {
		policy := *w.doc.Backups
		policy.Second = &model.SecondBackupPolicy{Repository: model.Repository{Path: "/second"}}
		w.doc.Backups = &policy
		w.publish()
	}
}

func (w *world) breakRepository() {
	w.counts["repository outages"]++
	w.repository(w.picksSecond()).down = w.now.Add(w.upTo(30 * time.Second))
}

func (w *world) damageBackup() {
	second := w.picksSecond()
	stored, b := w.repository(second).stored, w.state.BackupSet(second)
	if n := len(stored); n > 1 && b != nil && b.Verified != nil {
		stored[n-1].damaged = true
	}
}

func (w *world) requestRestore(n *simNode) {
	r := model.Request{Kind: model.RequestRestore, Second: w.picksSecond()}
	stored := w.repository(r.Second).stored
	if len(stored) == 0 {
		return
	}
	if w.rng.IntN(2) == 0 {
		r.Restore.Backup = stored[w.rng.IntN(len(stored))].ID
	}
	if w.rng.IntN(4) == 0 {
		r.Node = n.name
	}
	w.request(r)
}

// interruptRestore kills the agent or host of the restoring node, the primary or the leader.
func (w *world) interruptRestore() {
	r := w.state.Restore
	if !r.Open() || r.Node == "" {
		return
	}
	n := []*simNode{w.byID(r.Node), w.primary(), w.leader}[w.rng.IntN(3)]
	if n == nil || n.gone || !n.alive || !n.agent {
		return
	}
	w.lastTrouble = w.now
	w.counts["kills while "+string(r.Phase)]++
	wakes := w.now.Add(time.Duration(1+w.rng.IntN(15)) * time.Second)
	if w.rng.IntN(2) == 0 {
		w.log("agent %s crashes during the restore", n.name)
		w.killAgent(n)
		n.wakes = wakes
		return
	}
	allUp := !slices.ContainsFunc(w.nodes, func(o *simNode) bool { return !o.gone && !o.up() })
	forever := n.id == r.Node && r.In(model.RestoreActivating) && !r.Bootstrap && allUp && w.raftSurvives(n)
	w.log("host %s dies during the restore (permanently: %v)", n.name, forever)
	w.powerOff(n)
	if n.wakes = wakes; forever {
		w.counts["restoring hosts lost after the commit"]++
		n.wakes, n.gone, n.destroyed = time.Time{}, true, true
	}
}

// laneOf returns the key of a step in simNode.running.
func laneOf(st model.Step) string {
	if st.Op.InBackupLane() {
		return "backups"
	}
	return st.Service
}

func (w *world) showBackups(n *simNode, st *model.NodeStatus) {
	if w.archivist == nil {
		return
	}
	st.Services[0].Backups = &w.backupTraits
	unverified := func(b *model.BackupSet) bool { return b.Verified == nil }
	if w.tight && n.db.initialised && w.state.Format >= model.FormatInPlace && !slices.ContainsFunc(w.state.BackupSets(), unverified) {
		st.Services[0].Instance.Room = &model.CopyRoom{}
	}
	for _, r := range n.running {
		st.Running = append(st.Running, r.step.ID)
	}
	slices.Sort(st.Running)
}

func (r *simRepository) catalog() (c model.Catalog) {
	for _, b := range r.stored {
		c.Backups = append(c.Backups, b.Backup)
	}
	return c
}

// backupEffect runs a backup or restore step.
func (w *world) backupEffect(n *simNode, st model.Step) (res model.Result, fail string) {
	args, out := st.Args.Backup, &model.BackupResult{}
	res.Backup = out
	repo := w.repository(args.Second)
	switch {
	case st.Op == model.OpRestoreActivate:
		return res, w.activate(n, st)
	case st.Op == model.OpRestoreDiscard:
		delete(w.copies, n)
		return res, ""
	case w.now.Before(repo.down):
		return res, "the repository is unreachable"
	}
	switch catalog := repo.catalog(); st.Op {
	case model.OpBackupCreate:
		d := &n.db
		if !d.running || d.hung || !d.initialised || !d.streaming && !d.writable {
			return res, "the database is not available"
		}
		out.Backup = fmt.Sprint("b", st.ID)
		repo.stored = append(repo.stored, storedBackup{
			ID: out.Backup, Incremental: !args.Full && len(repo.stored) > 0, Began: st.Since, Ended: w.now, Size: 1,
			data: savedData{true, slices.Clone(d.log), d.history, d.past},
		})
		w.counts["backups"+model.InRepository(args.Second)]++
	case model.OpBackupExpire:
		expired, _ := (&model.BackupState{Catalog: catalog}).Expiry(*args)
		for _, gone := range expired {
			if v := w.state.BackupSet(args.Second).Verified; v != nil && v.Backup == gone.ID {
				w.violated("backups", "the last verified backup %s has expired", v.Backup)
			}
			repo.stored = slices.DeleteFunc(repo.stored, func(b storedBackup) bool { return b.ID == gone.ID })
		}
		w.counts["expired backups"] += len(expired)
	case model.OpBackupVerify, model.OpRestoreCopy:
		base, err := catalog.Base(args.Target, false)
		if out.Backup, out.Invalid = base.ID, err != nil; err != nil {
			return res, err.Error()
		}
		b := repo.stored[catalog.Index(base.ID)]
		if out.Damaged = b.damaged; b.damaged {
			w.counts["damaged backups found"]++
			return res, "the backup is damaged"
		}
		if w.state.Members[n.id].IsTemporary() {
			w.counts["verifications on temporary hosts"]++
			if n.db.selected.Version == "" || n.db.running || n.db.initialised || w.raft[n.id] == model.Voter {
				w.violated("backups", "the temporary host %s lacks the programs, or has a database or a vote", n.name)
			}
		} else if out.Checked = args.MayOnlyCheck; out.Checked {
			w.counts["checked backups"]++
			return res, ""
		}
		end := model.Place{History: b.data.history, Position: uint64(len(b.data.log))}
		out.Restored = &model.RestorePoint{Backup: b.ID, End: end}
		if st.Op == model.OpRestoreCopy {
			w.copies[n] = restoredCopy{restore: args.Restore, data: b.data}
		}
		return res, ""
	}
	catalog := repo.catalog()
	out.Catalog = &catalog
	return res, ""
}

// beginOverwrite gives up the data of n if the engine could prove that they have no writes of their
// own. Otherwise the step preserves them, as a rewind would.
func (w *world) beginOverwrite(n *simNode, st model.Step) {
	src := w.byAddress(st.Args.From)
	proven := src != nil && src.alive && src.db.running && w.reaches(n, src) && prefix(n.db.log, src.db.log)
	if !st.Overwrites() || !n.db.initialised || !proven && !w.state.IsSuperseded(n.id) {
		return
	}
	if n.db.writable {
		w.violated("I1", "%s accepts writes while its data are overwritten", n.name)
	}
	if st.Op == model.OpClone && !st.Args.Force && !n.db.running { // the step will fail
		return
	}
	w.log("%s gives up its data", n.name)
	w.counts["copies in place by "+string(st.Op)]++
	running := n.db.running && st.Op == model.OpClone // a simulated clone needs its server
	w.discardData(n)
	n.db.running, n.db.diverged = running, false
}

func (w *world) activate(n *simNode, st model.Step) (fail string) {
	c, d := w.copies[n], &n.db
	if c.restore != st.Args.Backup.Restore {
		w.violated("backups", "%s is to activate a copy that it does not have", n.name)
	}
	if d.writable {
		w.violated("I1", "%s accepts writes while its data are replaced", n.name)
	}
	n.stopDB()
	if c.activated {
		return ""
	}
	d.initialised, d.log, d.history, d.past = true, slices.Clone(c.data.log), c.data.history, c.data.past
	d.diverged, d.lost, d.torn, d.positionUnknown, d.crashed, d.began, d.named = false, false, false, false, false, "", false
	d.epoch, d.major = max(d.epoch, st.Args.Epoch), majorOf(d.selected.Version) // backups have no version here
	if d.fenced < st.Args.Epoch {
		d.fenced = 0
	}
	d.place, d.before, d.earlier = model.Place{}, nil, nil
	n.save()
	w.copies[n] = restoredCopy{c.restore, c.data, true}
	if r := w.state.Restore; r.In(model.RestoreActivating) && r.ID == c.restore && r.Node == n.id {
		w.acked = slices.Clone(d.log) // the restored writes must all be on the next primary
	}
	return ""
}

// noteBackups updates the model after a commit that affects backups or restores.
func (w *world) noteBackups(before model.State) {
	if w.archivist == nil {
		return
	}
	r := w.state.Restore
	if r.In(model.RestoreActivating) && !before.Restore.In(model.RestoreActivating) {
		w.acked, w.once, w.gone = nil, nil, nil // the operator has given these writes up
		if before.Failover != nil {
			w.counts["restores that ended a failover"]++
		}
	}
	if before.Restore.Open() && !r.Open() {
		w.counts[fmt.Sprintf("restores %s%s", r.Phase, model.InRepository(r.Second))]++
		if r.Bootstrap {
			w.counts["bootstraps"]++
		}
	}
	for _, st := range w.state.Steps {
		created := st.ID > before.LastStep && st.Op == model.OpBackupCreate
		if created && w.backupTraits.NotDuringUpgrade && w.state.Rollout.Open() {
			for _, p := range w.state.Rollout.Updates {
				if p.Part == model.PartDatabase && w.state.Rollout.Part(p.Part).Status != model.PartReverting {
					w.violated("backups", "step %d takes a backup during an upgrade", st.ID)
				}
			}
		}
	}
}

// checkBackups checks that a node whose data a restore has superseded accepts no writes, and that a
// running backup does not change the planner's decisions about the primary or about repairs.
func (w *world) checkBackups() {
	if w.archivist == nil {
		return
	}
	for _, n := range w.nodes {
		if !w.state.IsSuperseded(n.id) {
			continue
		}
		n.db.stopped = false // its data is obsolete, so it does not count against the budget
		if n.alive && n.db.running && n.db.writable {
			w.violated("I1", "%s accepts writes although a restore has superseded its data", n.name)
		}
	}
	running := func(st model.Step) bool { return st.Open() && st.Op.InBackupLane() }
	if w.leader == nil || w.view.Raft == nil || w.state.Restore.Open() || !slices.ContainsFunc(w.state.Steps, running) {
		return
	}
	without := w.state
	if !w.tight { // there, a clone reads the catalog
		without.Backups, without.SecondBackups = nil, nil
	}
	without.Steps = slices.DeleteFunc(slices.Clone(without.Steps), running)
	got, want := urgent(plan.Next(w.state, w.view, w.now)), urgent(plan.Next(without, w.view, w.now))
	preparesMajor := slices.ContainsFunc(want, func(action any) bool { // a major upgrade may wait for a backup
		transition, _ := action.(model.Transition)
		return transition.Phase == model.MajorPreparing
	})
	if !reflect.DeepEqual(got, want) && !preparesMajor {
		w.violated("backups", "a backup changes the plan from %+v to %+v", want, got)
	}
	if w.state.Failover != nil || w.state.Switchover != nil {
		w.counts["role changes during a backup"]++
	}
}

// urgent returns the part of a decision that must never wait for a backup.
func urgent(d model.Decision) (actions []any) {
	for _, st := range d.Steps {
		if st.Rule == model.RulePrimary || st.Rule == model.RuleRepair {
			actions = append(actions, st)
		}
	}
	for _, m := range d.Transitions {
		forTurn := m.Kind == model.TransitionTurn || m.Kind == model.TransitionEndTurn || strings.Contains(m.By, "turn")
		if m.Kind != model.TransitionBeginUpdate && m.Kind != model.TransitionEndUpdate && !forTurn {
			actions = append(actions, m)
		}
	}
	return actions
}

// healBackups ends the repository outages. It also stops requiring a recent backup before an
// upgrade, because the running version may be too broken to be backed up.
func (w *world) healBackups() {
	w.first.down, w.second.down = time.Time{}, time.Time{}
	if w.doc.Backups != nil {
		policy := *w.doc.Backups
		policy.MaxAgeBeforeUpgrade = 0
		w.doc.Backups = &policy
		w.publish()
	}
}

// needsRestore reports whether no node has the cluster's data.
func (w *world) needsRestore() bool {
	r, primary := w.state.Restore, w.byID(w.state.Primary.Node)
	return r != nil && primary != nil && (r.Committed() && r.Open() && !primary.db.initialised ||
		w.state.IsSuperseded(primary.id) && !r.Open() || primary.gone && !w.hasOtherCopy(primary) && (r.Committed() || !r.Open()))
}

// chooseBackup makes r restore a sound backup.
func (w *world) chooseBackup(r *model.Request) {
	r.Second = len(w.first.stored) == 0
	stored := w.repository(r.Second).stored
	sound := slices.IndexFunc(stored, func(b storedBackup) bool { return !b.damaged })
	if sound < 0 {
		sound, stored[0].damaged = 0, false
	}
	r.Node, r.Restore.Backup = "", stored[sound].ID
}

// abandonedBootstrap reports whether a pause has interrupted a bootstrap from a backup, whose data
// remain on a node. Ferryman leaves them to the operator, who may have written to them meanwhile.
func (w *world) abandonedBootstrap(node string) bool {
	m, _ := w.state.Member(node)
	r := w.state.Restore
	return r != nil && r.Bootstrap && strings.Contains(r.Reason, "paused") && len(w.byID(m.ID).running) == 0
}

func (w *world) discardData(n *simNode) {
	n.stopDB()
	n.db.initialised, n.db.log, n.db.history, n.db.past = false, nil, "", nil
	n.save()
}

// backupsUnsettled returns what is missing from the backups of a cluster without faults, or "".
func (w *world) backupsUnsettled() string {
	b := w.state.Backups
	switch {
	case w.doc.Backups == nil:
		return ""
	case w.state.Restore.Open():
		return "a restore is open"
	case b == nil:
		return "the backups block is not in effect"
	}
	for _, b := range w.state.BackupSets() {
		switch {
		case b.Verified == nil || w.repository(b.Second).catalog().Index(b.Verified.Backup) < 0:
			return "there is no verified backup" + model.InRepository(b.Second)
		case w.now.Sub(b.Create.Began) > time.Minute || b.FullFrom > 0:
			return "a backup is overdue" + model.InRepository(b.Second)
		}
	}
	for n, c := range w.copies {
		if _, member := w.state.Members[n.id]; member && !c.activated && slices.Contains(b.Leftovers, n.id) {
			return n.name + " has an abandoned copy"
		}
	}
	return ""
}

func TestWorldWithBackups(t *testing.T) {
	t.Parallel()
	counts := map[string]int{}
	for i := range 20 {
		seed := seedOf(firstWithBackups + i)
		w, err := runWorld(seed, false, "")
		if err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		for what, count := range w.counts {
			counts[what] += count
		}
	}
	for _, what := range []string{
		"backups", "expired backups", "repository outages", "restores complete", "restores failed", "bootstraps",
		"backups in the second repository", "restores complete in the second repository",
	} {
		if counts[what] == 0 {
			t.Errorf("no seed had any %s", what)
		}
	}
}

func TestWorldWithFullDisks(t *testing.T) {
	t.Parallel()
	counts := map[string]int{}
	for i := range *tightWorlds {
		seed := uint64(kindStops)*kinds + firstWithBackups + 4*uint64(i) + 2
		for _, provisioner := range []bool{false, true} {
			w := newWorld(seed)
			if provisioner && !w.enableTemplates() {
				continue
			}
			if err := catchViolation(w.runRandomly); err != nil {
				t.Errorf("%v\nreplay: go test ./agent/reconcile -run 'TestWorld$' -world.templates=%v -world.seed %d -v", err, provisioner, seed)
			}
			for what, count := range w.counts {
				counts[what] += count
			}
		}
	}
	for _, what := range []string{"copies in place by clone", "copies in place by restore-copy", "checked backups", "verifications on temporary hosts"} {
		if counts[what] == 0 {
			t.Errorf("no seed had any %s", what)
		}
	}
}
