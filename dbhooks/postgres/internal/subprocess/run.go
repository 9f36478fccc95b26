package subprocess

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/child"
	"ferryman/model"
)

// Environment is the base environment of all programs. It keeps their output untranslated.
var Environment = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8", "LC_ALL=C.UTF-8"}

// Shell runs scripts and the user's commands.
const Shell = "/bin/sh"

// Run runs a program to completion and returns its standard output. The program is killed if this
// process dies.
func Run(ctx context.Context, path string, env []string, args ...string) (string, error) {
	var out, stderr bytes.Buffer
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL}, path, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(Environment, env), &out, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// RunLong is like Run, for programs that copy data. Cancellation also kills their children.
func RunLong(ctx context.Context, output *Transcript, path string, env []string, args ...string) error {
	cmd := child.Tool(ctx, 5*time.Second, path, args...) // some tools leave prefetch helpers running
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = slices.Concat(Environment, env), "/", output, output
	if err := fsutil.Ignore(cmd.Run(), exec.ErrWaitDelay); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(path), errors.Join(ctx.Err(), err),
			causeFirst(output.String()))
	}
	return nil
}

var toolError = regexp.MustCompile(`(?m)^\w+: (error|fatal): .*\n?`)

// causeFirst moves the first error of a PostgreSQL tool to the start of its output. Status shows
// only the first and the last line, which are usually about progress and cleaning up.
func causeFirst(output string) string {
	if at := toolError.FindStringIndex(output); at != nil {
		output = strings.TrimSpace(output[at[0]:at[1]]) + "\n" + output[:at[0]] + output[at[1]:]
	}
	return strings.TrimSpace(output)
}

// Transcript keeps the end of a long-running program's output, and its progress.
type Transcript struct {
	mu          sync.Mutex
	text        []byte
	HasProgress bool // the program has printed a --progress line
	done, total model.Bytes
}

// TranscriptLength is how many bytes a Transcript keeps.
const TranscriptLength = 2000

var progressLine = regexp.MustCompile(`(?m)^ *(\d+)/(\d+) kB .*\n`)

func (t *Transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	for _, m := range progressLine.FindAllStringSubmatch(string(t.text), -1) {
		done, _ := strconv.ParseUint(m[1], 10, 64)
		total, _ := strconv.ParseUint(m[2], 10, 64)
		t.HasProgress, t.done, t.total = true, model.Bytes(done<<10), model.Bytes(total<<10)
	}
	t.text = progressLine.ReplaceAll(t.text, nil)
	t.text = t.text[max(0, len(t.text)-TranscriptLength):]
	return len(p), nil
}

// Progress returns the amounts in the last --progress line.
func (t *Transcript) Progress() (done, total model.Bytes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.done, t.total
}

func (t *Transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
