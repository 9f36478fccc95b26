package nodestatus

import (
	"context"
	"crypto/rand"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/runner"
	"ferryman/internal/host/filelock"
	"ferryman/internal/host/osinfo"
	"ferryman/internal/host/proc"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	interval = 5 * time.Second
	// scanInterval is how often the mappings of the databases are read, which can take a server's
	// memory lock for a moment.
	scanInterval = 30 * time.Second
	queryTimeout = 20 * time.Second
	// permissionInterval is how often permissions that were in order are tried again.
	permissionInterval = 10 * time.Minute
	polkitRules        = "/etc/polkit-1/rules.d"
)

// HostProbe polls the host.
type HostProbe struct {
	Instance config.Instance
	Services []runner.Service
	// Running returns the status of the node's services.
	Running func() []model.ServiceStatus
	// Turn returns the node's turn in its copy of the state.
	Turn func() model.Turn
	// Problems tries the permissions of the agent and the guard.
	Problems func(context.Context) []string
	// Changed is called when Latest changes.
	Changed func()
	Log     *slog.Logger

	latest                  atomic.Pointer[model.HostStatus]
	scanned, queried, tried time.Time
}

// Latest returns the last observation, which must not be modified. It is nil before the first.
func (p *HostProbe) Latest() *model.HostStatus { return p.latest.Load() }

// Run keeps Latest current until ctx is done.
func (p *HostProbe) Run(ctx context.Context) {
	boot, err := proc.BootID()
	if err != nil {
		p.Log.Warn("cannot read the host's boot ID, so this host cannot take turns", "error", err)
		return
	}
	host := model.HostStatus{Boot: boot + containerBoot(p.Instance.RunDir()), Memory: model.Bytes(proc.MemoryLimit())}
	for ; ctx.Err() == nil; wait.Sleep(ctx, wait.Tick(interval)) {
		if host = p.observe(ctx, host); !reflect.DeepEqual(&host, p.Latest()) {
			p.latest.Store(new(host))
			p.Changed()
		}
	}
}

// containerBoot tells the boots of a system container apart: the unit's own /proc shows the
// kernel's boot ID instead of the container's. It returns "" without a runtime directory.
func containerBoot(runDir string) string {
	link := filepath.Join(runDir, "boot")
	_ = os.Symlink("-"+rand.Text(), link) // fails if an earlier agent has made it in this boot
	id, _ := os.Readlink(link)
	return id
}

// observe returns host with the parts that are due read again.
func (p *HostProbe) observe(ctx context.Context, host model.HostStatus) model.HostStatus {
	const root osinfo.Root = "/"
	// A holder takes the lock before it asks for its turn, so the turn must be read first.
	if host.AbandonedTurn = p.Turn().Token; host.AbandonedTurn != "" && !filelock.AreTurnsFree(filelock.TurnsPath) {
		host.AbandonedTurn = ""
	}
	host.UpdateProgram = exists(installer.UpdateProgram(p.Instance))
	host.Relocates = slices.ContainsFunc(p.Services,
		func(s runner.Service) bool { return s.Misplaced != nil && s.Misplaced() != "" })
	if p.permissionsDue(len(host.Problems) > 0) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		p.tried = time.Now()
		host.Problems = p.Problems(ctx)
	}
	if time.Since(p.scanned) < scanInterval {
		return host
	}
	var pids []int
	for _, svc := range p.Running() {
		pids = append(pids, svc.Instance.PID)
	}
	p.scanned = time.Now()
	host.System, host.Kernel = root.System(), root.Kernel()
	host.RebootPending, host.DeletedLibraries = root.RebootPending(), root.DeletedLibraries(pids...)
	if changed := root.PackagesChanged(); !changed.Equal(p.queried) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		if packages, err := root.Packages(ctx); err != nil {
			p.Log.Debug("cannot list the installed packages", "error", err)
		} else {
			host.Packages, p.queried = packages, changed
		}
	}
	return host
}

// permissionsDue reports whether to try the permissions again.
func (p *HostProbe) permissionsDue(denied bool) bool {
	if since := time.Since(p.tried); since >= permissionInterval || denied && since >= scanInterval {
		return true
	}
	// polkit takes a moment to load changed rules.
	info, err := os.Stat(polkitRules)
	return err == nil && p.tried.Before(info.ModTime().Add(time.Second)) && info.ModTime().Before(time.Now())
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
