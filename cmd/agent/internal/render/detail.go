package render

import (
	"fmt"
	"strings"

	"ferryman"
)

// From when on a slot that nobody uses, and an archive that lags, are worth a person's look.
const (
	keepsMuch = 1 << 30
	manyFiles = 10
)

var detailHeading = []string{"NODE", "TIMELINE", "SYNC", "SLOTS", "ARCHIVE", "DISK", "MADE WITH"}

// details is a line for each database that tells more of itself than all do.
func (r report) details(p *page) {
	var rows [][]text
	for _, m := range r.members() {
		for _, s := range r.View.Nodes[m.ID].Status.Services {
			if d := s.Instance.Detail; d != nil {
				rows = append(rows, []text{{m.Name, bold}, {s: fmt.Sprint(d.Timeline)}, {s: orDash(r.stream(m, s).Sync)}, {s: slots(d.Slots)}, archive(d.Archive), disk(d.Disk), {s: madeWith(d)}})
			}
		}
	}
	if len(rows) > 0 {
		p.line()
		p.table("", detailHeading, rows)
	}
}

// stream is how the primary sees a replica; nothing where it does not.
func (r report) stream(m ferryman.Member, s ferryman.ServiceStatus) ferryman.Stream {
	primary := r.View.Nodes[r.State.Primary.Node]
	from, ok := primary.Status.Service(r.State.Primary.Slot)
	if !ok || !primary.Reachable || from.Instance.Detail == nil || m.ID == r.State.Primary.Node {
		return ferryman.Stream{}
	}
	for _, one := range from.Instance.Detail.Streams {
		if one.Name == s.Address {
			return one
		}
	}
	return ferryman.Stream{}
}

func slots(all []ferryman.Slot) string {
	var most ferryman.Bytes
	for _, s := range all {
		most = max(most, s.Keeps)
	}
	if len(all) == 0 {
		return "-"
	}
	return fmt.Sprintf("%d, keep %s", len(all), about(most))
}

func archive(a *ferryman.Archiving) text {
	switch {
	case a == nil:
		return text{s: "-"}
	case !a.Failed.IsZero():
		return text{fmt.Sprintf("fails, %d wait", a.Waiting), red}
	case a.Gap != "":
		return text{"gap", red}
	case a.Waiting > 1: // one is being archived
		return text{s: fmt.Sprintf("%d wait", a.Waiting)}
	}
	return text{s: "current"}
}

func disk(d *ferryman.Disk) text {
	if d == nil {
		return text{s: "-"}
	}
	t := text{s: fmt.Sprintf("%s of %s free", about(d.Free), about(d.Size))}
	if d.Short() {
		t.style = amber
	}
	return t
}

func madeWith(d *ferryman.Detail) string {
	switch {
	case d.Encoding == "":
		return "-"
	case d.Checksums:
		return d.Encoding + ", " + d.Locale + ", checksums"
	}
	return d.Encoding + ", " + d.Locale
}

// about rounds a size to what a person reads at a glance.
func about(b ferryman.Bytes) ferryman.Bytes {
	for _, unit := range []ferryman.Bytes{1 << 30, 1 << 20, 1 << 10} {
		if b >= 10*unit {
			return (b + unit/2) / unit * unit
		}
	}
	return b
}

// worries are what a person should look at in a database that tells more of itself.
func (r report) worries(d *ferryman.Detail) []string {
	if d == nil {
		return nil
	}
	var all []string
	for _, s := range d.Slots {
		switch {
		case s.Lost:
			all = append(all, fmt.Sprintf("replication slot %s lost some of the log that it was to keep: whoever reads by it needs a new copy", s.Name))
		case !s.Active && s.Left > 0 && s.Keeps >= min(keepsMuch, s.Left):
			when := ""
			if s.Lasts > 0 {
				when = fmt.Sprintf(" (in %s at this pace)", s.Lasts)
			}
			all = append(all, fmt.Sprintf("replication slot %s keeps %s of the log, and nobody reads by it: after %s more%s whom it is for needs a new copy", s.Name, about(s.Keeps), about(s.Left), when))
		case !s.Active && s.Keeps >= keepsMuch:
			all = append(all, fmt.Sprintf("replication slot %s keeps %s of the log, and nobody reads by it: if nobody will, pg_drop_replication_slot('%s') makes room", s.Name, about(s.Keeps), s.Name))
		}
	}
	if a := d.Archive; a != nil && !a.Failed.IsZero() {
		all = append(all, fmt.Sprintf("its log is not archived: %s failed %s ago, and %d files wait on its disk; the database's log says why", a.File, r.ago(a.Failed), a.Waiting))
	} else if a != nil && a.Waiting >= manyFiles {
		all = append(all, fmt.Sprintf("%d files of its log are not archived yet: after a switchover it follows again once they are", a.Waiting))
	}
	if d.Disk != nil && d.Disk.Short() {
		all = append(all, fmt.Sprintf("only %s of %s are free in %s: make room, as a database ends whose disk is full", about(d.Disk.Free), about(d.Disk.Size), d.Disk.Path))
	}
	if d.HeldBy != "" {
		all = append(all, fmt.Sprintf("it has received %s more than it has replayed, as readers hold that up, longest %s: pg_stat_activity has its query", about(ferryman.Bytes(d.Received-d.Replayed)), d.HeldBy))
	}
	if len(d.Restart) > 0 {
		var names []string
		for _, one := range d.Restart {
			names = append(names, fmt.Sprintf("%s (%s, then %s)", one.Name, one.Old, one.New))
		}
		all = append(all, "holds from its next start on: "+strings.Join(names, ", ")+"; `ferryman restart` restarts all, one after the other")
	}
	return all
}
