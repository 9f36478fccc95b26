package onhost

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/rpc"
	"ferryman/internal/text/redact"
	"ferryman/model"
	"ferryman/render"
	"ferryman/upgrade/install"
)

// BundleSource is the host to collect from.
type BundleSource struct {
	Version string
	// Config holds the defaults if the configuration cannot be read; ConfigErr then says why.
	Config    config.Config
	ConfigErr error
	// Call runs a function with a connection to the local agent.
	Call func(func(context.Context, *rpc.ControlClient) error) error
}

// CollectBundle gathers everything that is available.
func CollectBundle(ctx context.Context, from BundleSource) *BundleWriter {
	cfg, err := from.Config, from.ConfigErr
	b := &BundleWriter{at: time.Now(), secrets: secretsOf(cfg)}
	b.text("versions.txt", versions(from.Version), nil)
	var raw []byte
	if err == nil {
		raw, err = config.Marshal(cfg.Redacted())
	}
	b.text("config.yaml", raw, err)
	node := cmp.Or(b.collectAgent(from), cfg.Node.Name, "node")
	b.FileName = fmt.Sprintf("ferryman-debug-%s-%s.tar.gz", node, b.at.UTC().Format("20060102T150405Z"))
	b.collectMonitoring(ctx, cfg.Telemetry.Listen)
	b.collectHost(ctx, cfg)
	return b
}

// collectAgent collects the local agent's reports and returns the node's name.
func (b *BundleWriter) collectAgent(from BundleSource) string {
	var local rpc.LocalReport
	err := from.Call(func(ctx context.Context, client *rpc.ControlClient) (err error) {
		local, err = client.Local(ctx)
		return err
	})
	b.data("local.json", local, err)
	if err != nil {
		b.Missing = append(b.Missing,
			errors.New("report.json, status.txt, events.txt, raft.json, goroutines.txt: the agent did not respond"))
		return ""
	}
	err = from.Call(func(ctx context.Context, client *rpc.ControlClient) error {
		d, err := client.Debug(ctx)
		if err != nil {
			return err
		}
		b.text("goroutines.txt", []byte(d.Goroutines), nil)
		d.Goroutines = ""
		b.data("raft.json", d, nil)
		return nil
	})
	if err != nil {
		b.Missing = append(b.Missing, fmt.Errorf("raft.json, goroutines.txt: %w", err))
	}
	err = from.Call(func(ctx context.Context, client *rpc.ControlClient) error {
		r, err := client.ReportNow(ctx)
		if err == nil {
			r, err = redact.Copy(r) // the tables do not say which of their values are secret
		}
		if err != nil {
			return err
		}
		b.data("report.json", r, nil)
		var status, events bytes.Buffer
		err = render.Status(&status, r, render.Options{})
		b.text("status.txt", status.Bytes(), err)
		err = render.Events(&events, r, render.Options{})
		b.text("events.txt", events.Bytes(), err)
		return nil
	})
	if err != nil {
		b.Missing = append(b.Missing, fmt.Errorf("report.json, status.txt, events.txt: %w", err))
	}
	return local.Status.Name
}

// collectTimeout limits each part of the collection.
const collectTimeout = 10 * time.Second

// collectMonitoring fetches the monitoring endpoints, under one deadline because a hung agent
// answers none of them.
func (b *BundleWriter) collectMonitoring(ctx context.Context, listen string) {
	if listen == "" {
		b.Missing = append(b.Missing, errors.New("metrics.txt, livez.txt, readyz.txt: telemetry.listen is not set"))
		return
	}
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	for _, path := range []string{"metrics", "livez", "readyz"} {
		raw, err := get(ctx, listen, path)
		b.text(path+".txt", raw, err)
	}
}

func get(ctx context.Context, listen, path string) ([]byte, error) {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return nil, err
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "localhost"
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet,
		"http://"+net.JoinHostPort(host, port)+"/"+path+"?verbose", nil)
	if err != nil {
		return nil, err
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}} // no proxy: the target is local
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(io.LimitReader(response.Body, maxTail))
}

// collectHost collects the files on this host, whether or not an agent is running.
func (b *BundleWriter) collectHost(ctx context.Context, cfg config.Config) {
	trial := install.TrialFile(agent.StoreDir(cfg), model.AgentEngine)
	b.collectPart(ctx, "the files in "+cfg.DataDir, func(_ context.Context, b *BundleWriter) {
		for _, name := range []string{"journal.json", "contacts.json", "trust.json"} {
			b.addStateFile(name, filepath.Join(cfg.DataDir, name))
		}
		b.addStateFile("trial.json", trial)
	})
	b.collectPart(ctx, "the state files of the fencing watchdog (ferryman-guard) and the package installer",
		func(_ context.Context, b *BundleWriter) {
			b.addStateFile("installer/trust.json", filepath.Join(installer.StateDirOf(cfg.Instance), "trust.json"))
			results, _ := filepath.Glob(filepath.Join(installer.StateDirOf(cfg.Instance), "results", "*.json"))
			for _, path := range results {
				b.addStateFile("installer/"+filepath.Base(path), path)
			}
			guard := agent.GuardDir(cfg)
			for _, name := range []string{"state.json", "spec.json"} {
				b.addStateFile("guard/"+name, filepath.Join(guard, name))
			}
			b.tail("guard/guard.log", filepath.Join(guard, "guard.log"))
		})
	installs := cfg.Instance.InstallerPrefix() + "*.service"
	units := []string{cfg.Instance.AgentUnit(), cfg.Instance.GuardUnit()}
	b.collectOwnLog(ctx, cfg)
	b.collectServerLogs(ctx, cfg)
	var data []string
	for _, db := range cfg.All() {
		data = append(data, cmp.Or(db.DataDir, cfg.DataDir))
		if db.Unit != "" {
			units = append(units, db.Unit)
		}
	}
	b.addCommandOutput(ctx, "units.txt",
		append(append([]string{"systemctl", "--no-pager", "show", "--property", unitProperties}, units...),
			installs)...)
	b.addCommandOutput(ctx, "unit-files.txt", append([]string{"systemctl", "--no-pager", "cat"}, units...)...)
	b.addCommandOutput(ctx, "files.txt",
		append(append([]string{"ls", "-lAn", "--time-style=full-iso"}, data...), cfg.DataDir, filepath.Dir(trial))...)
	b.addCommandOutput(ctx, "disks.txt", "df", "-P", "-B1M")
	b.addCommandOutput(ctx, "sockets.txt", "ss", "-ntap")
	for _, name := range []string{"uptime", "loadavg", "meminfo"} {
		b.tail("host/"+name, filepath.Join("/proc", name))
	}
}

// logOf returns the name of a service's server log in the bundle.
func logOf(cfg config.Config, db config.Database) string {
	if len(cfg.All()) > 1 {
		return "database/" + db.Slot + ".log"
	}
	return "database.log"
}

// collectPart runs one part of the collection with a timeout. The part is cancelled slightly
// earlier, so that it can return partial results. One that blocks on a hung disk is abandoned.
func (b *BundleWriter) collectPart(ctx context.Context, what string, part func(context.Context, *BundleWriter)) {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	end, _ := ctx.Deadline()
	within, ended := context.WithDeadline(ctx, end.Add(-time.Until(end)/10))
	defer ended()
	own, done := BundleWriter{secrets: b.secrets, lines: b.lines}, make(chan struct{})
	go func() {
		part(within, &own)
		close(done)
	}()
	select {
	case <-done:
		b.files, b.Missing = append(b.files, own.files...), append(b.Missing, own.Missing...)
	case <-ctx.Done():
		b.Missing = append(b.Missing, fmt.Errorf("%s: timed out: %w", what, ctx.Err()))
	}
}

// unitProperties are the unit properties to collect. The environment is omitted because it may
// contain secrets.
const unitProperties = "Id,LoadState,ActiveState,SubState,Result,UnitFileState,FragmentPath,DropInPaths," +
	"NeedDaemonReload,InvocationID,MainPID,NRestarts,ExecMainCode,ExecMainStatus," +
	"ActiveEnterTimestamp,InactiveEnterTimestamp,StatusText,User,Restart,MemoryCurrent,TasksCurrent,ControlGroup"

// addCommandOutput adds the output of a command, even if it failed.
func (b *BundleWriter) addCommandOutput(ctx context.Context, name string, command ...string) {
	b.collectPart(ctx, name, func(ctx context.Context, b *BundleWriter) {
		out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
		if len(out) > 0 {
			err = nil // the output describes any failure
		} else if err == nil {
			err = fmt.Errorf("%s produced no output", command[0])
		}
		b.text(name, out[:min(len(out), maxTail)], err)
	})
}

// addStateFile adds a JSON file from the data directory.
func (b *BundleWriter) addStateFile(name, path string) {
	raw, err := os.ReadFile(path)
	if err == nil && !json.Valid(raw) {
		b.text(name, raw, nil) // a corrupt file is useful for diagnosis
		return
	}
	b.data(name, json.RawMessage(raw), err)
}

// addJournal adds the latest journal entries of units.
func (b *BundleWriter) addJournal(ctx context.Context, name string, units ...string) {
	args := []string{"--lines", "5000", "--no-pager", "--quiet", "--output", "short-iso-precise"}
	for _, unit := range units {
		args = append(args, "--unit", unit)
	}
	b.collectPart(ctx, name, func(ctx context.Context, b *BundleWriter) {
		out, err := exec.CommandContext(ctx, "journalctl", args...).Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			err = fmt.Errorf("journalctl: %w: %s", err, strings.TrimSpace(string(exit.Stderr)))
		}
		if err == nil && len(bytes.TrimSpace(out)) == 0 {
			err = errors.New("the journal has no entries for this unit that the current user can read")
		}
		b.text(name, out[max(0, len(out)-maxTail):], err)
	})
}

func versions(version string) []byte {
	var out strings.Builder
	fmt.Fprintf(&out, "ferryman %s\n%s %s/%s\n", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	for _, path := range []string{"/proc/version", "/etc/os-release"} {
		if raw, err := os.ReadFile(path); err == nil {
			out.Write(raw)
		}
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			fmt.Fprintln(&out, m.Path, m.Version)
		}
	}
	return []byte(out.String())
}
