package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Source is the instance to replicate from.
type Source struct {
	*Client
	Lineage wal.Lineage
	sync    string // its synchronous_standby_names
	Standby bool
	Major   int
}

// OpenSource connects to another server and reads its position. The caller must close it.
func (d *Dialer) OpenSource(ctx context.Context, from string) (*Source, error) {
	return d.openSource(ctx, from, infoQuery)
}

func (d *Dialer) openSource(ctx context.Context, from, query string) (*Source, error) {
	if from == "" || from == d.cfg.Address {
		return nil, fmt.Errorf("%w: cannot replicate from %q", model.ErrInvalid, from)
	}
	c, err := d.Dial(ctx, from)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to the replication source: %w", err)
	}
	in, err := c.queryInfo(ctx, query)
	s := &Source{Client: c, sync: in.Sync, Standby: in.Replica, Major: in.Major()}
	if err == nil {
		s.Lineage, err = c.queryLineage(ctx, in)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("cannot query the replication source %s: %w", from, err)
	}
	return s, nil
}

// Blame returns the outcome of an operation that used the source. If that has failed and the source
// no longer responds, it adds a blocker, because neither a restart nor a clone would help.
func (s *Source) Blame(ctx context.Context, result model.Result, err error) (model.Result, error) {
	if err == nil || ctx.Err() != nil || len(result.Blockers) > 0 || errors.Is(err, dbhooks.ErrDiverged) {
		return result, err
	}
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	if s.Query(ctx, "select", nil) != nil {
		err = fmt.Errorf("lost the connection to the replication source %s: %w; if that recurs, check the "+
			"network and the source's server log", s.Addr, err)
		result.Blockers = []string{err.Error()}
	}
	return result, err
}

// StreamingRefusal returns the error with which the access rules of the server at addr refuse a WAL
// receiver, or nil if that is not certain. They match the agent's sessions by other lines.
func (d *Dialer) StreamingRefusal(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	c, err := d.Connect(ctx, Endpoint{Addr: addr, physical: true}, d.User(), d.password())
	if err == nil {
		c.Close()
	} else if HasCode(err, NotAuthorized) {
		return fmt.Errorf("source server %s: %w", addr, ServerError(err))
	}
	return nil
}

// CheckStandbyName returns an error if commits on the source wait for standbys, but a standby of
// this name would not count as one.
func (s *Source) CheckStandbyName(name string) error {
	if _, of := conf.ParseStandbyNames(s.sync); len(of) == 0 || slices.Contains(of, "*") || slices.Contains(of, name) {
		return nil
	}
	return fmt.Errorf("%w: synchronous_standby_names on %s is %s, which will not "+
		"match this standby's new application_name %s; set database.durability",
		model.ErrInvalid, s.Addr, s.sync, name)
}

// HasWALFrom reports whether the source still has the WAL from the given LSN on.
func (s *Source) HasWALFrom(ctx context.Context, from wal.LSN) (bool, error) {
	var size uint64
	err := s.Query(ctx, `select to_json(setting::bigint) from pg_settings where name = 'wal_segment_size'`, &size)
	if err != nil || size == 0 || uint64(from)/size >= uint64(s.Lineage.LSN)/size {
		return err == nil, err
	}
	removed, err := s.HasRemoved(ctx, s.Lineage.Segment(from, size))
	return err == nil && !removed, err
}

// HasRemoved reports whether the server has gone past a WAL segment and no longer has it, on that
// timeline or a later one. Older files prove nothing: they stay until they have been archived.
func (c *Client) HasRemoved(ctx context.Context, segment string) (removed bool, err error) {
	err = c.Query(ctx, `select to_json(bool_or(substr(name, 9) > substr(wanted, 9))
			and not bool_or(substr(name, 9) = substr(wanted, 9) and name >= wanted))
		from pg_ls_waldir(), (values (`+Literal(segment)+` collate "C")) as v(wanted)
		where name ~ '^[0-9A-F]{24}$'`, &removed)
	return removed, err
}

// HasOtherPrimary reports whether another member is reachable and accepts writes.
func (d *Dialer) HasOtherPrimary(ctx context.Context, cluster dbhooks.ClusterInfo) bool {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	return d.AnyMember(ctx, cluster, false, func(member *Source) bool { return !member.Standby })
}

// AnyMember reports whether test is true of another member. For a member that cannot be queried,
// the result is ifUnreachable. test cannot use CheckStandbyName.
func (d *Dialer) AnyMember(
	ctx context.Context, cluster dbhooks.ClusterInfo, ifUnreachable bool, test func(*Source) bool,
) bool {
	results := make([]bool, len(cluster.Members))
	var asking sync.WaitGroup
	for i, addr := range cluster.Members {
		if addr == d.cfg.Address {
			continue
		}
		asking.Go(func() {
			results[i] = ifUnreachable
			member, err := d.openSource(ctx, addr, positionQuery)
			// A host that was off may not know the current CA, and must not overlook a primary.
			if IsUnverifiable(err) {
				lenient := &Dialer{cfg: d.cfg, data: d.data, unverified: true}
				defer lenient.Close()
				member, err = lenient.openSource(ctx, addr, positionQuery)
			}
			if err == nil {
				defer member.Close()
				results[i] = test(member)
			}
		})
	}
	asking.Wait()
	return slices.Contains(results, true)
}

// CopyHistories replaces the history files of the timelines after own with the source's.
func (s *Source) CopyHistories(ctx context.Context, data string, own uint32) error {
	if err := wal.RemoveHistoriesAfter(data, s.Lineage.Timeline); err != nil {
		return err
	}
	for n := s.Lineage.Timeline; n > own; n-- { // newest first: the server then finds all at once
		text := wal.PlaceholderHistory
		ancestor := slices.ContainsFunc(s.Lineage.Ancestors, func(b wal.Branch) bool { return b.Timeline == n })
		if n == s.Lineage.Timeline || ancestor {
			row, err := s.ReplicationCommand(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", n))
			if err == nil {
				text = row[1]
			} else if !HasCode(err, "58P01") { // a base backup lacks the files of older timelines
				return err
			}
		}
		if err := fsutil.EnsureFile(wal.HistoryPath(data, n), []byte(text)); err != nil {
			return err
		}
	}
	return nil
}
