package apiserver

import (
	"path/filepath"

	"ferryman/internal/host/atomicfile"
)

// removeLeftovers deletes the temporary files of the writes during which the server was killed.
// They may hold secrets. It must run before the server writes anything.
func (c Config) removeLeftovers() {
	for _, dir := range []string{c.Fleet.Dir, c.Fleet.TokensDir, c.Fleet.StateDir} {
		if dir != "" {
			atomicfile.RemoveLeftoversBelow(dir)
		}
	}
	// These files share their directories with other programs.
	for _, path := range []string{c.Document, c.State, c.AdminTokenFile, c.Fleet.Keyring, c.rosterPath()} {
		if resolved, err := filepath.EvalSymlinks(path); path != "" && err == nil {
			atomicfile.RemoveLeftoversOf(resolved)
		}
	}
}
