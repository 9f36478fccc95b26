package structure

import (
	"encoding"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ferryman/agent/desiredkey"
	"ferryman/model"
)

// A new key must get a row that says when it is in effect.
func TestEveryDesiredKeyHasOneRow(t *testing.T) {
	t.Parallel()
	rows := slices.Clone(desiredkey.All())
	var walk func(path string, typ reflect.Type)
	walk = func(path string, typ reflect.Type) {
		if typ.Kind() == reflect.Pointer {
			typ = typ.Elem()
		}
		if i := slices.IndexFunc(rows, func(k desiredkey.Key) bool { return k.Path == path }); i >= 0 {
			key := rows[i]
			if (key.Omitted == nil) != (key.Off.Word == "" && key.Off.Default == nil) || key.Added != nil && key.Unsupported == nil {
				t.Errorf("%s needs both Omitted and Off or neither, and Unsupported if it has Added", path)
			}
			if rows = slices.Delete(rows, i, i+1); key.Effect != 0 {
				return
			}
		}
		switch isText := reflect.PointerTo(typ).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()); {
		case typ.Kind() == reflect.Map && typ.Elem().Kind() == reflect.Struct:
			walk(path+".*", typ.Elem())
		case typ.Kind() == reflect.Struct && !isText:
			for field := range typ.Fields() {
				if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "-" {
					walk(strings.TrimPrefix(path+"."+name, "."), field.Type)
				}
			}
		default:
			t.Errorf("nothing says when %s is in effect; give it a row with an Effect in agent/desiredkey", path)
		}
	}
	walk("", reflect.TypeFor[model.Document]())
	for _, key := range rows {
		t.Errorf("%s is listed twice, or is not a key", key.Path)
	}
}

// selectsKeys has the files whose lists say nothing about a key's format, off value, engines or
// effect.
var selectsKeys = []string{
	"agent/source/validate.go",                    // the ranges of durations
	"cmd/agent/internal/commands/changes/copy.go", // what a copy does not inherit
	"cmd/agent/internal/support/review/review.go", // the topics of findings
}

// A second list of keys would miss the next new one.
func TestOnlyOneTableListsDesiredKeys(t *testing.T) {
	t.Parallel()
	const maxKeys = 2
	positions := token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") ||
			filepath.Dir(path) == "agent/desiredkey" || slices.Contains(selectsKeys, path) {
			return err
		}
		file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n.(type) {
			case *ast.CompositeLit, *ast.BasicLit, *ast.CaseClause:
				if keys := listedKeys(n); len(keys) > maxKeys {
					t.Errorf("%s lists %q; add a column to agent/desiredkey instead", positions.Position(n.Pos()), keys)
					return false
				}
			}
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// listedKeys returns the keys with a dot in those strings below n that consist only of keys.
func listedKeys(n ast.Node) (keys []string) {
	if clause, ok := n.(*ast.CaseClause); ok {
		n = &ast.CompositeLit{Elts: clause.List}
	}
	for child := range ast.Preorder(n) {
		if literal, ok := child.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			text, _ := strconv.Unquote(literal.Value)
			if words := strings.Fields(text); !slices.ContainsFunc(words, func(w string) bool { return desiredkey.Get(w).Path == "" }) {
				keys = append(keys, slices.DeleteFunc(words, func(w string) bool { return !strings.Contains(w, ".") })...)
			}
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
