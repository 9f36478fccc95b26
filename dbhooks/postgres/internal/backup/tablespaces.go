package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/backupstore"
	"ferryman/model"
)

// A recovery that replays CREATE TABLESPACE links the copy to the original location. On a host that
// uses the tablespace, it would overwrite the live files there.

// liveTablespace is a tablespace of the running cluster.
type liveTablespace struct {
	Dir string
	// Linked is when a node's link to it was created, by CREATE TABLESPACE or by a later clone.
	Linked session.Instant
}

// liveTablespaces returns the cluster's tablespaces by OID, if its database is the given system.
// The primary may have one that this node has not replayed yet.
func (j *Job) liveTablespaces(ctx context.Context, system string) map[string]liveTablespace {
	all := map[string]liveTablespace{}
	if c, err := control.Read(j.data); err != nil || c.System != system {
		return all
	}
	here, _ := datadir.VolumesOf(j.data) // PlaceCopy reports an error
	for _, v := range here {
		if t := (liveTablespace{Dir: v.Dir}); v.OID() != "" {
			if link, err := os.Lstat(filepath.Join(j.data, v.Link)); err == nil {
				t.Linked.Time = link.ModTime()
			}
			all[v.OID()] = t
		}
	}
	if j.Primary == "" {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	if c, err := j.manager.dialer.Dial(ctx, j.Primary); err == nil { // a restore must work without it
		defer c.Close()
		_ = c.Query(ctx, `select coalesce(json_object_agg(oid, json_build_object('dir', pg_tablespace_location(oid),
			'linked', extract(epoch from (pg_stat_file('pg_tblspc/' || oid, true)).modification))), '{}')
			from pg_tablespace where pg_tablespace_location(oid) like '/%'`, &all)
	}
	return all
}

// creationTimes returns the earliest time at which each live tablespace is known to have existed.
func creationTimes(live map[string]liveTablespace, recorded map[string]time.Time) map[string]time.Time {
	times := map[string]time.Time{}
	for oid, t := range live {
		if times[oid] = t.Linked.UTC(); !recorded[oid].IsZero() && recorded[oid].Before(t.Linked.Time) {
			times[oid] = recorded[oid]
		}
	}
	return times
}

// creationTimesPath is where the repository keeps the tablespaces' creation times. The times of the
// local links are reset by a clone or a restore.
func (j *Job) creationTimesPath() string {
	return path.Join(j.manager.OwnerFolder(j.Repository), "tablespaces.json")
}

func (j *Job) readCreationTimes(ctx context.Context) (times map[string]time.Time, err error) {
	err = j.manager.withStore(j.Repository, func(store backupstore.Store) (err error) {
		times, err = backupstore.ReadJSON[map[string]time.Time](ctx, store, j.creationTimesPath(), 1<<20)
		return err
	})
	if errors.Is(err, backupstore.ErrDamaged) { // the next preparation replaces it
		j.Notef("%s is damaged, so some times after CREATE TABLESPACE may be listed although they "+
			"cannot be restored", j.creationTimesPath())
		err = nil
	}
	return times, err
}

// recordCreationTimes saves the live tablespaces' creation times. It forgets dropped tablespaces,
// because after a restore a new one can have the same OID.
func (j *Job) recordCreationTimes(ctx context.Context, system string) error {
	recorded, err := j.readCreationTimes(ctx)
	times := creationTimes(j.liveTablespaces(ctx, system), recorded)
	if err != nil || maps.EqualFunc(times, recorded, time.Time.Equal) {
		return err
	}
	text, _ := json.Marshal(times) // file times always encode
	return j.manager.withStore(j.Repository, func(store backupstore.Store) error {
		return store.Put(ctx, j.creationTimesPath(), bytes.NewReader(text), int64(len(text)))
	})
}

// missingFrom returns the OIDs of the tablespaces that a backup does not contain.
func missingFrom(b pgbackrest.Backup, tablespaces map[string]liveTablespace) []string {
	rest := maps.Clone(tablespaces)
	for _, t := range b.Tablespaces {
		delete(rest, t.OID.String())
	}
	return slices.Sorted(maps.Keys(rest))
}

// excludeNewTablespaces removes from the ranges of c the times between the creation of a tablespace
// and the end of the next backup. If there is no such backup yet, it reports a gap.
func (j *Job) excludeNewTablespaces(ctx context.Context, c *model.Catalog, system string) error {
	live := j.liveTablespaces(ctx, system)
	if len(live) == 0 {
		return nil
	}
	recorded, err := j.readCreationTimes(ctx)
	if err != nil {
		return err
	}
	times := creationTimes(live, recorded)
	described := map[int]pgbackrest.Backup{}
	lacks := func(i int, oid string) (_ bool, err error) {
		if _, known := described[i]; !known {
			described[i], err = j.Tool.Describe(ctx, c.Backups[i].ID)
		}
		return slices.Contains(missingFrom(described[i], live), oid), err
	}
	for _, oid := range slices.Sorted(maps.Keys(live)) {
		// File times and commit times come from different clocks.
		t, newest := live[oid], len(c.Backups)-1
		created := times[oid].Add(-time.Second).Truncate(time.Second).UTC()
		last := max(0, len(slices.DeleteFunc(slices.Clone(c.Backups), func(b model.Backup) bool {
			return b.Began.After(created)
		}))-1)
		if missing, err := lacks(newest, oid); err != nil {
			return err
		} else if missing && c.Gap == "" {
			c.Gap = fmt.Sprintf("the tablespace in %s was created after backup %s", t.Dir, c.Backups[newest].ID)
		}
		next := last
		for ; next <= newest; next++ {
			if missing, err := lacks(next, oid); err != nil {
				return err
			} else if !missing {
				break
			}
		}
		if next > last {
			c.Ranges = withoutPeriod(c.Ranges, created, c.Backups[next:])
		}
	}
	return nil
}

// withoutPeriod cuts the time between from and the end of later[0] out of the ranges. Their LSNs
// stay covered, because mapping a time to an LSN would require reading the WAL.
func withoutPeriod(ranges []model.RestoreRange, from time.Time, later []model.Backup) (kept []model.RestoreRange) {
	for _, r := range ranges {
		if !r.To.After(from) || len(later) > 0 && !r.From.Before(later[0].Ended) {
			kept = append(kept, r)
			continue
		}
		before, continues := r, len(later) > 0 && !r.To.Before(later[0].Ended)
		if before.To = slices.MaxFunc([]time.Time{from, r.From}, time.Time.Compare); continues {
			before.End.Position = later[0].End.Position - 1
		}
		if len(kept) == 0 || !r.From.After(from) { // the first range begins with a backup's end
			kept = append(kept, before)
		}
		if continues {
			r.From = slices.MinFunc([]time.Time{later[0].Ended.Add(time.Second), r.To}, time.Time.Compare)
			r.Start = later[0].End
			kept = append(kept, r)
		}
	}
	return kept
}

// checkTablespaces fails if the recovery would replay the creation of a tablespace that is in use.
// It may change the plan's target to an earlier one with the same commits.
func (c *RestoredCopy) checkTablespaces(ctx context.Context) error {
	p := c.Plan
	live := c.liveTablespaces(ctx, p.Database.System())
	added := missingFrom(c.Base, live)
	if len(added) > 0 && p.next != "" {
		next, err := c.Tool.Describe(ctx, p.next)
		if err != nil {
			return err
		}
		later := missingFrom(next, live)
		added = slices.DeleteFunc(added, func(oid string) bool { return slices.Contains(later, oid) })
	}
	// The tablespaces of another database can have the locations of this node's.
	here, _ := datadir.VolumesOf(c.data) // a node without data has none
	foreign := len(live) == 0 && slices.ContainsFunc(here, func(v datadir.Volume) bool { return v.OID() != "" })
	if len(added) == 0 && !foreign || p.repeats != nil { // a repeated recovery ends before the first
		return nil
	}
	created, err := c.firstCreation(ctx, func(oid string) bool { return foreign || slices.Contains(added, oid) })
	if err != nil || created.Start == 0 {
		return err
	}
	if stops, err := c.stopBefore(ctx, created.Start); err != nil || stops {
		return err
	}
	if foreign {
		return fmt.Errorf("%w: a tablespace was created after backup %s, and replaying its creation on this "+
			"host could overwrite the files of this node's tablespaces; choose a target before its creation or "+
			"after the next backup, or use a host without tablespaces", model.ErrInvalid, c.Base.Label)
	}
	return fmt.Errorf("%w: the tablespace in %s was created after backup %s, and replaying the "+
		"tablespace's creation on this host would overwrite its live files; choose a target before its creation "+
		"or after the next backup, or restore into a new cluster on other hosts",
		model.ErrInvalid, live[fmt.Sprint(created.Tablespace)].Dir, c.Base.Label)
}

// firstCreation returns the first record that creates a matching tablespace, among those that the
// recovery might replay, or the zero value.
func (c *RestoredCopy) firstCreation(ctx context.Context, matches func(oid string) bool) (first wal.Mark, err error) {
	p := c.Plan
	last := p.LastRecord
	if i := slices.IndexFunc(p.Backups, func(b BaseBackup) bool { return b.Label == p.next }); i >= 0 {
		last = p.Backups[i].stop
	}
	if p.limit != 0 {
		last = min(last, p.limit)
	}
	r := c.newMarkReader("new tablespaces", func(m wal.Mark) bool {
		return m.Kind == wal.NewTablespace && matches(fmt.Sprint(m.Tablespace))
	})
	err = r.backward(ctx, p.Span, p.Base.Start, last, func(m wal.Mark) wal.LSN {
		first = m
		return 0
	})
	return first, err
}

// stopBefore reports whether the job's time or LSN precedes the record at the given LSN. If no
// commit would stop the recovery in time, it makes that record the plan's target.
func (c *RestoredCopy) stopBefore(ctx context.Context, record wal.LSN) (bool, error) {
	p, t := &c.Plan, c.Target
	if t.Time.IsZero() && t.Position == 0 || wal.LSN(t.Position) >= record {
		return false, nil
	}
	var before, after wal.Mark // the commits around the record
	r := c.newMarkReader("the commits around CREATE TABLESPACE", func(m wal.Mark) bool { return m.Kind == wal.Commit })
	err := r.backward(ctx, p.Span, p.Base.Start, record+wal.LSN(p.segmentSize), func(m wal.Mark) wal.LSN {
		if m.Start > record {
			after = m
			return 0
		}
		before = m
		return math.MaxUint64
	})
	switch byTime := t.Position == 0; {
	case err != nil:
		return false, err
	case byTime && before.Time.After(t.Time), !byTime && before.Start >= wal.LSN(t.Position):
		return true, nil
	case byTime && !after.Time.After(t.Time), record < p.Base.stop:
		return false, nil
	}
	p.target, p.exclusive = conf.Set("recovery_target_lsn", record.String()), true
	return true, nil
}
