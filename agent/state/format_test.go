package state_test

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

var update = flag.Bool("update", false, "rewrite the file of the current, unreleased format")

// Entries use the state's format, so that older agents can read them until the format is raised.
// Such an agent stops at the entry that raises it.
func TestEntriesHaveTheFormatOfTheState(t *testing.T) {
	t.Parallel()
	raise := transitions(change{Kind: model.TransitionRaiseFormat, Format: state.Format + 1})
	for name, tt := range map[string]struct {
		s    model.State
		c    command
		want uint32
	}{
		"the first entry has the bootstrap node's format": {model.State{}, command{Bootstrap: &state.Bootstrap{Cluster: "c-1", Format: 3}}, 3},
		"an ordinary entry has the state's format":        {model.State{Format: 7}, ask(model.RequestPause, nil), 7},
		"an entry that raises the format has the new one": {model.State{Format: state.Format}, raise, state.Format + 1},
	} {
		data, err := state.Encode(tt.s, tt.c)
		if err != nil || uint32(data[0]) != tt.want {
			t.Errorf("%s: format %d, %v; want %d", name, data[0], err, tt.want)
		}
	}
	s, failed := newStore(t)
	data, err := state.Encode(model.State{Format: state.Format}, raise)
	if a := s.Apply(9, data).(state.Applied); err != nil || a.Err == nil || *failed == nil {
		t.Errorf("an agent that supports format %d applied the change to %d: %v, %v, %v", state.Format, state.Format+1, err, a.Err, *failed)
	}
	snap, err := s.Snapshot()
	if err != nil || !strings.HasPrefix(string(snap), `{"format":0,`) {
		t.Errorf("a snapshot of a state without a format: %s, %v", snap, err)
	}
}

// An older agent that still runs would stop at the fields that this build writes.
func TestOutdatedStateTakesOnlyTheEntryThatRaisesItsFormat(t *testing.T) {
	t.Parallel()
	old := model.State{Format: model.OldestFormat - 1}
	if _, err := state.Encode(old, ask(model.RequestPause, nil)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a request: got %v, want it to be retried later", err)
	}
	if _, err := state.Encode(old, transitions(change{Kind: model.TransitionRaiseFormat, Format: model.OldestFormat})); err != nil {
		t.Error(err)
	}
}

// Each format is described by a file in testdata. The file must not change after its release: a new
// field needs a new format.
func TestFormatMatchesItsGoldenFile(t *testing.T) {
	t.Parallel()
	file := fmt.Sprintf("testdata/format-%d.txt", state.Format)
	got := "command\n" + fields(reflect.TypeFor[state.Command](), 1) + "state\n" + fields(reflect.TypeFor[model.State](), 1) + "words\n" + stringConstants(t)
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if canonical(got) != canonical(string(want)) {
		t.Errorf("the fields or constants of commands or the state differ from %s, so older agents cannot read them. Raise state.Format, write the file of the new format, "+
			"use new fields only if State.Format allows them, and omit them when empty (omitempty, omitzero), because older agents stop at an unknown field. The current format is:\n%s", file, got)
	}
}

// canonical sorts the constants in a format's description. They are listed by source file, and
// their order means nothing.
func canonical(text string) string {
	structs, constants, _ := strings.Cut(text, "\nwords\n")
	return structs + "\n" + strings.Join(slices.Sorted(strings.Lines(constants)), "")
}

// Each format keeps every field of the previous one, so that data from older agents stays readable.
func TestEachFormatIncludesThePreviousOne(t *testing.T) {
	t.Parallel()
	for format := uint32(1); format < state.Format; format++ {
		before, err := os.ReadFile(fmt.Sprintf("testdata/format-%d.txt", format))
		if err != nil {
			t.Fatal(err)
		}
		after, err := os.ReadFile(fmt.Sprintf("testdata/format-%d.txt", format+1))
		if err != nil {
			t.Fatal(err)
		}
		rest := strings.Split(canonical(string(after)), "\n")
		for line := range strings.Lines(canonical(string(before))) {
			i := slices.Index(rest, strings.TrimSuffix(line, "\n"))
			if i < 0 {
				t.Fatalf("format %d has no %q, or has it elsewhere than format %d", format+1, strings.TrimSpace(line), format)
			}
			rest = rest[i+1:]
		}
	}
}

// fields returns the JSON fields of a type, one per line, with nested fields indented.
func fields(of reflect.Type, depth int) (out string) {
	for _, f := range reflect.VisibleFields(of) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name = cmp.Or(name, f.Name); name == "-" || !f.IsExported() || f.Anonymous && name == f.Name {
			continue
		}
		kind, inner := shape(f.Type)
		if options == "" {
			kind += ", always"
		}
		out += strings.Repeat("  ", depth) + name + " " + kind + "\n"
		if inner != nil {
			out += fields(inner, depth+1)
		}
	}
	return out
}

// stringConstants returns the values of the typed string constants in package model, such as
// operations, transitions, requests and statuses.
func stringConstants(t *testing.T) (out string) {
	t.Helper()
	files, err := filepath.Glob("../../model/*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			spec, ok := n.(*ast.ValueSpec)
			if !ok || len(spec.Values) != 1 {
				return true
			}
			of, named := spec.Type.(*ast.Ident)
			if text, ok := spec.Values[0].(*ast.BasicLit); ok && named && text.Kind == token.STRING &&
				ast.IsExported(of.Name) && of.Name != "EventCode" { // no agent rejects an unknown code
				out += "  " + of.Name + " " + text.Value + "\n"
			}
			return true
		})
	}
	return out
}

// shape returns a type's JSON kind and the struct type that it contains, if any.
func shape(of reflect.Type) (string, reflect.Type) {
	switch of.Kind() {
	case reflect.Pointer:
		return shape(of.Elem())
	case reflect.Slice, reflect.Array:
		if of.Elem().Kind() == reflect.Uint8 {
			return "bytes", nil
		}
		kind, inner := shape(of.Elem())
		return "list of " + kind, inner
	case reflect.Map:
		kind, inner := shape(of.Elem())
		return "map to " + kind, inner
	}
	if of == reflect.TypeFor[model.Policy]() || of == reflect.TypeFor[model.FailoverPolicy]() || of == reflect.TypeFor[model.TLSPolicy]() {
		return "object", of // their encoders only keep explicit zeros
	}
	if slices.ContainsFunc([]reflect.Type{reflect.TypeFor[json.Marshaler](), reflect.TypeFor[encoding.TextMarshaler]()}, of.Implements) {
		return strings.ToLower(of.Name()), nil
	}
	if of.Kind() == reflect.Struct && of != reflect.TypeFor[time.Time]() {
		return "object", of
	}
	return of.Kind().String(), nil
}
