package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/internal/wait"
)

// scratchServer is a PostgreSQL server on a restored copy. It reads neither the host's nor the
// backup's configuration, so it has no TCP port, no archive_command and no preloaded libraries.
type scratchServer struct {
	*process
	engine  *Engine
	program string
	private string // holds the socket and the configuration
	log     scratchLog
	exited  chan struct{}
	role    string // the superuser that connect has found
}

const scratchPort = "5432"

// scratchSettings keep the copy from acting on the outside world or competing with the database.
var scratchSettings = []setting{
	{"listen_addresses", ""}, {"port", scratchPort}, {"autovacuum", "off"},
	{"max_logical_replication_workers", "0"}, // subscriptions would consume the publisher's slots
	{"max_replication_slots", "100"},         // also bounds the replication origins that replay can track
	{"shared_buffers", "256MB"}, {"huge_pages", "off"}, {"dynamic_shared_memory_type", "mmap"},
	{"jit", "off"}, {"lc_messages", "C"}, {"log_line_prefix", ""}, {"log_min_error_statement", "panic"},
	{"wal_log_hints", "on"}, {"password_encryption", "scram-sha-256"},
}

// lowPriority undoes the agent's protection from the OOM killer, which its children inherit.
const lowPriority = `{ echo 900 >/proc/self/oom_score_adj; } 2>/dev/null; exec "$@"`

// startScratch starts a server on data. The caller must call stop.
func (e *Engine) startScratch(program, data string, settings []setting) (*scratchServer, error) {
	private, err := os.MkdirTemp("", "ferryman-restore-") // short enough for a socket's path
	if err != nil {
		return nil, err
	}
	s := &scratchServer{engine: e, program: program, private: private, exited: make(chan struct{})}
	config, rules := filepath.Join(private, configName), filepath.Join(private, "pg_hba.conf")
	var text []byte
	for _, line := range slices.Concat(scratchSettings, settings, []setting{
		{"unix_socket_directories", private}, {"hba_file", rules}, {"ident_file", os.DevNull},
	}) {
		text = fmt.Appendln(text, line)
	}
	cmd := exec.Command(shell, "-c", lowPriority, "sh", program, "-D", data, "-c", "config_file="+config)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = environment, "/", &s.log, &s.log, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT, Setpgid: true}
	err = cmp.Or(os.WriteFile(config, text, 0o600), os.WriteFile(rules, []byte("local all all trust\n"), 0o600))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(private))
	}
	s.process = &process{cmd.Process, data}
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
	if c, err := readControl(s.data); err != nil || !c.clean() {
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
		if wait.ForChange(ctx, s.exited, patience); err != nil && s.alive() {
			return err
		}
	}
}

// session waits until the server accepts connections, and returns one.
func (s *scratchServer) session(ctx context.Context) (c *client, err error) {
	err = s.await(ctx, func() (bool, error) {
		if s.phase() != "ready" {
			return false, nil
		}
		c, err = s.connect(ctx, mainDatabase)
		if hasCode(err, noSuchDatabase, databaseClosed) {
			c, err = s.connect(ctx, fallbackDatabase)
		}
		return true, err
	})
	return c, err
}

// connect logs in as the agent's role. A backup of another cluster may have only the usual
// superuser.
func (s *scratchServer) connect(ctx context.Context, database string) (c *client, err error) {
	socket := filepath.Join(s.private, ".s.PGSQL."+scratchPort)
	for _, role := range []string{s.engine.user(), bootstrapRole} {
		if c, err = s.engine.connect(ctx, endpoint{socket, database}, role, ""); err == nil {
			if s.role, err = role, c.ask(ctx, disableTimeouts, nil); err == nil {
				return c, nil
			}
			c.Close()
		}
		if !hasCode(err, notAuthorized, "42501") {
			break
		}
	}
	return nil, fmt.Errorf("cannot log in to the restored database: %w", err)
}

// tool returns the path of a program of the server's release.
func (s *scratchServer) tool(name string) string { return siblingOf(s.program, name) }

func siblingOf(program, name string) string {
	path := filepath.Join(filepath.Dir(program), name)
	if real, err := filepath.EvalSymlinks(program); err == nil && !exists(path) {
		return filepath.Join(filepath.Dir(real), name)
	}
	return path
}

// scratchLog keeps the end of a scratch server's output.
type scratchLog struct{ transcript }

var (
	fatalLine   = regexp.MustCompile(`(?m)^(FATAL|PANIC): +(.*)$`)
	fetchError  = regexp.MustCompile(`(?s)ERROR: \[\d+\]: .*`)
	damageSigns = regexp.MustCompile(`ERROR: \[0(26|29|95)\]|(Checksum|Format|Crypto)Error|recovery ended before|` +
		`WAL ends before|has wrong size|invalid (page|checkpoint|record|magic)|could not locate .*checkpoint`)
)

// failure returns why the server has exited.
func (l *scratchLog) failure() error {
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
	} else if damageSigns.MatchString(cause) {
		return fmt.Errorf("%w: %s", dbhooks.ErrDamagedBackup, cause)
	}
	return errors.New("recovery failed: " + cause)
}

// recordedSettings returns the limits in the order of the variable limits, and
// track_commit_timestamp, with which data were last used.
func recordedSettings(ctx context.Context, program, data string) (values []int, tracksCommits bool, err error) {
	output, err := run(ctx, siblingOf(program, "pg_controldata"), nil, "-D", data)
	if err != nil {
		return nil, false, err
	}
	for _, m := range limitOfControl.FindAllStringSubmatch(output, -1) {
		n, _ := strconv.Atoi(m[1])
		values = append(values, n)
	}
	if len(values) != len(limits) {
		return nil, false, errors.New("the output of pg_controldata has an unknown format")
	}
	return values, regexp.MustCompile(`(?m)^track_commit_timestamp setting: +on`).MatchString(output), nil
}

func limitSettings(values []int) (all []setting) {
	for i, name := range limits {
		all = append(all, setting{name, strconv.Itoa(values[i])})
	}
	return all
}
