package install

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"ferryman/model"
)

// Packages is the host's package manager. Stage and Switch are run by root, which authorizes each
// request itself. The other methods only read.
type Packages interface {
	// Stage caches everything needed to install the package and to roll back to the installed
	// version. It changes nothing else.
	Stage(ctx context.Context, key string, p model.Package) error
	// Switch installs the cached package, even over a newer version. It does not start or stop any
	// service.
	Switch(ctx context.Context, key string, p model.Package) error
	// Kept reports whether the package is cached.
	Kept(p model.Package) bool
	// Installed returns the installed version of a package, or "" if it is missing or partially
	// installed.
	Installed(name string) (string, error)
}

// ErrPackage means that the release is an OS package, but this node cannot install packages.
var ErrPackage = errors.New("installing OS packages requires systemd and `ferryman setup` " +
	"(database.supervisor: systemd); otherwise provide the release as a tarball (archive)")

// Digest returns the key of a release in a Store: the SHA-256 of a tarball, or of a package's name
// and version. It returns "" for an empty release.
func Digest(r model.Release) string {
	switch {
	case r.Archive != nil:
		return strings.ToLower(r.Archive.SHA256)
	case r.Package != nil:
		sum := sha256.Sum256([]byte(r.Digest()))
		return hex.EncodeToString(sum[:])
	}
	return ""
}

// Release returns the identity of the installed release, without its URL.
func (in Installed) Release() model.Release {
	if in.Package != nil {
		return model.Release{Package: in.Package}
	}
	return model.Release{Archive: &model.Archive{SHA256: in.SHA256, Size: in.Size}}
}

// A package's files are where the distribution puts them. Its directory in the store holds
// release.json with the version, and a link to the programs. Engines therefore treat tarballs and
// packages alike, and switching between the two only changes links.
const (
	programs    = "/usr/bin"
	aboutName   = "release.json"
	programsDir = "bin"
)

// cachePackage asks the root installer to cache a package. It does so even if the package is
// installed, to allow a rollback to it, and even if it is cached, to check for new conflicts.
func (s *Store) cachePackage(ctx context.Context, key string, p model.Package) error {
	if s.packages == nil {
		return NotReady{ErrPackage}
	}
	if err := p.Check(); err != nil {
		return err
	}
	if err := s.packages.Stage(ctx, key, p); err != nil || s.packages.Kept(p) {
		return err
	}
	return errors.New("the package installer reported success, but the package is not in its " +
		"cache; see journalctl -u 'ferryman-install@*'")
}

// checkPresent checks that a release's package, if it has one, is either cached or installed.
func (s *Store) checkPresent(p *model.Package) error {
	if p == nil || s.packages == nil || s.packages.Kept(*p) {
		return nil
	}
	if now, err := s.packages.Installed(p.Name); err != nil || now == p.Version {
		return err
	}
	return fmt.Errorf("package %s %s: %w: its cached copy is missing", p.Name, p.Version, ErrNotStaged)
}

// checkInstalledVersion returns an error if the installed version differs from p, after a manual
// change or an interrupted switch.
func (s *Store) checkInstalledVersion(p model.Package) error {
	if s.packages == nil {
		return nil
	}
	now, err := s.packages.Installed(p.Name)
	if err != nil || now == p.Version {
		return err
	}
	return fmt.Errorf("the installed version (%s) of package %s differs from the version that "+
		"Ferryman selected (%s), because of a manual change or an interrupted upgrade; the agent "+
		"will install the selected version when it next starts the database",
		cmp.Or(now, "none"), p.Name, p.Version)
}

// install installs the package and verifies the result.
func (s *Store) install(ctx context.Context, key string, p model.Package) error {
	if s.packages == nil {
		return NotReady{ErrPackage}
	}
	if err := s.packages.Switch(ctx, key, p); err != nil {
		return err
	}
	return s.checkInstalledVersion(p)
}
