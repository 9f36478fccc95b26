package redis

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"ferryman/internal/host/hostname"
)

// hostDirectives returns the directives of the host's redis.conf, if one is configured.
func (e *Engine) hostDirectives() ([]directive, error) {
	path := e.cfg.Extra[ConfigFile]
	if path == "" {
		return nil, nil
	}
	own, err := readDirectives(path)
	if err != nil {
		return nil, fmt.Errorf("read database.config_file: %w", err)
	}
	return own, nil
}

// Changes returns the lines of the host's own redis.conf that Ferryman overrides or rejects.
func (e *Engine) Changes() ([]Change, error) {
	_, changes, err := e.configuration(nil)
	return changes, err
}

// managedDirectives returns Ferryman's directives, which come last so that nothing overrides them.
// earlier holds the preceding directives.
func (e *Engine) managedDirectives(earlier []directive) ([]directive, error) {
	host, port, err := net.SplitHostPort(e.cfg.Bind())
	if err != nil {
		return nil, err
	}
	announceHost, announcePort, err := net.SplitHostPort(e.cfg.Address)
	if err != nil {
		return nil, err
	}
	var ours []directive
	set := func(name string, args ...string) { ours = append(ours, directive{name: name, args: args}) }
	set("bind", addresses(host, earlier)...)
	if e.cfg.Extra[TLSCA] == "" {
		set("port", port)
	} else {
		plain := "0"
		if d, ok := lastDirective(earlier, "port"); ok && d.value() != port {
			plain = d.value()
		}
		set("port", plain)
		set("tls-port", port)
		set("tls-replication", "yes") // replicas use the same address
	}
	set("dir", e.cfg.Dir)
	set("dbfilename", snapshotName)
	set("daemonize", "no")
	set("replicaof", nobodyHost, nobodyPort)
	set("replica-announce-ip", announceHost)
	set("replica-announce-port", announcePort)
	set("repl-backlog-ttl", "0")       // keep the replication ID while replicas are disconnected
	set("shutdown-on-sigterm", "save") // saves the offset, for a partial resync
	return append(ours, e.login(earlier)...), nil
}

// login returns the directives that let the agent and the replicas log in. The host's own users, if
// any, control all other access.
func (e *Engine) login(earlier []directive) []directive {
	if e.cfg.CurrentPassword() == "" {
		return nil
	}
	user := cmp.Or(e.cfg.Username, "default")
	defined := slices.ContainsFunc(earlier, func(d directive) bool {
		return d.name == "user" && len(d.args) > 0 && d.args[0] == user
	})
	file, _ := lastDirective(earlier, "aclfile")
	lines := []directive{{name: "masterauth", args: []string{e.cfg.CurrentPassword()}}}
	if e.cfg.Username != "" {
		lines = append(lines, directive{name: "masteruser", args: []string{user}})
	}
	if defined || file.value() != "" {
		return lines // Redis accepts users from only one source
	}
	password := e.cfg.CurrentPassword()
	if e.cfg.Username != "" {
		lines = append(lines,
			directive{name: "user", args: []string{user, "on", ">" + e.cfg.CurrentPassword(), "~*", "&*", "+@all"}})
		if d, ok := lastDirective(earlier, "requirepass"); ok {
			password = d.value() // the default user's password
		}
	}
	return append(lines, directive{name: "requirepass", args: []string{password}})
}

// addresses returns the addresses to bind: host, and any others from the bind directive in earlier.
func addresses(host string, earlier []directive) []string {
	d, ok := lastDirective(earlier, "bind")
	if !ok || d.value() == "" {
		return []string{host}
	}
	ip := host
	if host != "" {
		if found, err := hostname.Lookup(context.Background(), host); err == nil {
			ip = found[0].String()
		}
	}
	all := []string{host}
	for _, address := range strings.Fields(d.value()) {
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
