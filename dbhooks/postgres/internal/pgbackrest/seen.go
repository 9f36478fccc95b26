package pgbackrest

import (
	"os"
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
)

// An unmounted file system leaves an empty directory, which looks like a new repository. Only the
// nodes can tell the difference, so each remembers that it has seen its cluster's stanza.

func identify(r dbhooks.Repository) string { return r.Cluster + " " + r.Repository.String() + "\n" }

// StanzaWasSeen reports whether RememberStanza has been called for r.
func StanzaWasSeen(dir string, r dbhooks.Repository) bool {
	text, _ := os.ReadFile(filepath.Join(dir, stanzaSeen)) // absent until then
	return string(text) == identify(r)
}

// RememberStanza records in the directory of the server's scripts that r has the cluster's stanza.
func RememberStanza(dir string, r dbhooks.Repository) {
	if !StanzaWasSeen(dir, r) { // a full disk must not stop backups, and the next call tries again
		_ = atomicfile.Write(filepath.Join(dir, stanzaSeen), []byte(identify(r)), 0o600)
	}
}
