package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"ferryman/model"
)

// Stage downloads, verifies and unpacks a release, unless it is already staged. It does not affect
// the release in use. It returns [ErrRefused], and keeps nothing, if the tarball does not match the
// desired state. After any other error it can be called again and resumes the download.
func (s *Store) Stage(ctx context.Context, engine, version string, r model.Release) (in Installed, err error) {
	what := "stage " + engine + " " + version
	switch {
	case r.Package != nil:
		what += ", package " + r.Package.Name + " " + r.Package.Version
	case r.Archive != nil:
		what += " from " + r.Archive.URL
	default:
		return in, fmt.Errorf("cannot download %s %s: the desired state does not list this "+
			"version under releases", engine, version)
	}
	err = s.change(ctx, what, func() error {
		in, err = s.stage(ctx, engine, version, r)
		return err
	})
	return in, err
}

func (s *Store) stage(ctx context.Context, engine, version string, r model.Release) (Installed, error) {
	sha, err := identify(engine, version, Digest(r))
	if err == nil && r.Package != nil {
		err = s.cachePackage(ctx, model.ReleaseKey(engine, version), *r.Package)
	}
	if err != nil {
		return Installed{}, err
	}
	if in, err := s.find(engine, version, sha); !errors.Is(err, ErrNotStaged) {
		return in, err
	}
	in := Installed{Engine: engine, Version: version, SHA256: sha, Package: r.Package, Time: time.Now().UTC(),
		Path: s.path(engine, releaseName(version, sha))}
	source := []any{"sha256", sha}
	if r.Package != nil {
		source = []any{"package", r.Package.Name, "of", r.Package.Version}
		err = place(in, func(dir string) error {
			return errors.Join(writeJSON(filepath.Join(dir, aboutName), map[string]string{"version": version}, 0o644),
				os.Symlink(programs, filepath.Join(dir, programsDir)))
		})
	} else {
		in.Size = r.Archive.Size
		if err = s.placeTarball(ctx, in, r.Archive.URL); errors.Is(err, syscall.ENOSPC) {
			err = NotReady{err}
		}
	}
	if err != nil {
		return Installed{}, err
	}
	s.log.With("engine", engine, "version", version, "path", in.Path).Info("release staged", source...)
	return in, nil
}

// placeTarball downloads the release from url and unpacks it.
func (s *Store) placeTarball(ctx context.Context, in Installed, url string) error {
	tarball, err := s.fetch(ctx, model.Archive{URL: url, SHA256: in.SHA256, Size: in.Size})
	if err != nil {
		return err
	}
	defer tarball.Close()
	err = place(in, func(dir string) error {
		room, err := freeBytes(s.base)
		if err != nil {
			return err
		}
		if err := unpack(ctx, io.NewSectionReader(tarball, 0, in.Size), dir, s.limits, room); errors.Is(err, syscall.ENOSPC) {
			return fmt.Errorf("not enough disk space in %s: %w", s.base, err)
		} else if err != nil {
			return err
		}
		if err := s.check(ctx, in.Engine, in.Version, dir); err != nil {
			return refuse("%w", err)
		}
		return nil
	})
	if err == nil || errors.Is(err, ErrRefused) {
		s.discard(in.SHA256)
	}
	return err
}

// place creates a release's directory with fill and marks it as complete.
func place(in Installed, fill func(dir string) error) error {
	return makeDir(in.Path, func(dir string) error {
		if err := fill(dir); err != nil {
			return err
		}
		return writeJSON(filepath.Join(dir, markName), in, 0o644)
	})
}
