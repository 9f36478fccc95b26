package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// The suffixes of the spare directories that hold restored copies.
const restoreSuffix, verifySuffix = ".restore", ".verify"

// savedAutoName holds a backup's postgresql.auto.conf while a scratch server runs without it.
const savedAutoName = autoName + ".original"

// restoredCopy is a backup that is being restored and recovered.
type restoredCopy struct {
	*backupJob
	plan    recoveryPlan
	base    pgbackrest.Backup
	program string
	dirs    volumes
}

// newCopy checks that this host can recover the plan's backup.
func (j *backupJob) newCopy(ctx context.Context, p recoveryPlan) (c *restoredCopy, err error) {
	c = &restoredCopy{backupJob: j, plan: p}
	major := p.database.Major()
	if err := cmp.Or(refuseRoot(), pgbackrest.CheckVersion(ctx, j.Repository.Repository, major)); err != nil {
		return nil, err
	}
	if c.program, err = j.programFor(ctx, major); err != nil {
		return nil, err
	}
	if c.base, err = j.tool.Describe(ctx, p.base.Label); err != nil {
		return nil, err
	}
	return c, j.checkTablespaces(ctx, p, c.base)
}

// finalVolumes returns where the copy belongs if it replaces the node's data.
func (c *restoredCopy) finalVolumes() (volumes, error) {
	old, err := volumesOf(c.data)
	if err != nil {
		return nil, err
	}
	here := old.withoutTablespaces()
	related := c.engine.system(state{}) == c.plan.database.System()
	for _, t := range c.base.Tablespaces {
		v := volume{link: filepath.Join(tablespaceLinks, t.OID.String())}
		if v.dir = old.behind(v.link); v.dir == "" || !related {
			v.dir = c.engine.tablespaceDir(t.Destination, c.plan.database.Version, old)
		}
		here = append(here, v)
	}
	return here, c.engine.use(slices.Concat(old, here))
}

// removeCopies removes the spare directories with a suffix, after stopping any server that a killed
// agent has left there.
func (e *Engine) removeCopies(ctx context.Context, data, suffix string) (err error) {
	for _, dir := range e.spares(data, suffix) {
		if !strings.HasSuffix(dir, suffix) { // an operator's own directory, such as main.restored
			continue
		}
		if hasAny(dir, "postmaster.pid") {
			err = errors.Join(err, e.shut(ctx, dir))
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}
	for _, dir := range append(e.usedVolumes(), data) {
		_ = os.Remove(filepath.Join(dir, scratch)) // fails if it contains anything else
	}
	return err
}

// checkSpace fails early if the backup cannot fit. pgBackRest reports no size for each tablespace,
// so it counts the free space of all their file systems together.
func (c *restoredCopy) checkSpace() error {
	var free ferryman.Bytes
	seen := map[uint64]bool{}
	for _, v := range c.dirs {
		device, _, known := freeSpace(v.dir)
		if !known {
			return nil
		}
		if d := disk(v.dir); d != nil && v.link != walDir && !seen[device] {
			free, seen[device] = free+max(0, d.Free-c.engine.reserve(d.Size)), true
		}
	}
	if need := c.base.Info.Size + minCloneWAL; need > free {
		return fmt.Errorf("restoring backup %s needs %s in %s, but only %s can be used without risking "+
			"a full disk; free some space (`ferryman set-aside` lists preserved data) or use another node",
			c.base.Label, need.Human(), c.dirs.data(), free.Human())
	}
	return nil
}

// download restores the backup's files into dirs, ready for recovery.
func (c *restoredCopy) download(ctx context.Context, dirs volumes) error {
	c.dirs = dirs
	tablespaces := map[string]string{}
	for _, v := range dirs {
		if err := cmp.Or(os.MkdirAll(v.dir, 0o700), os.Chmod(v.dir, 0o700)); err != nil {
			return err
		}
		if v.oid() != "" {
			tablespaces[v.oid()] = v.dir
		}
	}
	data := dirs.data()
	c.tool.Server.Data, c.tool.LockDir = data, c.tool.Dir
	if err := cmp.Or(c.checkSpace(), c.tool.WriteConfig(), c.tool.WriteScripts(pgbackrest.UnlimitedBacklog)); err != nil {
		return err
	}
	c.fills(dirs)
	c.begin("is restoring backup "+c.base.Label, c.base.Info.Size)
	if err := c.tool.Restore(ctx, c.base.Label, tablespaces); err != nil {
		return err
	}
	err := cmp.Or(relink(dirs), removeFiles(data, signalName, "tablespace_map"),
		editAuto(data, append([]string{restoreSetting}, recoveryTargets...)),
		ignore(os.Rename(filepath.Join(data, autoName), filepath.Join(data, savedAutoName)), fs.ErrNotExist),
		os.WriteFile(filepath.Join(data, recoverySignal), nil, 0o600))
	for _, b := range c.plan.line {
		if text := c.plan.histories[b.timeline]; text != "" && b.timeline <= c.timeline() && err == nil {
			err = keepFile(historyPath(data, b.timeline), []byte(text))
		}
	}
	return err
}

// timeline returns the timeline along which the copy recovers.
func (c *restoredCopy) timeline() uint32 { return c.plan.timelineOf(c.plan.line, c.plan.last) }

// recoverySettings hide the archive's history files, so that the copy can follow no other timeline.
func (c *restoredCopy) recoverySettings() []setting {
	timeline := "current"
	if c.timeline() != c.plan.base.timeline {
		timeline = strconv.FormatUint(uint64(c.timeline()), 10)
	}
	all := []setting{c.plan.target, {"recovery_target_timeline", timeline},
		{restoreSetting, "case %f in *.history) exit 1;; esac; exec " + pgbackrest.RestoreCommand(c.tool.Dir)}}
	if c.plan.database.Major() >= 18 {
		all = append(all, setting{"max_active_replication_origins", "100"})
	}
	return all
}

// replay starts a scratch server that recovers the copy.
func (c *restoredCopy) replay(settings ...setting) (*scratchServer, error) {
	c.begin("is replaying WAL onto backup "+c.base.Label, 0)
	s, err := c.engine.startScratch(c.program, c.dirs.data(), append(c.recoverySettings(), settings...))
	if err == nil {
		c.watch(s.Pid)
	}
	return s, err
}

// reached returns how far a server has recovered.
func (c *restoredCopy) reached(ctx context.Context, session *client) (ferryman.RestorePoint, error) {
	var replayed struct {
		LSN    lsn
		Commit instant
	}
	err := session.ask(ctx, `select json_build_object('lsn', pg_last_wal_replay_lsn(),
		'commit', extract(epoch from pg_last_xact_replay_timestamp()))`, &replayed)
	if err != nil {
		return ferryman.RestorePoint{}, err
	}
	end := c.plan.place(replayed.LSN - 1) // its timeline may end exactly there
	end.Position++
	return ferryman.RestorePoint{Backup: c.base.Label, End: end, Time: replayed.Commit.Time}, nil
}
