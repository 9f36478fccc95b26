package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman"
	"ferryman/dbhooks"
)

// cloneRemote copies the remote cluster's database, and preserves the local data. It prefers the
// repository, which puts no load on the source.
func (e *Engine) cloneRemote(
	ctx context.Context, st state, data string, remote dbhooks.StandbySource, args ferryman.Args,
) (result ferryman.Result, err error) {
	joined, err := st.joinRemote(args.Epoch)
	if err = cmp.Or(err, checkReplaceable(st, data, args)); err != nil {
		return result, err
	}
	system := e.system(st)
	if system != "" && !st.Torn && !args.Force {
		return result, nil
	}
	if st.Epoch < args.Epoch { // from now on, data in this directory are the cluster's own
		err = e.replace(&st, joined)
	}
	if err = cmp.Or(err, e.stopGate(ctx)); err == nil && st.Torn {
		err = e.clear(ctx, &st, data)
	}
	if err = cmp.Or(err, e.sweep(data)); err != nil {
		return result, err
	}
	defer e.sweep(data) // the next clone reports any failure
	c := &cloning{Engine: e, st: st}
	if err := c.copyRemote(ctx, data, remote, system); err != nil {
		return result, err
	}
	if err := e.disableInvalidSettings(ctx, c.here.spare(c.suffix).data()); err != nil {
		return result, err
	}
	held, unreadable := readControl(data)
	if result.SetAside, err = c.swap(ctx, unreadable == nil && held.system == st.Blank); err != nil {
		return result, err
	}
	if joined, err = c.st.joinRemote(args.Epoch); err != nil {
		return result, err
	}
	e.setDiverged("")
	e.remote.reset()
	return result, cmp.Or(e.replace(&c.st, joined), e.writeConfig(ctx, joined, data))
}

// copyRemote fills the spare directories. system is that of the local data, if there are any: a
// mistaken source must not replace them with another database.
func (c *cloning) copyRemote(ctx context.Context, data string, remote dbhooks.StandbySource, system string) error {
	found := c.surveyRemote(ctx, dbhooks.StandbySource{Addresses: remote.Addresses}, past{})
	problems := found.problems
	if remote.Repository != nil {
		err := c.runJob(ctx, dbhooks.BackupJob{Repository: *remote.Repository}, func(ctx context.Context, j *backupJob) error {
			return c.restoreRemote(ctx, j, found.line, system)
		})
		if err == nil || ctx.Err() != nil {
			return err
		}
		problems = append([]string{err.Error()}, problems...)
	}
	if found.address == "" {
		return errors.New("cannot copy the source cluster's database: " + remoteSurvey{problems: problems}.describeProblems())
	}
	if remote.Repository != nil {
		note(ctx, "took a base backup from %s, because no backup could be restored from the repository: "+
			"%s", found.address, problems[0])
	}
	s, err := c.source(ctx, found.address)
	if err != nil {
		return err
	}
	defer s.Close()
	if err := cmp.Or(checkSameSystem(system, s.past.system), s.ask(ctx, requirementsQuery, &c.needs)); err != nil {
		return err
	}
	if c.here, err = c.placeCopy(ctx, c.needs, data, system != ""); err != nil {
		return err
	}
	c.primary = s
	return c.attempt(found.address, func(to volumes) error { return c.baseBackup(ctx, found.address, "", to) })
}

func checkSameSystem(own, remote string) error {
	if own == "" || own == remote {
		return nil
	}
	return fmt.Errorf("%w: the source cluster has a different database (system identifier %s instead of "+
		"%s); to copy it, stop this server and move the contents of its data directory away", ferryman.ErrConflict, remote, own)
}

// restoreRemote restores the newest backup from which the archive leads to the source's timeline.
// primary is the line of the source's primary, if one has answered.
func (c *cloning) restoreRemote(ctx context.Context, j *backupJob, primary remoteLine, system string) error {
	catalog, err := j.readCatalog(ctx)
	if err != nil {
		return err
	}
	if !catalog.current {
		return fmt.Errorf("repository %s has no backup of the source cluster's current timeline yet", j.Repository.Repository)
	}
	s := catalog.spans[len(catalog.spans)-1]
	line := s.remoteLine()
	line.at = s.lastRecord
	if primary.system != "" && (primary.system != line.system || line.forksFrom(primary.past)) {
		return fmt.Errorf("the WAL archive in repository %s is from a different database or timeline "+
			"than the source cluster's primary", j.Repository.Repository)
	}
	if major := c.major(); major != "" && major != s.database.Version {
		return fmt.Errorf("the source cluster runs PostgreSQL %s, but this host uses version %s", s.database.Version, major)
	}
	if err := checkSameSystem(system, line.system); err != nil {
		return err
	}
	restored, err := j.newCopy(ctx, s.planEnd(s.backups[len(s.backups)-1]))
	if err != nil {
		return err
	}
	if c.here, err = restored.finalVolumes(); err != nil {
		return err
	}
	c.primary, c.needs.Major = &source{past: line.past}, s.database.Version
	return c.attempt("backup "+restored.base.Label, func(to volumes) error {
		if err := restored.download(ctx, to); err != nil {
			return err
		}
		auto := os.Rename(filepath.Join(to.data(), savedAutoName), filepath.Join(to.data(), autoName))
		return cmp.Or(ignore(auto, fs.ErrNotExist), line.install(to.data(), restored.plan.base.timeline))
	})
}
