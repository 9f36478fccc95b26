package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ferryman/model"
)

// replaysOldFormats lists state.Apply and what it calls in other packages.
var replaysOldFormats = []string{
	"agent/state/", "model/failover.go", "model/membership.go", "model/state.go", "upgrade/budget.go",
}

// No agent runs below model.OldestFormat, so only the replay of a stored Raft log may ask whether
// the state has one of the formats up to it.
func TestOnlyApplyHasGatesForOldFormats(t *testing.T) {
	t.Parallel()
	files, positions := map[string]*ast.File{}, token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
			files[path], err = parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	old := oldFormatNames(files)
	if len(old) == 0 {
		t.Fatal("model has no constants for old formats")
	}
	gate := regexp.MustCompile(`\b(` + strings.Join(old, "|") + `)\b|\b(State|s)(\(\))?\.Format [<>!=]+ [1-7]\b`)
	for name, file := range files {
		if slices.ContainsFunc(replaysOldFormats, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			continue
		}
		ast.Inspect(file, func(n ast.Node) bool {
			e, ok := n.(*ast.BinaryExpr)
			if ok && gate.MatchString(types.ExprString(e)) {
				t.Errorf("%s tests for a format that every running cluster has; remove the condition", positions.Position(e.Pos()))
				return false
			}
			return true
		})
	}
}

// oldFormatNames returns model's names for the formats up to model.OldestFormat.
func oldFormatNames(files map[string]*ast.File) (names []string) {
	for name, file := range files {
		if filepath.Dir(name) != "model" {
			continue
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if v, ok := n.(*ast.ValueSpec); ok && len(v.Values) == 1 && strings.HasPrefix(v.Names[0].Name, "Format") {
				if format, err := strconv.Atoi(types.ExprString(v.Values[0])); err == nil && format <= model.OldestFormat {
					names = append(names, v.Names[0].Name)
				}
			}
			return true
		})
	}
	return names
}
