// Package serverconf generates the configuration of the local server, checks it, and applies
// parameters at run time.
package serverconf

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/certs"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/internal/host/hostname"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// Manager owns the configuration of the local server.
type Manager struct {
	cfg    dbhooks.Config
	dir    *datadir.Dir
	server *local.Server

	backlog atomic.Pointer[uint64] // the last default backlog size of the running server
}

func New(cfg dbhooks.Config, dir *datadir.Dir, server *local.Server) *Manager {
	return &Manager{cfg: cfg, dir: dir, server: server}
}

// Write generates the configuration for every start. The server always starts read-only.
func (m *Manager) Write(parameters map[string]string) error {
	content, err := m.configFile(parameters)
	if err != nil {
		return err
	}
	return files.Ensure(filepath.Join(m.cfg.Dir, conf.FileName), content, 0o600)
}

// isCurrent reports whether the configuration file already matches the parameters.
func (m *Manager) isCurrent(parameters map[string]string) bool {
	want, err := m.configFile(parameters)
	if err != nil {
		return false
	}
	now, err := os.ReadFile(filepath.Join(m.cfg.Dir, conf.FileName))
	return err == nil && bytes.Equal(now, want)
}

// configFile returns the configuration with which the server loads its newest data.
func (m *Manager) configFile(parameters map[string]string) ([]byte, error) {
	lines, changes, err := m.Directives(parameters)
	if err != nil {
		return nil, err
	}
	if m.dir.HasFiles() { // it has run with these lines, and an outage would be the greater harm
		renames := conf.HarmfulRenames(lines)
		changes = slices.DeleteFunc(changes, func(c conf.Change) bool { return slices.Contains(renames, c) })
	}
	if wrong := conf.RejectedLines(changes); len(wrong) > 0 {
		return nil, fmt.Errorf("%w: %s", model.ErrInvalid, strings.Join(wrong, "; "))
	}
	fromAOF, err := m.dir.StartsFromAOF(parameters)
	if err != nil {
		return nil, err
	}
	appendonly := "no"
	if fromAOF {
		appendonly = "yes"
	}
	return conf.Render(append(lines, conf.Parameter("appendonly", appendonly))), nil
}

// Directives returns the directives for the next start. In increasing precedence, they are the
// host's redis.conf, the parameters of the desired state, and Ferryman's own settings. The changes
// are the lines of the host's file that are overridden or rejected.
func (m *Manager) Directives(parameters map[string]string) ([]conf.Directive, []conf.Change, error) {
	own, err := m.hostDirectives()
	if err != nil {
		return nil, nil, err
	}
	own = conf.WithAbsolutePaths(own, m.homeOf(own))
	var given []conf.Directive
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		given = append(given, conf.Parameter(name, parameters[name]))
	}
	ours, err := m.managedDirectives(slices.Concat(own, given))
	if err != nil {
		return nil, nil, err
	}
	hold, changes := conf.Overrule(own, ours)
	changes = append(changes, m.unsafeLines(hold)...)
	if _, ok := conf.Last(given, "save"); ok { // save lines add up, but the parameter replaces them all
		hold = slices.DeleteFunc(hold, func(d conf.Directive) bool { return d.Name == "save" })
	}
	lines := []conf.Directive{
		{Name: "repl-diskless-sync-delay", Args: []string{"0"}},
		{Name: "shutdown-timeout", Args: []string{"2"}},
	}
	for _, p := range conf.Presets(slices.Concat(hold, given)) {
		lines = append(lines, conf.Directive{Name: p.Name, Args: []string{p.Value}})
	}
	lines = slices.Concat(lines, hold, given)
	if _, ok := conf.Last(lines, "save"); !ok {
		lines = append(lines, conf.Directive{Name: "save", Args: []string{""}})
	}
	return append(lines, ours...), append(changes, conf.HarmfulRenames(lines)...), nil
}

// homeOf returns the directory to which the paths in the host's redis.conf are relative.
func (m *Manager) homeOf(own []conf.Directive) string {
	if d, ok := conf.Last(own, "dir"); ok && filepath.IsAbs(d.Value()) {
		return d.Value()
	}
	return m.cfg.Dir
}

// hostDirectives returns the directives of the host's redis.conf, if one is configured.
func (m *Manager) hostDirectives() ([]conf.Directive, error) {
	path := m.cfg.Extra[conf.OptionConfigFile]
	if path == "" {
		return nil, nil
	}
	own, err := conf.Read(path)
	if err != nil {
		return nil, fmt.Errorf("read database.config_file: %w", err)
	}
	return own, nil
}

// managedDirectives returns Ferryman's directives, which come last so that nothing overrides them.
// earlier holds the preceding directives.
func (m *Manager) managedDirectives(earlier []conf.Directive) ([]conf.Directive, error) {
	host, port, err := net.SplitHostPort(m.cfg.Bind())
	if err != nil {
		return nil, err
	}
	announceHost, announcePort, err := net.SplitHostPort(m.cfg.Address)
	if err != nil {
		return nil, err
	}
	var ours []conf.Directive
	set := func(name string, args ...string) { ours = append(ours, conf.Directive{Name: name, Args: args}) }
	set("bind", addresses(host, earlier)...)
	if managed := certs.AreUsed(m.cfg); !managed && m.cfg.Extra[conf.OptionTLSCA] == "" {
		second := certs.SecondPortAtStart(m.cfg)
		if second.Only {
			port = "0"
		}
		if set("port", port); second.Port != "" {
			set("tls-port", second.Port)
			ours = append(ours, certs.Directives(m.cfg.Dir)...)
		}
	} else {
		plain := "0"
		if managed {
			ours = append(ours, certs.Directives(m.cfg.Dir)...)
		} else if d, ok := conf.Last(earlier, "port"); ok && d.Value() != port {
			plain = d.Value()
		}
		set("port", plain)
		set("tls-port", port)
		set("tls-replication", "yes") // replicas use the same address
	}
	set("dir", m.cfg.Dir)
	set("dbfilename", conf.RDBName)
	set("daemonize", "no")
	set("replicaof", conf.NobodyHost, conf.NobodyPort)
	set("replica-announce-ip", announceHost)
	set("replica-announce-port", announcePort)
	set("repl-backlog-ttl", "0")       // keep the replication ID while replicas are disconnected
	set("shutdown-on-sigterm", "save") // saves the offset, for a partial resync
	return append(ours, m.login(earlier)...), nil
}

// login returns the directives that let the agent and the replicas log in. The host's own users, if
// any, control all other access.
func (m *Manager) login(earlier []conf.Directive) []conf.Directive {
	if m.cfg.CurrentPassword() == "" {
		return nil
	}
	user := cmp.Or(m.cfg.Username, "default")
	defined := slices.ContainsFunc(earlier, func(d conf.Directive) bool {
		return d.Name == "user" && len(d.Args) > 0 && d.Args[0] == user
	})
	file, _ := conf.Last(earlier, "aclfile")
	lines := []conf.Directive{{Name: "masterauth", Args: []string{m.cfg.CurrentPassword()}}}
	if m.cfg.Username != "" {
		lines = append(lines, conf.Directive{Name: "masteruser", Args: []string{user}})
	}
	if defined || file.Value() != "" {
		return lines // Redis accepts users from only one source
	}
	password := m.cfg.CurrentPassword()
	if m.cfg.Username != "" {
		lines = append(lines,
			conf.Directive{Name: "user", Args: []string{user, "on", ">" + m.cfg.CurrentPassword(), "~*", "&*", "+@all"}})
		if d, ok := conf.Last(earlier, "requirepass"); ok {
			password = d.Value() // the default user's password
		}
	}
	return append(lines, conf.Directive{Name: "requirepass", Args: []string{password}})
}

// addresses returns the addresses to bind: host, and any others from the bind directive in earlier.
func addresses(host string, earlier []conf.Directive) []string {
	d, ok := conf.Last(earlier, "bind")
	if !ok || d.Value() == "" {
		return []string{host}
	}
	ip := host
	if host != "" {
		if found, err := hostname.Lookup(context.Background(), host); err == nil {
			ip = found[0].String()
		}
	}
	all := []string{host}
	for address := range strings.FieldsSeq(d.Value()) {
		plain := strings.TrimPrefix(address, "-") // "-" marks an optional address
		switch same := strings.Contains(plain, ":") == strings.Contains(ip, ":"); {
		case same && (plain == ip || plain == host || isWildcard(ip)): // bound already
		case same && isWildcard(plain):
			all[0] = address
		default:
			all = append(all, address)
		}
	}
	return all
}

// isWildcard reports whether address is a wildcard.
func isWildcard(address string) bool {
	return slices.Contains([]string{"*", "0.0.0.0", "::*", "::"}, address)
}

// BindArguments returns the arguments that let a server start although its name does not resolve.
// They are not in the configuration file, which would then change with the state of DNS.
func (m *Manager) BindArguments(ctx context.Context, parameters map[string]string) []string {
	host, _, _ := net.SplitHostPort(m.cfg.Bind())
	ips := hostname.LocalFallback(ctx, host)
	if len(ips) == 0 {
		return nil
	}
	lines, _, _ := m.Directives(parameters) // the caller has generated the file from it
	bind, _ := conf.Last(lines, "bind")
	i := slices.Index(bind.Args, host)
	if i < 0 {
		return nil
	}
	return slices.Concat([]string{"--bind"}, bind.Args[:i], []string{ips[0].String()}, bind.Args[i+1:])
}

// MemoryArguments returns the arguments that fit the presets to the MemoryMax of the unit in which
// this process runs. They are not in the configuration file, which other units also generate.
func (m *Manager) MemoryArguments(parameters map[string]string) []string {
	lines, _, _ := m.Directives(parameters) // the caller has generated the file from it
	if size := conf.UnitBacklog(lines, proc.MemoryLimitOf(os.Getpid())); size != "" {
		return []string{"--" + conf.BacklogSize, size}
	}
	return nil
}
