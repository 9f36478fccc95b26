package structure

import (
	"go/scanner"
	"go/token"
	"os"
	"testing"
)

// owners lists identifiers that only one package may use, apart from tests. LockOSThread is among
// them because a goroutine that exits while locked ends its thread, and with it every child that
// was started there with a parent-death signal.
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
