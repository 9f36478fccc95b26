package files

import (
	"os"
	"path/filepath"
	"testing"
)

func TestEnsureWritesOnlyChanges(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "file")
	var before os.FileInfo
	for i, step := range []struct {
		content  string
		replaced bool
	}{{"a", true}, {"a", false}, {"b", true}} {
		if err := Ensure(path, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		got, _ := os.ReadFile(path)
		after, _ := os.Stat(path)
		if replaced := !os.SameFile(before, after); string(got) != step.content || replaced != step.replaced {
			t.Errorf("step %d: got %q, replaced: %t", i, got, replaced)
		}
		before = after
	}
}

func TestReadParametersAcceptsMissingFileButNotCorruptFile(t *testing.T) {
	dir := t.TempDir()
	if p, err := ReadParameters(dir); p != nil || err != nil {
		t.Errorf("without a file: got %v, %v", p, err)
	}
	for content, want := range map[string]string{`{"a":"1"}`: "1", `{"a":"1","b":2}`: "", "": ""} {
		if err := os.WriteFile(filepath.Join(dir, ParametersName), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if p, err := ReadParameters(dir); p["a"] != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %v, %v", content, p, err)
		}
	}
}
