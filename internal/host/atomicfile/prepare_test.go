package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestPreparedFileIsUsedOnlyForItsContent(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	if err := errors.Join(Prepare(path, []byte("stale"), 0o600), Prepare(path, []byte("next"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		content string
		check   error
		want    string
		files   int
	}{
		{"other", nil, "other", 2},
		{"next", os.ErrInvalid, "other", 2},
		{"next", nil, "next", 1},
	} {
		err := Write(path, []byte(step.content), 0o600, UsePrepared(), Check(func() error { return step.check }))
		got, _ := os.ReadFile(path)
		files, _ := os.ReadDir(dir)
		if !errors.Is(err, step.check) || string(got) != step.want || len(files) != step.files {
			t.Errorf("%+v: got %q, %v, files %v", step, got, err, files)
		}
	}
}
