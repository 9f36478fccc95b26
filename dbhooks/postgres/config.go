package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/internal/atomicfile"
)

// ConfigFile is the key in dbhooks.Config.Extra for the path of the host's own postgresql.conf.
const ConfigFile = "config_file"

var environment = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8", "LC_ALL=C.UTF-8"}

// protected gives backends a normal OOM score even if the unit protects the postmaster, as Debian's
// does.
var protected = []string{"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj"}

const (
	configName   = "ferryman.conf"
	passwordName = "ferryman-password"
	signalName   = "standby.signal" // makes the server start as a standby

	recoverySignal  = "recovery.signal"
	backupLabelName = "backup_label"
)

// setting is one line of a configuration.
type setting struct{ name, value string }

// String formats the setting as a line of postgresql.conf.
func (s setting) String() string {
	return s.name + " = '" + settingEscapes.Replace(s.value) + "'"
}

var settingEscapes = strings.NewReplacer(`\`, `\\`, `'`, `''`, "\n", `\n`, "\r", `\r`)

// fixed returns the settings that are passed on the command line, where ALTER SYSTEM cannot
// override them. They are in the file too, or the server would report a pending restart.
func (e *Engine) fixed(ctx context.Context) ([]setting, error) {
	host, port, err := net.SplitHostPort(e.cfg.Bind())
	if err != nil {
		return nil, fmt.Errorf("database.address: %w", err)
	}
	parameters, err := e.parameters()
	if err != nil {
		return nil, err
	}
	of := fmt.Sprint(parameters)
	e.mu.Lock()
	known := e.listens
	e.mu.Unlock()
	if known.of != of {
		said, err := e.effective(ctx, "", parameters, "listen_addresses")
		if err != nil {
			return nil, errors.New(serverComplaint(err.Error()))
		}
		known = listens{of, addresses(said, host)}
		e.mu.Lock()
		e.listens = known
		e.mu.Unlock()
	}
	return []setting{{"port", port}, {"listen_addresses", known.on}, {"hot_standby", "on"}, e.fetchSetting()}, nil
}

// listens caches listen_addresses for a set of parameters, because a promotion cannot wait for the
// lookup.
type listens struct{ of, on string }

// addresses returns a value for listen_addresses: own, the host's configured list, plus host, the
// address at which other members connect.
func addresses(own, host string) string {
	var all []string
	for word := range strings.SplitSeq(own, ",") {
		if word = strings.TrimSpace(word); word == "*" || word == host {
			return own
		} else if word != "" {
			all = append(all, word)
		}
	}
	// A wildcard must come first, or binding it would find the port already in use.
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return strings.Join(slices.Insert(all, 0, host), ",")
	}
	return strings.Join(append(all, host), ",")
}

// presets returns the defaults that the user's own configuration may override.
func (e *Engine) presets(st state) []setting {
	all := []setting{
		{"wal_level", "replica"}, {"listen_addresses", ""},
		{"wal_log_hints", "on"},    // pg_rewind requires this or data checksums
		{"wal_keep_size", "256MB"}, // pg_rewind needs WAL from the last common checkpoint
		{"max_slot_wal_keep_size", fmt.Sprintf("%dMB", keptWAL>>20)},
	}
	// Retry quickly: after a primary restarts, synchronous commits wait until a standby reconnects.
	if st.upstream() != "" {
		all = append(all, setting{"wal_retrieve_retry_interval", "200ms"})
	} else if st.followsRemote() { // each retry asks the archive
		all = append(all, setting{"wal_retrieve_retry_interval", "2s"})
	}
	if !writable("/var/run/postgresql") {
		all = append(all, setting{"unix_socket_directories", ""})
	}
	return all
}

// writable checks the owner and mode instead of trying: the agent's unit has a read-only view of
// most directories, but must get the same result as the server's unit.
func writable(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil {
		return false
	}
	owner, mine := info.Sys().(*syscall.Stat_t)
	return info.Mode().Perm()&0o002 != 0 || mine && int(owner.Uid) == os.Geteuid() && info.Mode().Perm()&0o200 != 0
}

// ours returns the replication settings. They come last in the configuration, and change at run
// time.
func (e *Engine) ours(st state) []setting {
	all := []setting{
		{"recovery_target_timeline", "latest"}, {"recovery_target", ""},
		{"recovery_target_lsn", ""}, {"recovery_target_name", ""},
		{"recovery_target_time", ""}, {"recovery_target_xid", ""},
		{"primary_conninfo", ""}, {"primary_slot_name", ""},
	}
	if st.Sync.By {
		all = append([]setting{{standbyNames, st.Sync.Names}}, all...)
	}
	if from := st.upstream(); from != "" {
		all[len(all)-2].value = e.conninfo(from)
		all[len(all)-1].value = slot(e.cfg.Address)
	} else if st.followsRemote() {
		all[len(all)-2].value = e.conninfo(st.RemoteAddress)
	}
	return append(all, e.applyDelay()...)
}

// upstream returns the address from which the server should stream, or "".
func (st state) upstream() string {
	if st.Primary {
		return ""
	}
	return cmp.Or(st.From, st.Rewound)
}

// conninfo returns the primary_conninfo for replicating from the given address.
func (e *Engine) conninfo(from string) string {
	host, port, err := net.SplitHostPort(from)
	if err != nil {
		return ""
	}
	all := []setting{{"host", host}, {"port", port}, {"user", e.user()}, {"application_name", e.cfg.Address},
		{"dbname", "postgres"}} // required for logical slot synchronization
	// A WAL sender whose slot is invalidated sends an error to its standby, and that send can block
	// beyond wal_sender_timeout. If the standby's host is dead, no checkpoint on the primary
	// finishes in the meantime.
	all = append(all, setting{"options", "-c tcp_user_timeout=60s"})
	if e.cfg.Password != "" {
		all = append(all, setting{"passfile", filepath.Join(e.cfg.Dir, passwordName)})
	}
	return words(append(all, e.transport()...)...)
}

// words formats settings as a libpq connection string.
func words(settings ...setting) string {
	var all []string
	for _, s := range settings {
		all = append(all, s.name+"='"+strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(s.value)+"'")
	}
	return strings.Join(all, " ")
}

// transport returns the libpq TLS settings for PostgreSQL's own programs.
func (e *Engine) transport() []setting {
	extra := e.cfg.Extra
	all := []setting{{"sslmode", "prefer"}}
	switch {
	case extra[TLSCA] == "":
	case extra[TLSServerName] != "": // libpq can verify only the host's own name
		all = []setting{{"sslmode", "verify-ca"}, {"sslrootcert", extra[TLSCA]}}
	default:
		all = []setting{{"sslmode", "verify-full"}, {"sslrootcert", extra[TLSCA]}}
	}
	if extra[TLSCert] != "" {
		all = append(all, setting{"sslcert", extra[TLSCert]}, setting{"sslkey", extra[TLSKey]})
	}
	return all
}

// writeConfig generates the configuration of the next start, which a running server can read too.
func (e *Engine) writeConfig(ctx context.Context, st state, data string) error {
	parameters, err := e.parameters()
	if err != nil {
		return err
	}
	fixed, err := e.fixed(ctx)
	if err != nil {
		return err
	}
	if err := e.savePassword(); err != nil {
		return err
	}
	if _, err := dbhooks.ReadClusterInfo(e.cfg.Dir); err != nil {
		return err
	}
	e.writeArchiveFiles(data, parameters)
	// On a full disk the previous script remains, which must not prevent a start.
	if err := ignore(e.writeFetchScript(st, data), syscall.ENOSPC); err != nil {
		return err
	}
	if err := e.dropStaleDelay(data); err != nil {
		return err
	}
	if err := resetOnDisk(data, e.managed(st, parameters)); err != nil {
		return err
	}
	// Create the file, or the server would log at each reload that it is missing.
	if f, err := os.OpenFile(filepath.Join(e.cfg.Dir, slotSettingsName), os.O_CREATE, 0o600); err == nil {
		f.Close()
	}
	return e.generateConfig(data, e.configuration(st, data, parameters, fixed))
}

func (e *Engine) configuration(st state, data string, parameters map[string]string, fixed []setting) []byte {
	var b bytes.Buffer
	b.WriteString("# Generated by Ferryman. Do not edit; changes will be overwritten.\n")
	for _, s := range append(e.presets(st), e.archivePresets(data, parameters)...) {
		fmt.Fprintln(&b, s)
	}
	fmt.Fprintln(&b, setting{"include_if_exists", filepath.Join(e.cfg.Dir, slotSettingsName)})
	own := setting{"include", e.cfg.Extra[ConfigFile]}
	if own.value == "" {
		own = setting{"include_if_exists", filepath.Join(data, "postgresql.conf")}
	}
	fmt.Fprintln(&b, own)
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		if !isPseudoParameter(name) {
			fmt.Fprintln(&b, setting{strings.ToLower(name), parameters[name]})
		}
	}
	for _, s := range append(e.ours(st), fixed...) {
		fmt.Fprintln(&b, s)
	}
	return b.Bytes()
}

// savePassword writes the WAL receiver's passfile. PostgreSQL would log a password that is in
// primary_conninfo.
func (e *Engine) savePassword() error {
	quoted := strings.NewReplacer(`\`, `\\`, `:`, `\:`).Replace(e.password())
	return generate(filepath.Join(e.cfg.Dir, passwordName), []byte("*:*:*:*:"+quoted+"\n"))
}

// generate is keepFile for files that each start writes again. It does not wait for the disk,
// which would delay a promotion.
func generate(path string, content []byte) error { return keepFile(path, content, atomicfile.NoSync()) }

// keepFile replaces a file unless it is up to date, so that a full disk matters only for a change.
// It always restores the mode, because libpq ignores a password file that others can read.
func keepFile(path string, content []byte, options ...atomicfile.Option) error {
	if now, err := os.ReadFile(path); err == nil && bytes.Equal(now, content) {
		return os.Chmod(path, 0o600)
	}
	return atomicfile.Write(path, content, 0o600, options...)
}
