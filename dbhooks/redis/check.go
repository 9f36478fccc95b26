package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/binaries"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/drift"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/persistence"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// checker checks the local server.
type checker struct {
	cfg         dbhooks.Config
	dialer      *session.Dialer
	dir         *datadir.Dir
	config      *serverconf.Manager
	persistence *persistence.Manager
	drift       *drift.Watcher
}

func newChecker(cfg dbhooks.Config, dialer *session.Dialer, dir *datadir.Dir, config *serverconf.Manager,
	persistence *persistence.Manager, drift *drift.Watcher) *checker {
	return &checker{cfg, dialer, dir, config, persistence, drift}
}

// Preflight reports the offset of applied data: on a replica, master_repl_offset advances with
// slave_repl_offset after each executed command. The replica sends the same offset in REPLCONF ACK,
// which is all that WAIT counts. The position therefore covers every write acknowledged on this
// replica's confirmation, even if the link is down. A partly received command or transaction was
// never confirmed, and Redis discards it when the link closes.
func (k *checker) Preflight(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	result := in.Result()
	// Otherwise a failover after a crash would compare recorded offsets instead of the data.
	if args.Alone {
		result.Position += in.Number(info.Beyond)
		result.LowerBound = in[info.Beyond] != ""
	}
	program := in["executable"]
	newVersion := args.Version != "" && args.Version != in.Version()
	if newVersion {
		program = binaries.Staged(k.cfg, args)
		binaries.CheckFormats(&result, in.Build(), binaries.RequestedBuild(ctx, k.cfg, args))
	}
	if args.Epoch > 0 {
		result.Blockers = append(result.Blockers, k.promotionBlockers(ctx, db, st, in, args)...)
		return result, nil
	}
	wrong, err := k.config.StartBlockers(ctx, program, args.Parameters)
	if result.Blockers = append(result.Blockers, wrong...); err != nil || len(result.Blockers) > 0 {
		return result, err
	}
	// Check for users that a restart would lose only if a restart is certain: the version is new or
	// the parameters are unchanged. New parameters rarely need one, and may be an urgent fix.
	current, err := k.dir.Parameters()
	if err == nil && in.Master() && !st.Fenced && (newVersion || maps.Equal(current, args.Parameters)) {
		// The error is ignored, because Instance.Volatile guards each restart in that case.
		result.Blockers, _ = k.drift.UnsavedUsers(ctx, db.Client, in["executable"], args.Parameters)
	}
	return result, err
}

// PreflightStopped checks a version and parameters against the files of a stopped server.
func (k *checker) PreflightStopped(ctx context.Context, args model.Args) (result model.Result, err error) {
	if args.Version != "" && k.dir.HasFiles() {
		writer, err := k.dir.BuildOnDisk(args.Parameters)
		if err != nil {
			result.Blockers = []string{fmt.Sprintf("cannot determine whether version %s can load the data in %s: "+
				"%v; on a replica, run `ferryman reinit`", args.Version, k.cfg.Dir, err)}
		}
		binaries.CheckFormats(&result, writer, binaries.RequestedBuild(ctx, k.cfg, args))
	}
	wrong, err := k.config.StartBlockers(ctx, binaries.Staged(k.cfg, args), args.Parameters)
	result.Blockers = append(result.Blockers, wrong...)
	return result, err
}

// promotionBlockers returns why the server should not become the primary of args.Epoch.
func (k *checker) promotionBlockers(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (blockers []string) {
	if _, err := st.Promote(args.Epoch); err != nil {
		blockers = append(blockers, err.Error())
	}
	if err := k.dir.CheckPromotable(st, in); err != nil {
		blockers = append(blockers, err.Error())
	}
	if args.Alone {
		return blockers
	}
	if !in.Master() && !in.Streaming() {
		blockers = append(blockers, "the replica is not connected to a primary")
	}
	blockers = append(blockers, k.switchoverBlockers(ctx, db, in)...)
	if k.dir.AOF.IsWritingInitial(in) {
		blockers = append(blockers, "Redis "+aof.WritingInitial)
	}
	return blockers
}

// switchoverBlockers returns why this replica would serve worse than its primary. A failover
// ignores them, because such a primary is better than none.
func (k *checker) switchoverBlockers(ctx context.Context, db *local.Conn, in info.Fields) []string {
	if db.Refused != nil {
		return []string{"Redis rejects new connections: " + db.Refused.Error()}
	}
	primary, password := k.askPrimary(ctx, db, in.Upstream())
	blockers := []string{k.replicationBlocker(ctx, db), password}
	if in[info.Incomplete] != "" {
		blockers = append(blockers, datadir.ErrIncomplete.Error())
	}
	if in.WritableReplica() {
		blockers = append(blockers, "replica-read-only is off, so its data may differ from the primary's")
	}
	// If the primary is full too, a switchover loses nothing and may be the way to fix it.
	if why := in.OutOfMemory(); why != "" && primary.OutOfMemory() == "" {
		blockers = append(blockers, "it would reject writes: "+why)
	}
	// Skip the comparison of users if the primary's disk is full: locking some users out is better
	// than failing all writes. Status already warns if the users cannot be compared.
	if password == "" && primary["aof_last_write_status"] != "err" {
		users, _ := k.drift.UnreplicatedUsers(ctx, db.Client, in)
		blockers = append(blockers, users...)
	}
	return slices.DeleteFunc(blockers, func(why string) bool { return why == "" })
}

// askPrimary returns the primary's INFO, or nil, and a blocker if the primary and this server share
// no password: the other nodes could then not replicate from this one.
func (k *checker) askPrimary(ctx context.Context, db *local.Conn, address string) (primary info.Fields, blocker string) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := k.dialer.Reach(ctx, address)
	if err != nil {
		return nil, "" // an unreachable primary says nothing about the password
	}
	defer c.Close()
	if primary, err = c.QueryInfo(ctx); err == nil {
		var own *session.Client
		if own, err = k.dialer.ConnectWith(ctx, k.dialer.LocalAddress(), c.Password()); err == nil {
			defer own.Close()
			err = own.Probe(ctx)
		}
	}
	if err != nil && (strings.HasPrefix(err.Error(), "WRONGPASS") || strings.HasPrefix(err.Error(), "NOAUTH")) {
		blocker = fmt.Sprintf("its password differs from that of primary %s, so the other nodes could not "+
			"replicate from it; use the same password on every server and in every database.password_file", address)
	}
	return primary, blocker
}

// replicationBlocker returns why replicas could not replicate from this server, or "".
func (k *checker) replicationBlocker(ctx context.Context, db *local.Conn) string {
	user := cmp.Or(k.cfg.Username, "default")
	for _, command := range [][]any{{"psync", "?", "-1"}, {"replconf"}} {
		verdict, err := db.Do(ctx, append([]any{"acl", "dryrun", user}, command...)...).Text()
		if err == nil && verdict != "OK" {
			return fmt.Sprintf("replicas would be unable to connect to this server; run `ACL SETUSER %s "+
				"+%s` on it", user, command[0])
		}
	}
	return ""
}

// Verify also waits until the AOF contains all data, because a rollout relies on the updated node
// next. A switchover passes only a position, and does not wait for the AOF: writes are blocked, and
// preflight has already checked it.
func (k *checker) Verify(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, args model.Args) (model.Result, error) {
	gap := args.History != "" && args.Version == "" && args.Engine == ""
	kept := !gap && st.Initialised && !k.dir.CameUpEmpty(st, in)
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if in, err = db.ReadInfo(ctx); err != nil {
			return false, "", err
		}
		if args.History != "" && !in.Contains(args.History, args.Position) {
			return false, fmt.Sprintf("the server is at offset %d of replication ID %s, and has not yet "+
				"reached offset %d of replication ID %s", in.Position(), in.History(), args.Position, args.History), nil
		}
		if kept {
			if err := k.persistence.ApplyAOFSetting(ctx, db, in); err != nil {
				return false, err.Error(), nil
			}
		}
		return !kept || !k.dir.AOF.IsWritingInitial(in), "Redis " + aof.WritingInitial, nil
	})
	if err != nil {
		return model.Result{}, err
	}
	if gap && in[info.Incomplete] != "" { // a write can fall between the preflight and the fence
		return model.Result{}, datadir.ErrIncomplete
	}
	if version := in.Version(); args.Version != "" && version != args.Version {
		err = fmt.Errorf("running version %s, expected %s", version, args.Version)
	}
	if err == nil {
		var missing string
		if missing, err = k.config.RunsWith(ctx, db.Client, in["executable"], args.Parameters); missing != "" {
			err = errors.New(missing)
		}
	}
	return in.Result(), err
}
