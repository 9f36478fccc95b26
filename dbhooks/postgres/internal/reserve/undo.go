package reserve

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
)

// Export saves the final evidence of a primary that has shut down for an undo.
func (m *Manager) Export(ctx context.Context, u datadir.Upgrade, data string) error {
	ctl, err := control.Read(data)
	// As a standby, the server would empty the unlogged tables. Each start restores the signal file
	// if it is needed.
	err = errors.Join(err, os.MkdirAll(m.dir, 0o700), fsutil.RemoveFiles(m.dir, exportName),
		fsutil.RemoveFiles(data, control.StandbySignal))
	if err != nil {
		return err
	}
	var options []conf.Setting
	if u.To.Major >= failoverSlotsSince { // decoding would wait for the standbys
		options = append(options, conf.Set("synchronized_standby_slots", ""))
	}
	err = withPrivateServer(ctx, u.To, data, u.Role, func(open opener) error {
		databases, err := listDatabases(ctx, open)
		if err != nil {
			return err
		}
		final, err := gather(ctx, open, databases, true)
		if err != nil {
			return err
		}
		for _, d := range databases {
			if s := final.slotOf(d.Name); s != nil && s.Confirmed.LSN >= ctl.Checkpoint {
				s.Needed = new(lsn)
			} else if s != nil && !s.Lost {
				s.Needed = findLastChange(ctx, open, d.Name)
			}
		}
		for i := range final.Prepared { // none can end any more
			final.Prepared[i].Old = true
		}
		text, err := json.Marshal(final)
		return errors.Join(err, os.WriteFile(filepath.Join(m.dir, exportName), text, 0o600))
	}, options...)
	if !m.data.Interlocked(data) {
		err = errors.Join(err, control.ForbidWrites(data))
	}
	return err
}

// decodePatience bounds findLastChange, for which clients are waiting.
const decodePatience = 10 * time.Second

// findLastChange returns the end of the last transaction that a slot has not had confirmed, zero if
// there is none, or nil if that cannot be determined. Before PostgreSQL 17, a shutdown does not
// save a slot's latest position.
func findLastChange(ctx context.Context, open opener, database string) (end *lsn) {
	err := open.query(ctx, database, fmt.Sprintf(`set statement_timeout = %d;
		select to_json(coalesce((select last from (select (array_agg(lsn order by lsn desc))[1] as last
			from pg_logical_slot_peek_binary_changes('%s', null, null, 'proto_version', '1', 'publication_names',
				(select string_agg(pubname, ',') from pg_publication where pubname ~ %s))
			group by xid::text having bool_or(chr(get_byte(data, 0)) in ('I', 'U', 'D', 'T'))) t
			order by last desc limit 1), '0/0'))`, decodePatience.Milliseconds(), replslot.ReserveName(database), ownPublications), &end)
	if err != nil {
		return nil
	}
	return end
}

// ServeExport sends what Export has saved.
func (m *Manager) ServeExport(to io.Writer) error {
	text, err := os.ReadFile(filepath.Join(m.dir, exportName))
	if err == nil {
		_, err = to.Write(text)
	}
	return err
}

// Import applies the primary's final evidence, and returns what the reserve lacks. The reserve can
// go on following afterwards. Without a primary to fetch from, it returns the losses that are
// known.
func (m *Manager) Import(ctx context.Context, job dbhooks.MajorJob) ([]string, error) {
	defer m.takeTurn()()
	if err := m.loadRecord(); err != nil {
		return nil, err
	}
	if m.record.Final = false; job.Args.From == "" {
		losses, err := m.knownLosses(ctx)
		return losses, errors.Join(err, m.saveRecord())
	}
	stream, err := job.Fetch(ctx)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	final := new(evidence)
	if err := json.NewDecoder(stream).Decode(final); err != nil {
		return nil, fmt.Errorf("cannot read the primary's final state: %w", err)
	}
	subscriptions, err := m.subscriptions(ctx)
	if err != nil {
		return nil, err
	}
	m.copied = nil // a crash may have taken some back
	if err := m.copyValues(ctx, final); err != nil {
		return nil, err
	}
	// The commit record of a transaction with an ID flushes all that the workers and setval have
	// written.
	if err := m.local().query(ctx, anyDatabase, "select pg_logical_emit_message(true, '"+ownName+"', '')", nil); err != nil {
		return nil, err
	}
	m.record.Final = true
	return bounded(append(m.record.undrained(final, subscriptions), m.record.findLosses(m.baseline, final)...)), m.saveRecord()
}

// backlog begins each loss that consists of transactions which the reserve has yet to apply.
const backlog = "the latest changes"

// IsBacklog reports whether a loss is of that kind.
func IsBacklog(loss string) bool { return strings.HasPrefix(loss, backlog) }

// undrained returns a loss for each database whose last changes have not arrived.
func (r *record) undrained(final *evidence, subscriptions map[string]subscription) (losses []string) {
	for _, d := range r.Databases {
		if !final.hasUsableSlot(d.Name) {
			continue
		}
		if needed := final.slotOf(d.Name).Needed; needed == nil || needed.LSN > subscriptions[d.Name].Applied.LSN {
			losses = append(losses, fmt.Sprintf(backlog+" in database %s, which the reserve had not applied "+
				"when the primary stopped", d.Name))
		}
	}
	return losses
}

// knownLosses returns the losses of the last comparison. If there was none, it adds the unlogged
// tables, whose rows the reserve never had, even if the new version accepted no writes.
func (m *Manager) knownLosses(ctx context.Context) (losses []string, err error) {
	if m.baseline != nil {
		return m.record.Losses, nil
	}
	for _, d := range m.record.Databases {
		var tables []string
		err = errors.Join(err, m.local().query(ctx, d.Name, `select to_json(array(select `+qualifiedName+`
			from pg_class c where c.relkind = 'r' and c.relpersistence = 'u'))`, &tables))
		losses = append(losses, inDatabase("any rows of unlogged tables", d.Name, tables)...)
	}
	return bounded(append(losses, m.record.Losses...)), err
}

// Promote removes all traces of the reserve from its data, and stops it. An ordinary start and
// promotion then make it the primary, on a timeline that the archive does not have yet.
func (m *Manager) Promote(ctx context.Context, u datadir.Upgrade, data string, stop func(context.Context) error) error {
	defer m.takeTurn()()
	if err := m.loadRecord(); err != nil {
		return err
	}
	restore := func(open opener) error { return m.restoreDatabases(ctx, open) }
	p, err := postmaster.Find(data)
	if err != nil {
		return err
	}
	restored := p != nil && restore(m.local()) == nil // or else the private server reports why not
	if err := errors.Join(p.Stop(ctx), stop(ctx)); err != nil {
		return err
	}
	// A start as a standby needs at least the max_worker_processes of the last run.
	raised := strconv.Itoa(m.record.workersFor(u)) != u.From.Settings["max_worker_processes"]
	if restored && raised {
		restore = func(opener) error { return nil }
	}
	if !restored || raised {
		if err := fsutil.RemoveFiles(data, control.StandbySignal); err != nil {
			return err
		}
		if err := withPrivateServer(ctx, u.From, data, u.Role, restore, conf.Set("archive_mode", "off")); err != nil {
			return err
		}
	}
	st, err := m.data.LoadState()
	if err != nil {
		return err
	}
	next := st
	next.Marker, next.Rewound, next.Spared = dbhooks.Marker{Epoch: st.Epoch}, "", 0
	return errors.Join(control.ForbidWrites(data), m.data.ReplaceState(&st, next))
}

func (m *Manager) restoreDatabases(ctx context.Context, open opener) error {
	exact := m.record.Final && m.record.Diverged == ""
	for _, d := range m.record.Databases {
		if exact && !d.isFollowed() {
			continue
		}
		err := open.with(ctx, d.Name, func(c *session.Client) error {
			if err := errors.Join(c.Query(ctx, "set lock_timeout = 0", nil), unsubscribe(ctx, c)); err != nil {
				return err
			}
			err := errors.Join(dropAddedColumns(ctx, c), execute(ctx, c, m.record.Triggers[d.Name]))
			if err == nil && !exact {
				err = advanceSequences(ctx, c)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
