package edit

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"ferryman/internal/host/atomicfile"
)

// Draft is the path of a temporary file. Editing the source itself would publish every save.
type Draft string

// NewDraft creates a draft that only the current user can read.
func NewDraft(text []byte) (Draft, error) {
	f, err := os.CreateTemp("", "ferryman-desired-*.yaml")
	if err != nil {
		return "", err
	}
	_, err = f.Write(text)
	return Draft(f.Name()), errors.Join(err, f.Close())
}

// Edit opens the draft in the user's editor and returns its new content.
func (d Draft) Edit(stdin io.Reader, stdout, stderr io.Writer) ([]byte, error) {
	fallback, _ := exec.LookPath("editor") // Debian's default
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), fallback, "vi")
	// By convention the variable holds a shell command, which may have arguments.
	cmd := exec.Command("/bin/sh", "-c", editor+` "$1"`, "sh", string(d))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("editor %q failed: %w; nothing was changed", editor, err)
	}
	return os.ReadFile(string(d))
}

// Save replaces the file at path atomically. It follows a symbolic link, and keeps the owner and
// mode so that the agent can still read a file that root has edited.
func Save(path string, text []byte) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return atomicfile.Write(path, text, 0o644)
	case err != nil:
		return fmt.Errorf("save %s: %w", path, err)
	case !info.Mode().IsRegular():
		return fmt.Errorf("cannot save %s: not a regular file", path)
	}
	owner := info.Sys().(*syscall.Stat_t)
	return atomicfile.Write(path, text, info.Mode().Perm(), atomicfile.Owner(int(owner.Uid), int(owner.Gid)))
}
