package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"ferryman"
	"ferryman/internal/atomicfile"
)

const (
	currentLink  = "current"
	previousLink = "previous"
)

// errHostProgram is ErrNone for a link that selects the host's program.
var errHostProgram = fmt.Errorf("%w", ErrNone)

// Current returns the selected release, or [ErrNone] before the first switch. For a package, it
// also checks that the version, or a patch release of it, is installed.
func (s *Store) Current(engine string) (Installed, error) {
	in, err := s.linked(engine, currentLink)
	if err == nil {
		err = s.checkCurrent(&in)
	}
	return in, err
}

// serviceLink returns the name of a link for one of several services with the same engine. Versions
// never contain "@".
func serviceLink(link, slot string) string { return link + "@" + slot }

// CurrentOf returns the release that SwitchOf selected for a service, or else the engine's current
// release.
func (s *Store) CurrentOf(engine, slot string) (Installed, error) {
	in, err := s.linked(engine, serviceLink(currentLink, slot))
	if errors.Is(err, ErrNone) && !errors.Is(err, errHostProgram) {
		return s.Current(engine)
	}
	if err == nil {
		err = s.checkCurrent(&in)
	}
	return in, err
}

// Previous returns the release that was current before, or [ErrNone] before the second switch.
func (s *Store) Previous(engine string) (Installed, error) { return s.linked(engine, previousLink) }

func (s *Store) linked(engine, link string) (Installed, error) {
	name, err := os.Readlink(filepath.Join(s.engineDir(engine), link))
	if errors.Is(err, fs.ErrNotExist) {
		return Installed{}, fmt.Errorf("%s release of %s: %w", link, engine, ErrNone)
	}
	if err != nil {
		return Installed{}, fmt.Errorf("%s release of %s: %w", link, engine, err)
	}
	if name == asInstalled {
		return Installed{}, fmt.Errorf("%s release of %s: %w", link, engine, errHostProgram)
	}
	in, err := s.installed(engine, name)
	if err != nil {
		return Installed{}, fmt.Errorf("%s release of %s: %w", link, engine, err)
	}
	return in, nil
}

// Switch makes a staged release current, atomically and durably. Running programs are not affected.
// A package is installed first if the host has another version, unless the release is current
// already and that version is a patch release of it. To roll back, switch to Previous.
// An empty version selects the program installed on the host. Switch returns [ErrNotStaged] if the
// release is missing or incomplete.
func (s *Store) Switch(ctx context.Context, engine, version, digest string) error {
	return s.switchLinks(ctx, engine, version, digest, currentLink, previousLink)
}

// SwitchOf is Switch for one of several services with the same engine. The other services keep
// their releases, unless they use another version of the same package, which is replaced for them
// too.
func (s *Store) SwitchOf(ctx context.Context, engine, slot, version, digest string) error {
	return s.switchLinks(ctx, engine, version, digest, serviceLink(currentLink, slot), serviceLink(previousLink, slot))
}

// Alone declares a service to be the only one with its engine. Its release becomes the engine's
// current release, where agents without multi-service support look for it.
func (s *Store) Alone(ctx context.Context, engine, slot string) error {
	leave, err := s.lockFiles(ctx)
	if err != nil {
		return err
	}
	defer leave()
	dir := s.engineDir(engine)
	name, err := os.Readlink(filepath.Join(dir, serviceLink(currentLink, slot)))
	if err == nil {
		err = s.link(engine, currentLink, name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("current release of %s: %w", engine, err)
	}
	others, err := filepath.Glob(filepath.Join(dir, serviceLink("*", "*")))
	for _, link := range others {
		err = errors.Join(err, os.Remove(link))
	}
	return err
}

func (s *Store) switchLinks(ctx context.Context, engine, version, digest, current, previous string) error {
	if in, err := s.find(engine, version, digest); err == nil {
		if now, err := s.linked(engine, current); err == nil && now.Path == in.Path && s.checkCurrent(&in) == nil {
			return nil // without the lock, so that a download cannot delay restarting a crashed database
		}
	}
	leave, err := s.lockFiles(ctx)
	if err != nil {
		return fmt.Errorf("switch to %s %s: %w", engine, version, err)
	}
	defer leave()
	if version == "" {
		return s.link(engine, current, asInstalled)
	}
	in, err := s.find(engine, version, digest)
	if err != nil {
		return fmt.Errorf("switch to %s %s: %w", engine, version, err)
	}
	// A damaged current release, such as a deleted directory, must not prevent the switch.
	now, err := os.Readlink(filepath.Join(s.engineDir(engine), current))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("switch to %s %s: %w", engine, version, err)
	}
	name := filepath.Base(in.Path)
	if in.Package != nil && (now != name || s.checkInstalledVersion(*in.Package) != nil) {
		if err := s.install(ctx, ferryman.ReleaseKey(engine, version), *in.Package); err != nil {
			return fmt.Errorf("switch to %s %s, package %s %s: %w", engine, version, in.Package.Name, in.Package.Version, err)
		}
	}
	if now != name {
		if now != "" {
			// Link previous first, so that a rollback is always possible.
			if err := s.link(engine, previous, now); err != nil {
				return fmt.Errorf("switch to %s %s: %w", engine, version, err)
			}
		}
		if err := s.link(engine, current, name); err != nil {
			return fmt.Errorf("switch to %s %s: %w", engine, version, err)
		}
		s.log.Info("release switched", "engine", engine, "version", version, "from", now, "to", name)
	}
	if in.Package == nil {
		return nil
	}
	if err := s.switchOtherServices(in); err != nil {
		return fmt.Errorf("cannot switch this node's other services to release %s %s (package %s %s): %w",
			engine, version, in.Package.Name, in.Package.Version, err)
	}
	return nil
}

// switchOtherServices makes a package current for every service that has another version of it.
func (s *Store) switchOtherServices(in Installed) error {
	links, err := filepath.Glob(filepath.Join(s.engineDir(in.Engine), serviceLink(currentLink, "*")))
	if err != nil {
		return err
	}
	for _, link := range append(links, currentLink) {
		link = filepath.Base(link)
		old, err := s.linked(in.Engine, link)
		if err != nil || old.Package == nil || old.Package.Name != in.Package.Name || old.Path == in.Path {
			continue // an unreadable release does not count as this package
		}
		if err := s.link(in.Engine, link, filepath.Base(in.Path)); err != nil {
			return err
		}
	}
	return nil
}

// link replaces a symbolic link atomically and durably.
func (s *Store) link(engine, link, name string) error {
	dir := s.engineDir(engine)
	tmp := filepath.Join(dir, tempPrefix+link)
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Symlink(name, tmp); err != nil {
		return err
	}
	return atomicfile.Rename(tmp, filepath.Join(dir, link))
}
