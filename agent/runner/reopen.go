package runner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"ferryman/agent/state/proof"
	"ferryman/dbhooks"
	"ferryman/internal/wait"
	"ferryman/model"
)

// reopenEvery is how often a primary without a Raft leader checks whether it has restarted.
const reopenEvery = time.Second

// reopenWithoutLeader lets a primary that restarts during a suspension accept writes again, as an
// unmanaged server would. Only an agent that has seen it accept writes in this epoch may do so.
func (w *watcher) reopenWithoutLeader(ctx context.Context) {
	locator, ok := w.svc.Engine.(dbhooks.PeerLocator)
	if !ok || w.r.deps.State == nil || w.r.deps.Self == nil {
		return
	}
	var reported string
	for pause(ctx, wait.Tick(reopenEvery)) == nil {
		if !w.r.deps.CaughtUp() { // an older state can have a suspension that has ended
			continue
		}
		s, in := w.r.deps.State(), w.status().Current()
		switch {
		case s.Suspension == nil || s.Primary.Node != w.r.deps.Self() || in.Writable:
			reported = ""
		case w.writableIn.Load() == s.Primary.Epoch && in.Running && in.Unobservable == "" && !w.r.deps.HasLeader():
			if err := w.reopen(ctx, locator); err == nil {
				w.r.log.Info("the restarted primary accepts writes again without a Raft leader", "service", w.svc.Slot)
			} else if err.Error() != reported {
				reported = err.Error()
				w.r.log.Warn("the restarted primary accepts no writes; start a majority of the agents", "cause", err)
			}
		}
	}
}

func (w *watcher) reopen(ctx context.Context, locator dbhooks.PeerLocator) error {
	ctx, end, err := w.beginUnplanned(ctx)
	if err != nil {
		return err
	}
	defer end()
	defer w.requestObservation()
	replicas, err := w.locatePeers(ctx, locator)
	if err != nil {
		return err
	}
	svc, err := w.freshStatus(ctx)
	if err != nil {
		return err
	}
	s := w.r.deps.State()
	if why := proof.WhyNotReopen(s, svc.Current(), replicas); why != "" {
		return errors.New(why)
	}
	ctx, cancel := w.r.withStepDeadline(ctx, w.svc.Slot, model.DefaultStepDeadline.Std())
	defer cancel()
	ctx, release, err := w.r.deps.Hold(ctx, s.Primary.Epoch)
	if err != nil {
		return err
	}
	defer release()
	_, err = w.do(ctx, model.OpPromote, model.Args{Epoch: s.Primary.Epoch})
	return err
}

// locatePeers returns the places of the other members' databases that can be reached, by address.
func (w *watcher) locatePeers(ctx context.Context, locator dbhooks.PeerLocator) (map[string]model.Place, error) {
	ctx, cancel := context.WithTimeout(ctx, w.r.deps.Answer)
	defer cancel()
	addresses := peerAddresses(w.r.deps.State(), w.svc.Service)
	places, errs := make([]model.Place, len(addresses)), make([]error, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() { places[i], errs[i] = locator.LocatePeer(ctx, address) })
	}
	asking.Wait()
	reached := map[string]model.Place{}
	for i, address := range addresses {
		if errs[i] == nil {
			reached[address] = places[i]
		} else if !errors.Is(errs[i], model.ErrUnavailable) {
			return nil, fmt.Errorf("cannot read the position of the database at %s: %w", address, errs[i])
		}
	}
	return reached, nil
}
