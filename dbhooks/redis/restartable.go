package redis

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Redis reads its configuration, ACL file, certificates and modules when it starts, so a mistake
// in them goes unnoticed until then. Status reports it as a blocker, which prevents planned stops.

// startVerdict says whether the server could start with the inputs that stamp identifies.
type startVerdict struct {
	stamp   string
	problem string
	pending bool // the check did not finish
	at      time.Time
}

// startBlockers is check, but also reports a configuration file that cannot be read.
func (e *Engine) startBlockers(ctx context.Context, program string, parameters map[string]string) ([]string, error) {
	wrong, err := e.check(ctx, program, parameters)
	if _, unreadable := errors.AsType[*fs.PathError](err); unreadable {
		return []string{err.Error()}, nil
	}
	return wrong, err
}

// describeNextStart adds to out why the server could not start again. The agent asks for a status
// just before each stop, so a changed file is tested at once. A test that takes too long is left to
// Tend, or the server would count as hung.
func (e *Engine) describeNextStart(ctx context.Context, program string, out *model.Instance) {
	e.mu.Lock()
	v, tended := e.nextStart, e.tended
	e.mu.Unlock()
	if !tended { // the guard also uses Status, and must not start processes
		return
	}
	if stamp, _ := e.startInputs(program); stamp != v.stamp {
		if deadline, ok := ctx.Deadline(); ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/4)
			defer cancel()
		}
		v = e.checkNextStart(ctx, program)
	}
	blocker := "the changed configuration of Redis is still being tested"
	if !v.pending {
		if v.problem == "" {
			return
		}
		// A blocker that is also a warning would prevent a switchover, which restarts no server.
		blocker = "Redis could not start again: " + v.problem + "; correct that first"
		out.Warnings = append(out.Warnings,
			"the configuration is invalid: "+v.problem+"; correct it, or the next start will fail")
	}
	// A blocker would also prevent the forced clone of a diverged server and the removal of a node,
	// and neither needs a start.
	if cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir); !cluster.Leaving && !out.Diverged {
		out.Blockers = append(out.Blockers, blocker)
	}
}

// tendNextStart completes a check that Status could not, and repeats a failed one, whose cause may
// lie outside the files.
func (e *Engine) tendNextStart(ctx context.Context) {
	e.mu.Lock()
	v, program := e.nextStart, e.drift.program
	e.tended = true
	e.mu.Unlock()
	if v.pending || v.problem != "" && time.Since(v.at) >= compareEvery {
		e.checkNextStart(ctx, program)
	}
}

// checkNextStart tests the configuration of the next start, and remembers the result.
func (e *Engine) checkNextStart(ctx context.Context, program string) startVerdict {
	stamp, parameters := e.startInputs(program)
	v := startVerdict{stamp: stamp, at: time.Now()}
	if stamp != "" {
		wrong, err := e.startBlockers(ctx, program, parameters)
		if err != nil {
			wrong = []string{err.Error()}
		}
		if v.pending = ctx.Err() != nil; !v.pending {
			v.problem = strings.Join(wrong, "; ")
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.nextStart = v
	return v
}

// startInputs returns the parameters of the next start, and a stamp that changes with anything else
// that it reads. The stamp is empty if it reads none of the operator's files: parameters alone were
// tested when they were applied.
func (e *Engine) startInputs(program string) (stamp string, parameters map[string]string) {
	parameters, _ = e.parameters() // Tend reports the error
	lines, err := e.hostDirectives()
	if err != nil {
		return err.Error(), parameters
	}
	lines = withAbsolutePaths(lines, e.homeOf(lines))
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		lines = append(lines, parameter(name, parameters[name]))
	}
	var files string
	for _, d := range withAbsolutePaths(lines, e.cfg.Dir) {
		if slices.Contains(pathDirectives, d.name) && len(d.args) > 0 {
			files += stampFile(d.args[0])
		}
	}
	if files == "" && e.cfg.Extra[ConfigFile] == "" {
		return "", parameters
	}
	return string(render(lines)) + files + program + stampFile(program) + e.cfg.CurrentPassword(), parameters
}

// stampFile returns a text that changes with a file's contents, owner or mode.
func stampFile(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return err.Error()
	}
	stamp := fmt.Sprint(info.Size(), info.ModTime().UnixNano(), info.Mode())
	if sys, ok := info.Sys().(*syscall.Stat_t); ok {
		stamp += fmt.Sprint(" ", sys.Ino, sys.Uid, sys.Gid)
	}
	return stamp
}
