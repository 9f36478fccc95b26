package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/internal/atomicfile"
	"ferryman/internal/proc"
)

// Prune deletes the oldest releases of an engine until keep remain, and returns the deleted
// versions. It never deletes the current or previous release, one that a process is running from,
// or one that contains a path in inUse, so more than keep may remain.
func (s *Store) Prune(ctx context.Context, engine string, keep int, inUse ...string) ([]string, error) {
	leave, err := s.lockFiles(ctx)
	if err != nil {
		return nil, fmt.Errorf("prune releases of %s: %w", engine, err)
	}
	defer leave()
	all, err := s.List(engine)
	if err != nil {
		return nil, fmt.Errorf("prune releases of %s: %w", engine, err)
	}
	held, err := s.inUse(engine, inUse)
	if err != nil {
		return nil, fmt.Errorf("prune releases of %s: %w", engine, err)
	}
	slices.SortFunc(all, func(a, b Installed) int { return a.Time.Compare(b.Time) })
	var gone []string
	left := len(all)
	for _, in := range all {
		if left <= keep || held(in.Path) {
			continue
		}
		if err := s.remove(in.Path); err != nil {
			return gone, fmt.Errorf("prune releases of %s: %w", engine, err)
		}
		left--
		gone = append(gone, in.Version)
		s.log.Info("release deleted", "engine", engine, "version", in.Version, "path", in.Path)
	}
	return gone, nil
}

// inUse returns a function that reports whether a release directory is in use. Links count even if
// their targets are damaged.
func (s *Store) inUse(engine string, inUse []string) (func(dir string) bool, error) {
	var paths []string
	links, err := filepath.Glob(filepath.Join(s.engineDir(engine), serviceLink("*", "*")))
	if err != nil {
		return nil, err
	}
	for _, link := range []string{currentLink, previousLink, backLink} {
		links = append(links, filepath.Join(s.engineDir(engine), link))
	}
	for _, link := range links {
		name, err := os.Readlink(link)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if err == nil {
			paths = append(paths, filepath.Join(s.engineDir(engine), name))
		}
	}
	for _, p := range inUse {
		abs, err := filepath.Abs(p)
		if err != nil {
			return nil, err
		}
		if real, err := filepath.EvalSymlinks(abs); err == nil {
			paths = append(paths, real)
		}
		paths = append(paths, abs)
	}
	pids, err := proc.All()
	if err != nil {
		return nil, err
	}
	var args []string
	for _, pid := range pids {
		// An error means that the process has exited or is another user's, which inUse covers.
		if exe, err := proc.Executable(pid); err == nil {
			paths = append(paths, exe)
		}
		// A script appears only in the arguments of its interpreter.
		if line, err := proc.Cmdline(pid); err == nil {
			args = append(args, line...)
		}
	}
	return func(dir string) bool {
		return slices.ContainsFunc(paths, func(p string) bool { return p == dir || strings.HasPrefix(p, dir+"/") }) ||
			slices.ContainsFunc(args, func(arg string) bool { return strings.Contains(arg, dir+"/") })
	}, nil
}

// remove renames the directory first, so that a partially deleted release never looks complete.
func (s *Store) remove(dir string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dir), tempPrefix)
	if err != nil {
		return err
	}
	if err := os.Rename(dir, filepath.Join(tmp, "deleted")); err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	return errors.Join(atomicfile.SyncDir(filepath.Dir(dir)), os.RemoveAll(tmp))
}

// partialsAge is how long an abandoned download is kept.
const partialsAge = 24 * time.Hour

// Clean removes unfinished files left by an agent that was killed. The agent calls it once at
// startup. Other processes that use the same store must not call it.
func (s *Store) Clean(ctx context.Context) error {
	leave, err := s.lockFiles(ctx)
	if err != nil {
		return fmt.Errorf("clean release store: %w", err)
	}
	defer leave()
	return errors.Join(s.cleanReleases(), s.cleanDownloads())
}

func (s *Store) cleanReleases() error {
	engines, err := os.ReadDir(filepath.Join(s.base, "releases"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("clean release store: %w", err)
	}
	for _, e := range engines {
		held, err := s.inUse(e.Name(), nil)
		if err != nil {
			return fmt.Errorf("clean release store: %w", err)
		}
		entries, err := os.ReadDir(s.engineDir(e.Name()))
		if err != nil {
			return fmt.Errorf("clean release store: %w", err)
		}
		for _, d := range entries {
			path := filepath.Join(s.engineDir(e.Name()), d.Name())
			unfinished := strings.HasPrefix(d.Name(), tempPrefix)
			if !unfinished && d.IsDir() {
				in, err := s.installed(e.Name(), d.Name())
				if err == nil && in.SHA256 != "" {
					s.discard(in.SHA256) // the agent may have been killed just before this step
				}
				unfinished = errors.Is(err, ErrNotStaged) && !held(path)
			}
			if !unfinished {
				continue
			}
			s.log.Info("removing a partially unpacked release", "path", path)
			if err := os.RemoveAll(path); err != nil {
				return fmt.Errorf("clean release store: %w", err)
			}
		}
	}
	return nil
}

func (s *Store) cleanDownloads() error {
	files, err := os.ReadDir(s.downloads())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("clean release store: %w", err)
	}
	for _, f := range files {
		info, err := f.Info()
		if err == nil && time.Since(info.ModTime()) > partialsAge {
			err = os.Remove(filepath.Join(s.downloads(), f.Name()))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("clean release store: %w", err)
		}
	}
	return nil
}
