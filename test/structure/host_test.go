package structure

import (
	"go/scanner"
	"go/token"
	"os"
	"testing"
)

// owners maps identifiers to the only package that may use them, apart from tests. LockOSThread is
// listed because a goroutine that exits while locked terminates its thread. That kills every child
// process that the thread started with a parent-death signal.
var owners = map[string]string{
	"SysProcAttr":  "internal/host/child",
	"Pdeathsig":    "internal/host/child",
	"ForkExec":     "internal/host/child",
	"StartProcess": "internal/host/child",
	"LockOSThread": "internal/host/child",
	"Flock":        "internal/host/filelock",
}

func TestProcessAttributesAndLocksHaveOneOwner(t *testing.T) {
	t.Parallel()
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		text, err := os.ReadFile(s.file)
		if err != nil {
			t.Fatal(err)
		}
		file := token.NewFileSet().AddFile(s.file, -1, len(text))
		var tokens scanner.Scanner
		tokens.Init(file, text, nil, 0)
		for at, kind, name := tokens.Scan(); kind != token.EOF; at, kind, name = tokens.Scan() {
			if owner, ok := owners[name]; ok && owner != s.folder {
				t.Errorf("%s uses %s; use %s instead", file.Position(at), name, owner)
			}
		}
	}
}
