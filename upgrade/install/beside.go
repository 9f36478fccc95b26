package install

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"ferryman/model"
)

// besideLink points to the release that InstallBeside has installed, until Switch selects it.
const besideLink = "beside"

// InstallBeside makes the programs of a staged release usable without making it current. That is
// for a package that does not replace the one in use, such as another major version of PostgreSQL.
// A later Switch to it needs no package manager. A tarball needs nothing.
func (s *Store) InstallBeside(ctx context.Context, engine, version, digest string) error {
	in, err := s.find(engine, version, digest)
	if err == nil && s.checkBeside != nil {
		err = s.checkBeside(ctx)
	}
	if err != nil || in.Package == nil || s.isInstalledBeside(in) {
		return err
	}
	return s.change(ctx, "install "+engine+" "+version, func() error {
		if now, _ := s.linked(engine, currentLink); now.Package != nil && now.Package.Name == in.Package.Name {
			return fmt.Errorf("%w: package %s would replace the programs of the running version, but a major "+
				"upgrade needs both; use packages whose names contain the major version, or a tarball (archive)",
				model.ErrRefused, in.Package.Name)
		}
		// Call install even if the operator has installed the package, to hold it against upgrades.
		if err := s.install(ctx, model.ReleaseKey(engine, version), *in.Package); err != nil {
			return err
		}
		return s.link(engine, besideLink, filepath.Base(in.Path))
	})
}

// isInstalledBeside reports whether InstallBeside has installed a package release, and the host
// still has it.
func (s *Store) isInstalledBeside(in Installed) bool {
	name, _ := s.readLink(in.Engine, besideLink)
	return name == filepath.Base(in.Path) && s.checkInstalledVersion(*in.Package) == nil
}

// forgetBeside makes the next switch to any package ask the package manager again.
func (s *Store) forgetBeside(engine string) error {
	return ignoreMissing(os.Remove(s.path(engine, besideLink)))
}
