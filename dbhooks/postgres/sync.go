package postgres

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"ferryman"
	"ferryman/dbhooks"
)

const standbyNames = "synchronous_standby_names"

// told is the cluster's value for synchronous_standby_names. By is false if the cluster does not
// manage it.
type told struct {
	By    bool   `json:"by"`
	Names string `json:"names"`
}

// longestName is the length in bytes to which PostgreSQL truncates a standby's name.
const longestName = 63

// tell returns the synchronous_standby_names that makes commits wait for s.Replicas standbys.
// Standbys are named by their addresses. They are listed explicitly, because a wildcard would also
// count other WAL consumers, such as subscribers and backup tools.
func tell(s *ferryman.Sync) (told, error) {
	if s.Replicas == 0 {
		return told{By: true}, nil
	}
	var all []string
	for _, addr := range s.Of {
		if len(addr) > longestName {
			return told{}, fmt.Errorf("%w: PostgreSQL limits standby names to %d bytes, but the name %s has %d "+
				"bytes; give that node a shorter database.address", ferryman.ErrInvalid, longestName, addr, len(addr))
		}
		all = append(all, `"`+strings.ReplaceAll(addr, `"`, `""`)+`"`)
	}
	return told{true, fmt.Sprintf("ANY %d (%s)", s.Replicas, strings.Join(all, ", "))}, nil
}

// parseStandbyNames returns the number and the names of the standbys in a value of
// synchronous_standby_names: "ANY 1 (*)", "FIRST 2 (a, b, c)", "2 (a, b, c)" or a plain list.
func parseStandbyNames(names string) (replicas int, of []string) {
	var word strings.Builder
	quoted, begun := false, false
	end := func() {
		if begun {
			of = append(of, word.String())
		}
		word.Reset()
		begun = false
	}
	for i := 0; i < len(names); i++ {
		switch c := names[i]; {
		case c == '"' && quoted && i+1 < len(names) && names[i+1] == '"':
			// A doubled quote is a literal quote.
			word.WriteByte(c)
			i++
		case c == '"':
			quoted, begun = !quoted, true
		case quoted || !strings.ContainsRune(" \t\r\n,()", rune(c)):
			word.WriteByte(c)
			begun = true
		default:
			// The words before "(" are the method and the count, not names.
			if end(); c == '(' && len(of) > 0 {
				replicas, _ = strconv.Atoi(of[len(of)-1])
				of = nil
			}
		}
	}
	if end(); len(of) > 0 && replicas <= 0 {
		replicas = 1
	}
	return replicas, of
}

// commitsAwait reports whether a primary has too few synchronous standbys, and the one at addr
// would count.
func (in info) commitsAwait(addr string) bool {
	needed, names := parseStandbyNames(in.Sync)
	for _, r := range in.Replicas {
		if r.Priority > 0 {
			needed--
		}
	}
	return needed > 0 && (slices.Contains(names, addr) || slices.Contains(names, "*"))
}

// sync sets the number of synchronous standbys and waits until that is in effect. Without a session
// it only signals a reload, because commits may be waiting for a standby that is gone.
func (e *Engine) sync(ctx context.Context, args ferryman.Args) (ferryman.Result, error) {
	if args.Sync == nil {
		return ferryman.Result{}, fmt.Errorf("%w: the request does not specify the number of synchronous standbys",
			ferryman.ErrInvalid)
	}
	p, err := e.postmaster()
	if err == nil && p == nil {
		err = errNotRunning
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	c, _, err := e.trySession(ctx, queryTime)
	if err == nil {
		defer c.Close()
	} else if ctx.Err() != nil || !e.isAlive(ctx, p, err) {
		return ferryman.Result{}, err
	}
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	next, err := st.tell(args.Sync)
	if err != nil {
		return ferryman.Result{}, err
	}
	if err := e.replace(&st, next); err != nil {
		return ferryman.Result{}, err
	}
	if err := e.writeConfig(ctx, st, p.data); err != nil {
		return ferryman.Result{}, err
	}
	if c == nil {
		return ferryman.Result{}, e.signalReload(st, p)
	}
	if err := e.applyStandbyNames(ctx, st, c); err != nil {
		return ferryman.Result{}, err
	}
	var commit string
	err = c.ask(ctx, "select to_json(case when "+commitWaits+
		" then 'on' else current_setting('synchronous_commit') end)", &commit)
	if err == nil && st.Sync.Names != "" && (commit == "off" || commit == "local") {
		err = fmt.Errorf("%w: synchronous_commit is %s, so commits do not wait for a "+
			"standby; remove it from database.parameters and postgresql.conf and run ALTER SYSTEM "+
			"RESET synchronous_commit, or set database.durability to local", ferryman.ErrInvalid, commit)
	}
	return ferryman.Result{}, err
}

// tell returns st with the synchronous replication setting for s, or unchanged if s is nil.
func (st state) tell(s *ferryman.Sync) (state, error) {
	if s == nil {
		return st, nil
	}
	t, err := tell(s)
	st.Sync = t
	return st, err
}

// applyStandbyNames reloads synchronous_standby_names and waits for the checkpointer, from which
// the sessions learn whether to wait.
func (e *Engine) applyStandbyNames(ctx context.Context, st state, c *client) error {
	if err := e.reload(ctx, st, c, nil); err != nil {
		return err
	}
	var now struct {
		Names string `json:"names"`
		Idle  bool   `json:"idle"`
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		err := c.ask(ctx, `select json_build_object('names', current_setting('synchronous_standby_names'),
			'idle', exists(select from pg_stat_activity where backend_type = 'checkpointer' `+
			`and wait_event in ('CheckpointerMain', 'CheckpointWriteDelay')))`, &now)
		if err == nil && now.Names != st.Sync.Names {
			err = fmt.Errorf("%s is %q instead of %q after a reload; check whether the systemd unit "+
				"starts PostgreSQL with another configuration file", standbyNames, now.Names, st.Sync.Names)
		}
		return now.Idle, "the checkpointer is busy and has not reloaded the configuration yet", err
	})
}
