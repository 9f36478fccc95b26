package install

import (
	"context"

	"ferryman"
)

// InstallBeside makes the programs of a staged release usable without making it current. That is
// for a package that does not replace the one in use, such as another major version of PostgreSQL.
// A tarball needs nothing.
func (s *Store) InstallBeside(ctx context.Context, engine, version, digest string) error {
	in, err := s.find(engine, version, digest)
	if err != nil || in.Package == nil || s.checkInstalledVersion(*in.Package) == nil {
		return err
	}
	return s.change(ctx, "install "+engine+" "+version, func() error {
		if now, err := s.Current(engine); err == nil && now.Package != nil && now.Package.Name == in.Package.Name {
			return refuse("package %s would replace the programs of the running version; use packages whose names "+
				"contain the major version, or a tarball (archive)", in.Package.Name)
		}
		return s.install(ctx, ferryman.ReleaseKey(engine, version), *in.Package)
	})
}
