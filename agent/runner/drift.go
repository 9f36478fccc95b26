package runner

import (
	"context"
	"fmt"
	"time"

	"ferryman/internal/wait"
	"ferryman/upgrade/install"
)

// driftEvery is how often the installed package is compared with the selected one between steps.
const driftEvery = time.Minute

func (w *watcher) watchDrift(ctx context.Context) {
	for pause(ctx, wait.Tick(driftEvery)) == nil {
		_, _ = w.currentRelease() // observeStore reports errors
	}
}

// currentRelease returns the service's release, and updates the warnings about its packages.
func (w *watcher) currentRelease() (install.Installed, error) {
	in, err := w.r.deps.Store.CurrentOf(w.svc.Service.Engine, w.svc.Slot)
	var warnings []string
	if w.svc.Misplaced != nil {
		if text := w.svc.Misplaced(); text != "" {
			warnings = append(warnings, text)
		}
	}
	if in.Drift != "" {
		warnings = append(warnings, fmt.Sprintf("package %s %s was installed manually and is started in place of %s; "+
			"publish that version in the desired state, or install %[3]s again", in.Package.Name, in.Drift, in.Package.Version))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drift = warnings
	return in, err
}

// manualUpgradeTime limits the wait for a package manager, which may be busy with something else.
const manualUpgradeTime = 5 * time.Minute

// awaitManualUpgrade waits while the package manager is running and the service's package is
// unusable, as when an operator is upgrading it. Calling the installer then would undo that
// upgrade, and keep the server down until the package manager's whole transaction ends.
func (w *watcher) awaitManualUpgrade(ctx context.Context) error {
	for end := time.Now().Add(manualUpgradeTime); w.r.deps.ManagerIsBusy() && time.Now().Before(end); {
		_, unusable := w.currentRelease()
		if unusable == nil {
			break
		}
		if err := pause(ctx, w.r.deps.Busy); err != nil {
			return fmt.Errorf("cannot start %s while the package manager is running: %w: %w", w.svc.Slot, err, unusable)
		}
	}
	return nil
}
