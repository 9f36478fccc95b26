package major

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const (
	// drainPatience is how long the consumers of logical slots may take to confirm the last
	// changes. They get half of the step's remaining time if that is longer.
	drainPatience = 20 * time.Second
	// backlogPatience is how long the checkpoint and the logical consumers may take before the
	// downtime begins.
	backlogPatience = 30 * time.Minute
	// carriesSlotsFrom is the first version whose logical slots pg_upgrade migrates. It fails if
	// one of them is behind.
	carriesSlotsFrom = 17
)

// drainLogicalSlots begins the shutdown, during which each logical WAL sender exits once its
// consumer has confirmed every change.
func (j *job) drainLogicalSlots(ctx context.Context, p *postmaster.Process) error {
	c, err := j.dialer.DialLocal(ctx)
	if err != nil {
		return err
	}
	upgrading := j.record.Stage == datadir.UpgradePrepared // and not undoing
	slots, err := logicalSlots(ctx, c)
	if err == nil && !upgrading {
		err = j.recordRunningServer(ctx, c)
	}
	if c.Close(); err != nil {
		return err
	}
	j.record.Slots = nil
	for _, s := range slots {
		if s.Sender == 0 && upgrading {
			return fmt.Errorf("logical replication slot %s has no consumer, so its remaining changes would be lost; "+
				"start the consumer, or drop the slot", s.Name)
		}
		j.record.Slots = append(j.record.Slots, s.UpgradeSlot)
	}
	if len(slots) == 0 {
		return nil
	}
	patience := drainPatience
	if deadline, set := ctx.Deadline(); set {
		patience = max(patience, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := j.enter(datadir.UpgradeStopping); err != nil {
		return err
	}
	if upgrading && j.record.From.Major < carriesSlotsFrom {
		if err := j.awaitConfirmation(ctx, p, slots[0].Database); err != nil {
			return err
		}
	}
	if err := p.Signal(syscall.SIGINT); err != nil && p.Alive() {
		return err
	}
	return awaitSlots(ctx, func(context.Context) ([]slot, error) {
		return slices.DeleteFunc(slices.Clone(slots), func(s slot) bool { return s.Sender == 0 || postmaster.Exited(s.Sender) }), nil
	})
}

// awaitConfirmation locks the clients out, and waits until every slot has confirmed their last
// changes. The exit of a sender would not prove that, since it also exits if its consumer fails,
// and these versions do not save a slot's final position.
func (j *job) awaitConfirmation(ctx context.Context, p *postmaster.Process, database string) error {
	c, err := j.dialer.DialOrdinary(ctx, database)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := p.Signal(syscall.SIGTERM); err != nil { // a smart shutdown admits no further sessions
		return err
	}
	if err := dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		var clients int
		stopping := p.IsStopping()
		err := c.Query(ctx, `select to_json(count(pg_terminate_backend(pid))) from pg_stat_activity
			where backend_type = 'client backend' and pid <> pg_backend_pid()`, &clients)
		return stopping && clients == 0, "the clients' sessions have not ended", err
	}); err != nil {
		return err
	}
	return checkpointAndAwaitSlots(ctx, c)
}

// checkpointAndAwaitSlots waits until each logical slot has confirmed all that has been committed.
func checkpointAndAwaitSlots(ctx context.Context, c *session.Client) error {
	var end wal.LSN // the checkpoint flushes asynchronous commits
	if err := c.Query(ctx, "checkpoint; select to_json(pg_current_wal_flush_lsn())", &end); err != nil {
		return err
	}
	return awaitSlots(ctx, func(ctx context.Context) (behind []slot, err error) {
		// Let the query outlive ctx, so that a timeout error can name the slot that is behind.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), session.ConnectTimeout)
		defer cancel()
		err = c.Query(ctx, fmt.Sprintf("%s and confirmed_flush_lsn < '%s'", slotsQuery, end), &behind)
		return behind, err
	})
}

// awaitSlots waits until behind returns no slot.
func awaitSlots(ctx context.Context, behind func(context.Context) ([]slot, error)) error {
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		slots, err := behind(ctx)
		if err != nil || len(slots) == 0 {
			return err == nil, "", err
		}
		return false, "the consumer of logical replication slot " + slots[0].Name + " has not confirmed the last " +
			"changes; have it confirm more often, or raise rollout.majorUpgrade.maxDowntime", nil
	})
}
