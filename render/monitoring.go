package render

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"ferryman/model"
)

// The thresholds from which an inactive slot and an archive backlog are reported.
const (
	largeRetention = 1 << 30
	longBacklog    = 10
)

var detailHeading = []string{"NODE", "REPLICATION SLOTS", "WAL ARCHIVE", "DISK FREE", "INITDB OPTIONS"}

// details prints a row for each database that reports a Detail. The services of a topology have a
// table of their own.
func (r report) details(p *page) {
	if r.hasRoles() {
		return
	}
	var rows [][]text
	for _, m := range r.members() {
		for _, s := range r.View.Nodes[m.ID].Status.Services {
			if d := s.Instance.Detail; d != nil {
				rows = append(rows, []text{
					{m.Name, bold}, {s: slots(d.Slots)}, archive(d.Archive), disk(d.Disk), {s: initOptions(d)},
				})
			}
		}
	}
	if len(rows) > 0 {
		p.line()
		p.table("", detailHeading, rows)
	}
}

// stream returns the primary's view of a replica, or the zero value.
func (r report) stream(m model.Member, s model.ServiceStatus) model.Stream {
	primary := r.View.Nodes[r.State.Primary.Node]
	from, ok := primary.Status.Service(r.State.Primary.Slot)
	if !ok || !primary.Reachable || from.Instance.Detail == nil || m.ID == r.State.Primary.Node {
		return model.Stream{}
	}
	for _, one := range from.Instance.Detail.Streams {
		if one.Name == s.Address {
			return one
		}
	}
	return model.Stream{}
}

func slots(all []model.Slot) string {
	var most model.Bytes
	for _, s := range all {
		most = max(most, s.Keeps)
	}
	if len(all) == 0 {
		return "-"
	}
	return fmt.Sprintf("%d, retaining %s", len(all), most.Human())
}

func archive(a *model.Archiving) text {
	switch {
	case a == nil:
		return text{s: "-"}
	case !a.Failed.IsZero():
		return text{"failing, " + files(a.Waiting) + " pending", red}
	case a.Gap != "":
		return text{"has a gap", red}
	case a.Waiting > 1: // one is being archived
		return text{s: files(a.Waiting) + " pending"}
	}
	return text{s: "up to date"}
}

func disk(d *model.Disk) text {
	if d == nil {
		return text{s: "-"}
	}
	t := text{s: fmt.Sprintf("%s of %s", d.Free.Human(), d.Size.Human())}
	if d.Short() {
		t.style = amber
	}
	return t
}

func initOptions(d *model.Detail) string {
	switch {
	case d.Encoding == "":
		return "-"
	case d.Checksums:
		return d.Encoding + ", " + d.Locale + ", checksums"
	}
	return d.Encoding + ", " + d.Locale
}

// DetailWarnings returns the conditions in d that need an operator's attention.
func DetailWarnings(d *model.Detail, now time.Time) (all []string) {
	if d == nil {
		return nil
	}
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	for _, s := range d.Slots {
		switch {
		case s.Lost:
			add("replication slot %s has lost WAL that it needs; its consumer must be reinitialised", s.Name)
		case !s.Active && s.Left > 0 && s.Keeps >= min(largeRetention, s.Left):
			when := ""
			if s.Lasts > 0 {
				when = " (about " + age(s.Lasts.Std()) + " at the current rate)"
			}
			add("inactive replication slot %s retains %s of WAL; it will be invalidated after another %s%s",
				s.Name, s.Keeps.Human(), s.Left.Human(), when)
		case !s.Active && s.Keeps >= largeRetention:
			add("inactive replication slot %s retains %s of WAL; if it is no longer needed, "+
				"run pg_drop_replication_slot('%[1]s')", s.Name, s.Keeps.Human())
		}
	}
	if a := d.Archive; a != nil && !a.Failed.IsZero() {
		add("WAL archiving is failing (file %s failed %s ago; %s pending): %s", a.File, age(now.Sub(a.Failed)),
			files(a.Waiting), cmp.Or(model.Brief(a.Error), "see the server log"))
	} else if a != nil && a.Waiting >= longBacklog {
		add("%d WAL files are waiting to be archived; after a switchover, this node "+
			"cannot start replicating until they are archived", a.Waiting)
	}
	if d.Disk != nil && d.Disk.Short() {
		add("only %s of %s is free in %s; free some space, because the database stops when its disk is full",
			d.Disk.Free.Human(), d.Disk.Size.Human(), d.Disk.Path)
	}
	if d.Node.MemoryIsShort() {
		add("over 85%% of DataMemory (%s) is in use, and inserts fail before it reaches 100%%; raise DataMemory, "+
			"add a node group or delete rows", d.Node.MemoryTotal.Human())
	}
	if d.HeldBy != "" {
		add("queries on this replica are delaying the replay of %s of WAL; the oldest is %s (see pg_stat_activity)",
			model.Bytes(d.Received-d.Replayed).Human(), d.HeldBy)
	}
	if len(d.Restart) > 0 {
		var changes []string
		for _, one := range d.Restart {
			changes = append(changes, fmt.Sprintf("%s (%s → %s)", one.Name, one.Old, one.New))
		}
		add("restart pending for %s; run `ferryman restart` for a rolling restart", strings.Join(changes, ", "))
	}
	return all
}

func files(n int) string {
	if n == 1 {
		return "1 file"
	}
	return fmt.Sprintf("%d files", n)
}
