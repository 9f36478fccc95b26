package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/host/child"
	"ferryman/internal/wait"
	"ferryman/model"
)

// scratchServer is a PostgreSQL server on a restored copy. It reads neither the host's nor the
// backup's configuration, so it has no TCP port, no archive_command and no preloaded libraries.
type scratchServer struct {
	*postmaster.Process
	manager *Manager
	program string
	private string // holds the socket and the configuration
	log     scratchLog
	exited  chan struct{}
	role    string // the superuser that connect has found
}

const scratchPort = "5432"

// scratchSettings keep the copy from acting on the outside world or competing with the database.
var scratchSettings = []conf.Setting{
	conf.Set("listen_addresses", ""), conf.Set("port", scratchPort), conf.Set("autovacuum", "off"),
	conf.Set("max_logical_replication_workers", "0"), // subscriptions would consume the publisher's slots
	conf.Set("max_replication_slots", "100"),         // also bounds the replication origins that replay can track
	conf.Set("shared_buffers", "256MB"), conf.Set("huge_pages", "off"), conf.Set("dynamic_shared_memory_type", "mmap"),
	conf.NoJIT, conf.Set("lc_messages", "C"), conf.Set("log_line_prefix", ""),
	conf.Set("log_min_error_statement", "panic"),
	conf.Set("wal_log_hints", "on"), conf.Set("password_encryption", "scram-sha-256"),
}

// lowPriority undoes the agent's protection from the OOM killer, which its children inherit.
const lowPriority = `{ echo 900 >/proc/self/oom_score_adj; } 2>/dev/null; exec "$@"`

// startScratch starts a server on data. The caller must call stop.
func (m *Manager) startScratch(program, data string, settings []conf.Setting) (*scratchServer, error) {
	private, err := os.MkdirTemp("", "ferryman-restore-") // short enough for a socket's path
	if err != nil {
		return nil, err
	}
	s := &scratchServer{manager: m, program: program, private: private, exited: make(chan struct{})}
	config, rules := filepath.Join(private, conf.GeneratedName), filepath.Join(private, "pg_hba.conf")
	var text []byte
	for _, line := range slices.Concat(scratchSettings, settings, []conf.Setting{
		conf.Set("unix_socket_directories", private), conf.Set("hba_file", rules), conf.Set("ident_file", os.DevNull),
	}) {
		text = fmt.Appendln(text, line)
	}
	cmd := child.Command(context.Background(), child.Options{OnParentDeath: syscall.SIGQUIT, Group: true, WaitDelay: time.Second},
		subprocess.Shell, "-c", lowPriority, "sh", program, "-D", data, "-c", "config_file="+config)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = subprocess.Environment, "/", &s.log, &s.log
	err = cmp.Or(os.WriteFile(config, text, 0o600), os.WriteFile(rules, []byte("local all all trust\n"), 0o600))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(private))
	}
	s.Process = &postmaster.Process{Process: cmd.Process, Data: data}
	go func() {
		defer close(s.exited)
		_ = cmd.Wait() // the log and pg_control say how it ended
	}()
	return s, nil
}

// stop ends the server immediately, unless it has exited.
func (s *scratchServer) stop() {
	_ = s.Signal(syscall.SIGQUIT) // PostgreSQL kills its children after five seconds
	<-s.exited
	_ = os.RemoveAll(s.private)
}

// shutDown ends the server with a checkpoint.
func (s *scratchServer) shutDown(ctx context.Context) error {
	_ = s.Signal(syscall.SIGINT) // an earlier exit shows in pg_control
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.exited:
	}
	if c, err := control.Read(s.Data); err != nil || !c.IsClean() {
		return cmp.Or(err, s.log.failure())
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
		case <-s.exited:
			return s.log.failure()
		default:
		}
		if wait.ForChange(ctx, s.exited, patience); err != nil && s.Alive() {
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
	socket := filepath.Join(s.private, ".s.PGSQL."+scratchPort)
	for _, role := range []string{s.manager.dialer.User(), session.BootstrapRole} {
		if c, err = s.manager.dialer.Connect(ctx, session.Endpoint{Addr: socket, Database: database}, role, ""); err == nil {
			if s.role, err = role, c.Query(ctx, session.DisableTimeouts, nil); err == nil {
				return c, nil
			}
			c.Close()
		}
		if !session.HasCode(err, session.NotAuthorized, "42501") {
			break
		}
	}
	return nil, fmt.Errorf("cannot log in to the restored database: %w", err)
}

// tool returns the path of a program of the server's release.
func (s *scratchServer) tool(name string) string { return subprocess.SiblingOf(s.program, name) }

// scratchLog keeps the end of a scratch server's output.
type scratchLog struct {
	subprocess.Transcript
	repository string                // from which the server fetches WAL
	abandoned  atomic.Pointer[error] // why the agent has ended the server
}

var (
	fatalLine   = regexp.MustCompile(`(?m)^(FATAL|PANIC): +(.*)$`)
	fetchError  = regexp.MustCompile(`(?s)ERROR: \[\d+\]: .*`)
	damageSigns = regexp.MustCompile(`ERROR: \[0(26|29|95)\]|(Checksum|Format|Crypto)Error|recovery ended before|` +
		`WAL ends before|has wrong size|invalid (page|checkpoint|record|magic)|could not locate .*checkpoint`)
)

// failure returns why the server has exited.
func (l *scratchLog) failure() error {
	if err := l.abandoned.Load(); err != nil {
		return *err
	}
	text := l.String()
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
		cause += "; check repository " + l.repository + ", and try again"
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
