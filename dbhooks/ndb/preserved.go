package ndb

import (
	"fmt"

	"ferryman/dbhooks/internal/preserved"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

const preservedInfix = ".set-aside."

// preserve moves a directory aside.
func preserve(dir string) (model.Result, error) {
	to := preserved.NewName(dir + preservedInfix)
	if err := atomicfile.Rename(dir, to); err != nil {
		return model.Result{}, fmt.Errorf("cannot preserve the files in %s: %w", dir, err)
	}
	return model.Result{SetAside: to}, nil
}

// listPreserved returns the earlier contents of dir that preserve has moved, oldest first.
func listPreserved(sizes *preserved.Cache, dir string) []model.Aside {
	return sizes.List(preserved.Find(dir + preservedInfix))
}
