package nodestatus

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/internal/host/osinfo"
	"ferryman/internal/wait"
	"ferryman/model"
)

// PackagesChanged returns when this host's package manager last changed something.
func PackagesChanged() time.Time { return osinfo.Root("/").PackagesChanged() }

// PackageProbe finds out which of the cluster's extra packages the host has.
type PackageProbe struct {
	State func() model.State
	// Installed returns a package's version, or "". It must judge as the installer does.
	Installed func(name string) (string, error)
	// Modified returns when the package manager last changed something.
	Modified func() time.Time
	// Changed is called when Latest may have changed.
	Changed func()
	Log     *slog.Logger

	latest atomic.Pointer[map[string]bool]

	mu       sync.Mutex // held during the queries
	names    []string
	modified time.Time
}

// Latest returns model.NodeStatus.Packages, which must not be modified.
func (p *PackageProbe) Latest() map[string]bool {
	if has := p.latest.Load(); has != nil {
		return *has
	}
	return nil
}

// Run keeps Latest current until ctx is done. It waits until an update of the host has come to
// rest, because a package is half installed meanwhile.
func (p *PackageProbe) Run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, wait.Tick(interval)) {
		modified := p.Modified()
		p.mu.Lock()
		isCurrent := modified.Equal(p.modified) && slices.Equal(p.wanted(), p.names)
		p.mu.Unlock()
		if !isCurrent && time.Since(modified).Abs() >= interval {
			p.Refresh()
		}
	}
}

// Refresh asks the package manager now.
func (p *PackageProbe) Refresh() {
	defer p.Changed()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.modified, p.names = p.Modified(), p.wanted()
	has := map[string]bool{}
	for _, name := range p.names {
		if version, err := p.Installed(name); err != nil {
			p.Log.Debug("cannot find out whether a package is installed", "package", name, "error", err)
		} else {
			has[name] = version != ""
		}
	}
	p.latest.Store(&has)
}

// wanted returns the sorted names that the planner may ask about.
func (p *PackageProbe) wanted() []string {
	const part = model.PartDatabase
	s := p.State()
	names := slices.Concat(s.Desired(part).Packages, s.Complete[part].Packages, s.Rollout.Part(part).To.Packages)
	slices.Sort(names)
	return slices.Compact(names)
}
