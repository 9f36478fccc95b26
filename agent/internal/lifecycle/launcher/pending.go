package launcher

import (
	"context"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/internal/wait"
)

// RestartRequiredFile names a version that the package manager installed while this agent was
// running. packaging/scripts/postinst writes it, and the next start of the unit removes it.
const RestartRequiredFile = "/run/ferryman-restart-required"

const pendingPoll = 5 * time.Second

// PendingUpgrade tracks a package upgrade that takes effect when the agent restarts.
type PendingUpgrade struct {
	Running string // the version of this agent
	File    string // RestartRequiredFile, or its variant for a named instance
	Changed func()

	version atomic.Pointer[string]
}

// Version returns the installed version that awaits a restart, or "".
func (p *PendingUpgrade) Version() string {
	if v := p.version.Load(); v != nil {
		return *v
	}
	return ""
}

// Run keeps Version current until ctx is done.
func (p *PendingUpgrade) Run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, pendingPoll) {
		if v := pendingVersion(p.File, p.Running); v != p.Version() {
			p.version.Store(&v)
			p.Changed()
		}
	}
}

func pendingVersion(file, running string) string {
	raw, err := os.ReadFile(file)
	version := strings.TrimSpace(string(raw))
	if err != nil || version == running {
		return ""
	}
	return version
}
