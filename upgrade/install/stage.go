package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"ferryman"
)

// Stage downloads, verifies and unpacks a release, unless it is already staged. It does not affect
// the release in use. It returns [ErrRefused], and keeps nothing, if the tarball does not match the
// desired state. After any other error it can be called again and resumes the download.
func (s *Store) Stage(ctx context.Context, engine, version string, r ferryman.Release) (Installed, error) {
	if r.Package != nil {
		in, err := s.stagePackage(ctx, engine, version, r)
		if err != nil {
			err = fmt.Errorf("stage %s %s, package %s %s: %w", engine, version, r.Package.Name, r.Package.Version, err)
		}
		return in, err
	}
	if r.Archive == nil {
		return Installed{}, fmt.Errorf("cannot download %s %s: the desired state does not list this "+
			"version under releases", engine, version)
	}
	in, err := s.stage(ctx, engine, version, *r.Archive)
	if errors.Is(err, syscall.ENOSPC) {
		err = NotReady{err}
	}
	if err != nil {
		return Installed{}, fmt.Errorf("stage %s %s from %s: %w", engine, version, r.Archive.URL, err)
	}
	return in, nil
}

func (s *Store) stage(ctx context.Context, engine, version string, a ferryman.Archive) (Installed, error) {
	sha, err := identify(engine, version, a.SHA256)
	if err != nil {
		return Installed{}, err
	}
	a.SHA256 = sha
	leave, err := s.lockFiles(ctx)
	if err != nil {
		return Installed{}, err
	}
	defer leave()
	in, err := s.find(engine, version, sha)
	if err == nil || !errors.Is(err, ErrNotStaged) {
		return in, err
	}

	artefact, err := s.fetch(ctx, a)
	if err != nil {
		return Installed{}, err
	}
	defer artefact.Close()
	in = Installed{Engine: engine, Version: version, SHA256: sha, Size: a.Size, Time: time.Now().UTC()}
	in.Path, err = s.place(in, func(dir string) error {
		room, err := freeBytes(s.base)
		if err != nil {
			return err
		}
		if err := unpack(ctx, artefact, dir, s.limits, room); errors.Is(err, syscall.ENOSPC) {
			return fmt.Errorf("not enough disk space in %s: %w", s.base, err)
		} else if err != nil {
			return err
		}
		if err := s.check(ctx, engine, version, dir); err != nil {
			return fmt.Errorf("%w: %w", ErrRefused, err)
		}
		return nil
	})
	if err != nil {
		if errors.Is(err, ErrRefused) {
			s.discard(sha)
		}
		return Installed{}, err
	}
	s.discard(sha)
	s.log.Info("release staged", "engine", engine, "version", version, "sha256", sha, "path", in.Path)
	return in, nil
}

// place creates a release's directory with fill and marks it as complete.
func (s *Store) place(in Installed, fill func(dir string) error) (path string, err error) {
	path = filepath.Join(s.engineDir(in.Engine), releaseName(in.Version, in.SHA256))
	return path, makeDir(path, func(dir string) error {
		if err := fill(dir); err != nil {
			return err
		}
		return writeMark(dir, in)
	})
}

func writeMark(dir string, in Installed) error {
	raw, err := json.Marshal(in)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(dir, markName), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(append(raw, '\n'))
	return errors.Join(err, f.Sync(), f.Close())
}
