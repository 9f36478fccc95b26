package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/private"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/wait"
	"ferryman/model"
)

// scratchServer is a private server on a restored copy. It reads neither the host's nor the
// backup's configuration, so it has no archive_command and no preloaded libraries.
type scratchServer struct {
	*private.Server
	manager    *Manager
	program    string
	repository string                // from which the server fetches WAL
	abandoned  atomic.Pointer[error] // why the agent has stopped the server
}

// scratchSettings keep the copy from acting on the outside world or competing with the database.
var scratchSettings = []conf.Setting{
	conf.Set("max_logical_replication_workers", "0"), // subscriptions would consume the publisher's slots
	conf.Set("max_replication_slots", "100"),         // also bounds the replication origins that replay can track
	conf.Set("shared_buffers", "256MB"), conf.Set("dynamic_shared_memory_type", "mmap"),
	conf.Set("log_line_prefix", ""), conf.Set("log_min_error_statement", "panic"),
	conf.Set("wal_log_hints", "on"), conf.Set("password_encryption", "scram-sha-256"),
}

// startScratch starts a server on data. The caller must close it.
func (m *Manager) startScratch(program, data string, settings []conf.Setting) (*scratchServer, error) {
	s, err := private.StartOnCopy(program, data, slices.Concat(scratchSettings, settings))
	return &scratchServer{Server: s, manager: m, program: program}, err
}

// shutDownCleanly fails unless the server has written its shutdown checkpoint.
func (s *scratchServer) shutDownCleanly(ctx context.Context) error {
	if err := s.ShutDown(ctx); err != nil {
		return err
	}
	if c, err := control.Read(s.Data); err != nil || !c.IsClean() {
		return cmp.Or(err, s.failure())
	}
	return nil
}

// await polls done until it returns true. It fails if the server exits.
func (s *scratchServer) await(ctx context.Context, done func() (bool, error)) error {
	for pause := 10 * time.Millisecond; ; pause = min(pause+pause/8, 250*time.Millisecond) {
		ok, err := done()
		if ok && err == nil {
			return nil
		}
		patience := pause
		if err != nil { // if the server is exiting, its log has the cause
			patience = 2 * time.Second
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.Exited:
			return s.failure()
		default:
		}
		if wait.ForChange(ctx, s.Exited, patience); err != nil && s.Alive() {
			return err
		}
	}
}

// session waits until the server accepts connections, and returns one.
func (s *scratchServer) session(ctx context.Context) (c *session.Client, err error) {
	err = s.await(ctx, func() (bool, error) {
		if s.Phase() != "ready" {
			return false, nil
		}
		c, err = s.connect(ctx, session.MainDatabase)
		if session.HasCode(err, session.NoSuchDatabase, session.DatabaseClosed) {
			c, err = s.connect(ctx, session.FallbackDatabase)
		}
		return true, err
	})
	return c, err
}

// connect logs in as the agent's role. A backup of another cluster may have only the usual
// superuser.
func (s *scratchServer) connect(ctx context.Context, database string) (c *session.Client, err error) {
	socket := filepath.Join(s.Dir, ".s.PGSQL."+private.Port)
	for _, role := range []string{s.manager.dialer.User(), session.BootstrapRole} {
		if c, err = s.manager.dialer.Connect(ctx, session.Endpoint{Addr: socket, Database: database}, role, ""); err == nil {
			if s.Role, err = role, c.Query(ctx, session.DisableTimeouts, nil); err == nil {
				return c, nil
			}
			c.Close()
		}
		if !session.HasCode(err, session.NotAuthorized, session.NoPrivilege) {
			break
		}
	}
	return nil, fmt.Errorf("cannot log in to the restored database: %w", err)
}

// tool returns the path of a program of the server's release.
func (s *scratchServer) tool(name string) string { return subprocess.SiblingOf(s.program, name) }

var (
	fatalLine   = regexp.MustCompile(`(?m)^(FATAL|PANIC): +(.*)$`)
	fetchError  = regexp.MustCompile(`(?s)ERROR: \[\d+\]: .*`)
	damageSigns = regexp.MustCompile(`ERROR: \[0(26|29|95)\]|(Checksum|Format|Crypto)Error|recovery ended before|` +
		`WAL ends before|has wrong size|invalid (page|checkpoint|record|magic)|could not locate .*checkpoint`)
)

// failure returns why the server has exited.
func (s *scratchServer) failure() error {
	if err := s.abandoned.Load(); err != nil {
		return *err
	}
	text := s.Output.String()
	at := fatalLine.FindStringSubmatchIndex(text)
	if at == nil && (strings.Contains(text, "terminated by signal 9") || text == "") {
		return errors.New("the restored server was killed, probably because the host is short of memory")
	}
	if at == nil {
		return errors.New("the restored server exited: " + pgbackrest.Summarize(text))
	}
	cause, before := text[at[4]:at[5]], text[:at[0]]
	if strings.HasPrefix(cause, "could not restore file") {
		fetch := fetchError.FindString(before[max(0, strings.LastIndex(before, "ERROR: [")):])
		cause, _, _ = strings.Cut(cause, ":")
		cause += ": " + pgbackrest.Summarize(cmp.Or(fetch, before))
		if damageSigns.MatchString(fetch) {
			return fmt.Errorf("%w: %s", dbhooks.ErrDamagedBackup, cause)
		}
		cause += "; check repository " + s.repository + ", and try again"
	} else if strings.Contains(cause, "stop point is before consistent recovery point") {
		return fmt.Errorf("%w: the backup contains a commit that is later than the target; choose a target "+
			"after the backup's end, or an earlier backup", model.ErrInvalid)
	} else if damageSigns.MatchString(cause) {
		return fmt.Errorf("%w: %s", dbhooks.ErrDamagedBackup, cause)
	}
	return errors.New("recovery failed: " + cause)
}

func limitSettings(values []int) (all []conf.Setting) {
	for i, name := range conf.Limits {
		all = append(all, conf.Set(name, strconv.Itoa(values[i])))
	}
	return all
}
