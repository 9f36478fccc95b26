package redis

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"ferryman/dbhooks"
	"ferryman/internal/host/hostname"
)

// Redis resolves host names itself, and serves no client meanwhile. While DNS is failing, it is
// given a name's last known address instead.

// bindArguments returns the arguments that let a server start although its name does not resolve.
// They are not in the configuration file, which would then change with the state of DNS.
func (e *Engine) bindArguments(ctx context.Context, parameters map[string]string) []string {
	host, _, _ := net.SplitHostPort(e.cfg.Bind())
	ips := hostname.LocalFallback(ctx, host)
	if len(ips) == 0 {
		return nil
	}
	lines, _, _ := e.configuration(parameters) // the caller has generated the file from it
	bind, _ := lastDirective(lines, "bind")
	i := slices.Index(bind.args, host)
	if i < 0 {
		return nil
	}
	return slices.Concat([]string{"--bind"}, bind.args[:i], []string{ips[0].String()}, bind.args[i+1:])
}

// sourceHost returns the host to name in REPLICAOF.
func sourceHost(ctx context.Context, host string) string {
	if ips := hostname.Fallback(ctx, host); len(ips) > 0 {
		return ips[0].String()
	}
	return host
}

// nameSource undoes sourceHost in a replica's INFO. Once the name has moved, the address remains,
// so that the replica is seen to follow the wrong server.
func (e *Engine) nameSource(in info) {
	ip, err := netip.ParseAddr(in["master_host"])
	if err != nil || in.upstream() == "" {
		return
	}
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // without it, no member has the address
	if slices.Contains(cluster.Members, in.upstream()) {
		return
	}
	for _, member := range cluster.Members {
		host, port, _ := net.SplitHostPort(member)
		if port == in["master_port"] && slices.Contains(hostname.Remembered(host), ip) {
			in["master_host"] = host
		}
	}
}
