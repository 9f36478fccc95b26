package edit

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

func TestSetGeneration(t *testing.T) {
	for _, tt := range [][2]string{
		{"# generation: 9\ngeneration:  9 # x\r\nnodes: 3", "# generation: 9\ngeneration:  10 # x\r\nnodes: 3"},
		{`{"nodes":3,"generation":"9"}`, `{"nodes":3,"generation":"10"}`},
		{"---\nnodes: 3\n", "---\ngeneration: 10\nnodes: 3\n"},
		{`{"nodes": 3}`, `{"generation": 10, "nodes": 3}`},
	} {
		if got, err := SetGeneration([]byte(tt[0]), 10); err != nil || string(got) != tt[1] {
			t.Errorf("got %q, %v; want %q", got, err, tt[1])
		}
	}
}

func TestCopyComments(t *testing.T) {
	got := CopyComments([]byte("nodes: 5\nrollout:\n  canary: 2\n"),
		[]byte("# size\nnodes: 3 # odd\nrollout: {canary: 1} # slow\n"))
	if want := "# size\nnodes: 5 # odd\nrollout: {canary: 2} # slow\n"; string(got) != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSaveKeepsLinkAndMode(t *testing.T) {
	file := filepath.Join(t.TempDir(), "desired.yaml")
	link := file + ".link"
	err := errors.Join(os.WriteFile(file, nil, 0o400), os.Symlink(file, link), Save(link, []byte("new")))
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(file); err != nil || info.Size() != 3 || info.Mode() != 0o400 {
		t.Errorf("got %+v, %v", info, err)
	}
}

func TestDiffKeepsTheOrderOfAList(t *testing.T) {
	const letters = "abcdefghijkl"
	changes, err := Diff(model.Document{}, model.Document{Database: model.Database{Access: strings.Split(letters, "")}})
	got := ""
	for _, c := range changes {
		got += c.New.(string)
	}
	if err != nil || got != letters {
		t.Errorf("got %q, %v; want %q", got, err, letters)
	}
}

func TestDiffOmitsRulesThatOnlyShift(t *testing.T) {
	rules := func(letters string) model.Document {
		return model.Document{Database: model.Database{Access: strings.Split(letters, "")}}
	}
	for next, want := range map[string]string{"xabc": "+ database.access[0]: x", "ac": "- database.access[1]: b"} {
		if got, err := Diff(rules("abc"), rules(next)); err != nil || len(got) != 1 || got[0].String() != want {
			t.Errorf("abc to %s: got %v, %v; want %s", next, got, err, want)
		}
	}
}
