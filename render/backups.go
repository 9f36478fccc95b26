package render

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/model"
)

// backups prints the state of each repository to which the cluster writes.
func (r report) backups(p *page) {
	for _, b := range r.State.BackupSets() {
		if b.Writable {
			r.repository(p, b)
		}
	}
}

// repository prints the newest backup, the restorable times and the last test restore.
func (r report) repository(p *page, b *model.BackupSet) {
	s, where, list := assess.BackupsOf(r.Report, b.Second), text{}, "ferryman backups list"
	if b.Second {
		where.s, list = "second repository: ", list+" --second"
	}
	last := text{"none yet", amber}
	if s.Last != nil {
		last = text{s: "last " + r.ago(s.Last.Ended) + " ago"}
	}
	next := text{}
	switch {
	case s.Overdue:
		next = text{", overdue", red}
	case s.Next.After(r.Time):
		next.s = ", next in " + r.until(s.Next)
	}
	proof := text{"; not verified yet", amber}
	if v := s.Checked; v != nil {
		proof = text{fmt.Sprintf("; checked, not restored, %s ago (no node has room for a copy)", r.ago(v.At)), amber}
	} else if v := s.Verified; v != nil {
		proof = text{s: fmt.Sprintf("; verified %s ago by a restore that took %s", r.ago(v.At), took(v.Took.Std()))}
	} else if s.Last == nil {
		proof = text{}
	} else if s.Unproven {
		proof = text{"; " + describeUnproven(b), amber}
	} else if b.Policy.VerifyEvery == model.Never {
		proof = text{s: "; not verified (verifyEvery: never)"}
	}
	p.line(text{"Backups ", dim}, where, last, next, proof)
	if n := len(s.Ranges); n > 0 && s.PointInTime {
		gaps := ""
		if s.EndUnknown {
			gaps = ", and perhaps later"
		}
		if n > 1 {
			gaps += " (and earlier ranges; see `" + list + "`)"
		}
		p.printf("        restorable to any time from %s%s", describeRange(s.Ranges[n-1]), gaps)
	} else if sound := b.SoundBackups(); len(sound) == 1 && n > 0 {
		p.printf("        restorable to 1 backup, taken at %s", Timestamp(sound[0].Ended))
	} else if n > 0 {
		p.printf("        restorable to %d backups, from %s to %s",
			len(sound), Timestamp(s.Ranges[0].From), Timestamp(s.Ranges[0].To))
	}
}

func describeUnproven(b *model.BackupSet) string {
	s := "unproven until `" + b.VerifyCommand() + "` passes"
	if _, expires := b.ToKeep(); !expires {
		s += ", so none expires"
	}
	return s
}

// describeRange rounds inward, so that both printed times can be restored.
func describeRange(r model.RestoreRange) string {
	from, to := r.From.Add(time.Second-1).Truncate(time.Second), r.To.Truncate(time.Second)
	if from.After(to) {
		const exact = time.DateTime + ".000000 MST"
		return r.From.UTC().Format(exact) + " to " + r.To.UTC().Format(exact)
	}
	return Timestamp(from) + " to " + Timestamp(to)
}

// restoreShownFor is how long status keeps showing a restore that failed.
const restoreShownFor = time.Hour

// backupProblems returns the rows of the Attention section that concern backups.
func (r report) backupProblems() (rows [][]text) {
	for _, second := range []bool{false, true} {
		for _, problem := range cmp.Or(assess.BackupsOf(r.Report, second), &model.BackupStatus{}).Problems {
			rows = append(rows, []text{{"backups", red}, {s: problem}})
		}
	}
	if r.State.PartlyRestored {
		rows = append(rows, []text{{"restore", red}, {s: model.PartlyRestoredText}})
	}
	if last := r.State.Restore; last.In(model.RestoreFailed) && r.Time.Sub(last.Since) < restoreShownFor {
		rows = append(rows, []text{{"restore", amber},
			{s: fmt.Sprintf("did not complete (%s ago): %s", r.ago(last.Since), model.Brief(last.Reason))}})
	}
	return rows
}

// restoreRows returns the row of the restore in progress, if there is one.
func (r report) restoreRows() [][]text {
	s := r.State.Restore
	if !s.Open() {
		return nil
	}
	stage := string(s.Phase) + ", not committed yet"
	if s.Committed() {
		stage = string(s.Phase) + ", committed"
	}
	return [][]text{{{"restore to " + s.Target.String() + model.InRepository(s.Second), amber}, {s: r.ago(s.Began)},
		{"requested by " + s.By + "; " + stage, dim}}}
}

// stepProgress returns the progress that a backup or restore step has reported, or "".
func (r report) stepProgress(s model.Step) string {
	if p := r.View.Nodes[s.Node].Status.Backup; p != nil && p.Step == s.ID {
		return r.name(s.Node) + " " + p.Work.String() + secondNote(s)
	}
	return ""
}

func secondNote(s model.Step) string {
	if s.OnSecond() {
		return " (second repository)"
	}
	return ""
}

// BackupActivity returns one line on what backups or a restore are doing or waiting for, or "".
func BackupActivity(rep model.Report) string {
	r, running := report{rep}, ""
	for _, s := range r.State.Steps {
		if !s.Open() || s.Args.Backup == nil {
			continue
		}
		if progress := r.stepProgress(s); progress != "" {
			return progress
		}
		running = fmt.Sprintf("operation %s is running on %s%s", s.Op, r.name(s.Node), secondNote(s))
	}
	for _, w := range r.Decision.Waits {
		if w.Rule == model.RuleRestore || w.Rule == model.RuleBackup {
			return model.Brief(w.Reason)
		}
	}
	if w := assess.Writes(r.Report); running == "" && w.Status != model.WritesAvailable {
		return "waiting for the database: " + w.Reason
	}
	return running
}

// Backups prints the catalog of a cluster that has a backups block.
func Backups(w io.Writer, rep model.Report, o Options) error {
	return report{rep}.catalog(newPage(w, o), false)
}

// SecondBackups prints the catalog of a cluster's second repository.
func SecondBackups(w io.Writer, rep model.Report, o Options) error {
	return report{rep}.catalog(newPage(w, o), true)
}

func (r report) catalog(p *page, second bool) error {
	s, b := assess.BackupsOf(r.Report, second), r.State.BackupSet(second)
	restore := "ferryman restore"
	if second {
		restore += " --second"
	}
	read := "not read yet"
	if !b.Listed.IsZero() {
		read = "read " + r.ago(b.Listed) + " ago"
	}
	p.line(text{"Repository ", dim}, text{s: s.Repository + ", " + read})
	for i, span := range s.Ranges {
		if label := "           "; s.PointInTime {
			if i == 0 {
				label = "Restorable "
			}
			p.line(text{label, dim}, text{s: describeRange(span)})
		}
	}
	if v := s.Verified; v != nil {
		p.line(text{"Verified   ", dim}, text{s: fmt.Sprintf("%s ago on %s in %s: %s",
			r.ago(v.At), v.Node, took(v.Took.Std()), v.RestorePoint)})
	} else if s.Unproven {
		p.line(text{"Verified   ", dim}, text{"never; the backups are " + describeUnproven(b), amber})
	}
	if v := s.Checked; v != nil {
		p.line(text{"Checked    ", dim}, text{fmt.Sprintf("%s ago on %s in %s: backup %s was checked, not restored",
			r.ago(v.At), v.Node, took(v.Took.Std()), v.Backup), amber})
	}
	p.line()
	var rows [][]text
	for i, backup := range b.Catalog.Backups {
		kind := "full"
		if backup.Incremental {
			kind = "incremental"
		}
		if b.Suspect(i) {
			kind += ", suspect"
		}
		rows = append(rows, []text{{s: backup.ID}, {s: kind}, {s: Timestamp(backup.Ended)},
			{s: took(backup.Ended.Sub(backup.Began))}, {s: backup.Size.Human()}, {s: backup.Stored.Human()},
			{s: orDash(backup.Version)}})
	}
	switch {
	case len(rows) == 0 && b.Listed.IsZero():
		p.printf("The list of backups is unknown until the cluster can read the backup repository.")
	case len(rows) == 0:
		p.printf("There are no backups yet.")
	default:
		p.table("", []string{"BACKUP", "TYPE", "ENDED", "TOOK", "SIZE", "STORED", "VERSION"}, rows)
	}
	if b.Catalog.Omitted > 0 {
		p.printf("%d older backups are not shown; `%s --to backup:ID` can restore them.", b.Catalog.Omitted, restore)
	}
	p.section("Attention", nil, r.backupProblems())
	return p.err
}

// RestorePreview has the fields of plan.RestorePreview.
type RestorePreview struct {
	Target  model.RestoreTarget
	Backup  model.Backup
	Node    model.NodeID
	Copy    model.CopyPlan
	Rewinds bool
	Ranges  []model.RestoreRange

	NeedsEmpty   bool
	Obstacle     string
	SpaceWarning string
	Found        string
}

// RestorePlan prints what a restore would do, and what it would remove from the database.
func RestorePlan(w io.Writer, rep model.Report, plan RestorePreview, o Options) error {
	p, r := newPage(w, o), report{rep}
	row := func(label, format string, args ...any) {
		p.line(text{fmt.Sprintf("%-8s", label), dim}, text{s: fmt.Sprintf(format, args...)})
	}
	fails := "fails and changes nothing"
	if plan.Copy.Method == model.CopyInPlace {
		fails = "fails, and its node may have to be cloned again"
	}
	target, until := plan.Target.String(), plan.Target.Time
	if n := len(plan.Ranges); plan.Target.Backup != "" {
		until = plan.Backup.Ended
	} else if n > 0 && plan.Target.IsLatest() {
		until = plan.Ranges[n-1].To
	}
	if !until.IsZero() {
		target += " (" + r.ago(until) + " ago)"
	}
	row("Target", "%s", target)
	second := r.State.Restore != nil && r.State.Restore.Second
	switch n := len(plan.Ranges); {
	case plan.Found != "":
		row("", "%s", plan.Found)
	case plan.Target.NeedsSearch():
		row("Search", "%s looks for the target in the WAL archive; if it is missing or ambiguous, the restore "+
			"fails and changes nothing", r.name(plan.Node))
		if plan.Target.RestorePoint != "" && n > 0 && plan.Ranges[n-1].To.Before(r.Time) {
			row("Warning", "the archive is only known to reach %s; if the restore point is newer, an older one "+
				"with the same name may be restored", Timestamp(plan.Ranges[n-1].To))
		}
	}
	if second {
		row("Source", "the second repository")
	}
	if b := plan.Backup; b.ID != "" {
		row("Backup", "%s of %s, %s", b.ID, Timestamp(b.Ended), b.Size.Human())
		if all := r.State.BackupSet(second); all.Suspect(all.Catalog.Index(b.ID)) {
			row("Warning", "a verification found damage in this backup or its WAL, so the restore may fail")
		} else if all.Unproven() {
			row("Warning", "no test restore has passed in this cluster; run `%s` first", all.VerifyCommand())
		}
	}
	if plan.Obstacle != "" {
		row("Warning", "%s", plan.Obstacle)
	}
	if plan.SpaceWarning != "" {
		row("Warning", "%s", plan.SpaceWarning)
	}
	if known := (model.Catalog{Ranges: plan.Ranges}); known.EndsBefore(plan.Target) {
		row("Warning", "the archive is only known to reach %s; if it ends before the target, the restore %s",
			Timestamp(plan.Ranges[len(plan.Ranges)-1].To), fails)
	}
	if plan.Copy.Method != "" {
		row("Method", "%s", plan.Copy)
	}
	if r.State.Primary.Epoch == 0 {
		row("Node", "%s fetches the backup and then loads it into the cluster", r.name(plan.Node))
		if plan.NeedsEmpty {
			row("Writes", "unavailable while the backup is being loaded")
			row("Data", "nothing is replaced: the restore fails if the cluster has any tables")
		}
		return p.err
	}
	row("Node", "%s restores a copy while the cluster keeps serving, and then becomes the primary", r.name(plan.Node))
	writes := "unavailable from when the primary " + r.name(r.State.Primary.Node) + " is fenced until " +
		"the restored node is promoted"
	if r.State.Accepted.Document.Database.Guarantees() > 0 {
		writes += " and its synchronous replicas have the restored data"
	}
	row("Writes", "%s", writes)
	row("Data", "changes after the target are removed, including those made while the copy is restored;")
	if plan.Rewinds {
		row("", "they stay in the repository, from which another restore can bring them back")
		row("Others", "are rewound in turn, or cloned if that is cheaper; a node with rows that the repository lacks "+
			"preserves its data (see `ferryman set-aside`)")
	} else {
		row("", "every node preserves its old data (see `ferryman set-aside`)")
	}
	if slots := r.State.Slots; slots != nil && len(slots.Slots.All) > 0 {
		row("Warning", "all logical replication slots (%d) are lost, and their consumers keep the changes after the target",
			len(slots.Slots.All))
	}
	return p.err
}
