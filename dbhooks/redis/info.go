package redis

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/internal/host/proc"
)

// info holds the fields of INFO: https://redis.io/docs/latest/commands/info/
type info map[string]string

func parseInfo(text string) info {
	in := info{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimRight(line, "\r\n"), ":"); ok {
			in[name] = value
		}
	}
	return in
}

// checkFormat returns an error unless the role and position are understood. Their zero values
// would describe an empty, read-only server.
func (in info) checkFormat() error {
	_, err := strconv.ParseInt(in["master_repl_offset"], 10, 64)
	if err != nil || in.history() == "" || !in.master() && in["role"] != "slave" {
		return fmt.Errorf("unknown INFO format (role %q, master_replid %q, master_repl_offset %q); "+
			"upgrade Ferryman", in["role"], in.history(), in["master_repl_offset"])
	}
	return nil
}

func (in info) number(name string) uint64 {
	n, err := strconv.ParseInt(in[name], 10, 64)
	if err != nil || n < 0 {
		return 0
	}
	return uint64(n)
}

func (in info) master() bool     { return in["role"] == "master" }
func (in info) history() string  { return in["master_replid"] }
func (in info) position() uint64 { return in.number("master_repl_offset") }
func (in info) loading() bool    { return in["loading"] == "1" || in["async_loading"] == "1" }

// Fields that the engine adds to info. claimed means that the replication ID and offset were
// restored from before the start. beyond is set if the data may extend past that offset, to an
// estimate in bytes. origin is the ID and offset that another instance had before its promotion.
const (
	claimed = "ferryman_claimed"
	beyond  = "ferryman_beyond"
	origin  = "ferryman_origin"
)

// untouched reports whether the server has only the data that it loaded, and those carried no
// replication ID. Redis 8 resumes the offset from the end of its AOF, but under a new ID.
func (in info) untouched() bool {
	fresh := in.position() == 0 || in.number("slave_repl_offset") <= 1 && in["total_net_repl_input_bytes"] == "0"
	return !in.master() && in[claimed] == "" && fresh && strings.Trim(in["master_replid2"], "0") == ""
}

// streaming reports whether the replication link is up and no full resync is in progress.
func (in info) streaming() bool {
	return !in.master() && in["master_link_status"] == "up" && in["master_sync_in_progress"] == "0"
}

// writableReplica reports whether an operator has turned replica-read-only off.
func (in info) writableReplica() bool { return in["slave_read_only"] == "0" }

// upstream returns the configured primary's address, or "" for a primary or a replica of nobody.
func (in info) upstream() string {
	addr := net.JoinHostPort(in["master_host"], in["master_port"])
	if in.master() || addr == nobody {
		return ""
	}
	return addr
}

// contains reports whether the data include the position, in the current history or its parent.
func (in info) contains(history string, position uint64) bool {
	if history == in.history() {
		return position <= in.position()
	}
	// second_repl_offset is the first position that the earlier history does not share.
	if history == in["master_replid2"] {
		return position < in.number("second_repl_offset") && position <= in.position()
	}
	before, at, _ := strings.Cut(in[origin], ":")
	end, err := strconv.ParseUint(at, 10, 64)
	return history == before && err == nil && position <= end
}

// holds reports whether the server has all of other's data. If those may extend beyond other's
// known position, both must have the same replication ID.
func (in info) holds(other info) bool {
	return in.contains(other.history(), other.position()) && (other[beyond] == "" || in.history() == other.history())
}

// hasData reports whether the server has keys or function libraries. INFO lists only databases that
// contain keys.
func (in info) hasData() bool {
	for name, value := range in {
		if n, ok := strings.CutPrefix(name, "db"); ok && strings.HasPrefix(value, "keys=") {
			if _, err := strconv.Atoi(n); err == nil {
				return true
			}
		}
	}
	return in.number("number_of_libraries") > 0
}

// outOfMemory returns why the server, as a primary, rejects writes with OOM, or "".
func (in info) outOfMemory() string {
	limit, policy := in.number("maxmemory"), in["maxmemory_policy"]
	if limit == 0 || in.number("used_memory") <= limit+in.number("mem_not_counted_for_evict") {
		return ""
	}
	if strings.HasPrefix(policy, "allkeys-") && in.hasData() || strings.HasPrefix(policy, "volatile-") && in.hasExpiringKeys() {
		return "" // it can evict keys
	}
	return fmt.Sprintf("memory use exceeds maxmemory (%s) and %s frees nothing (OOM); raise maxmemory or "+
		"delete keys", in["maxmemory_human"], policy)
}

// lacksReplicas returns why a primary with min-replicas-to-write at needed rejects writes with
// NOREPLICAS, or "".
func (in info) lacksReplicas(needed string) string {
	const field = "min_slaves_good_slaves" // absent while the check is off
	if n, _ := strconv.ParseUint(needed, 10, 64); in[field] == "" || in.number(field) >= n {
		return ""
	}
	return fmt.Sprintf("min-replicas-to-write is %s, but the number of current replicas is %s (NOREPLICAS); "+
		"set it to 0", needed, in[field])
}

// pausesWrites returns why a pause blocks a primary's writes, or "". Valkey reports that from 8.1;
// Redis 8.0 and older do not.
func (in info) pausesWrites() string {
	switch {
	case in["paused_actions"] != "write":
		return ""
	case in["paused_reason"] == "client_pause":
		return "CLIENT PAUSE WRITE is in effect; wait for it to expire, or run `CLIENT UNPAUSE`"
	}
	return fmt.Sprintf("the server has paused writes (%s); wait for that to finish", in["paused_reason"])
}

// replicas returns the addresses of connected replicas, and a blocker for each in a full resync.
func (in info) replicas() (addrs, blockers []string) {
	for i := range int(in.number("connected_slaves")) {
		fields := map[string]string{}
		for part := range strings.SplitSeq(in["slave"+strconv.Itoa(i)], ",") {
			name, value, _ := strings.Cut(part, "=")
			fields[name] = value
		}
		addr := net.JoinHostPort(fields["ip"], fields["port"])
		addrs = append(addrs, addr)
		if fields["state"] != "online" {
			blockers = append(blockers, fmt.Sprintf("a full resync of replica %s is in progress (%s)", addr, fields["state"]))
		}
	}
	return addrs, blockers
}

// resyncsReplica reports whether a replica is receiving or loading a snapshot. One that is loading
// may be online already, but has confirmed no offset.
func (in info) resyncsReplica() bool {
	for i := range int(in.number("connected_slaves")) {
		line := in["slave"+strconv.Itoa(i)]
		if !strings.Contains(line, ",state=online,") || strings.Contains(line, ",offset=0,") && in.position() > 0 {
			return true
		}
	}
	return false
}

// version returns the version from the release.json of the running executable, or else the one that
// the server reports. Only release.json distinguishes builds of one version. If /proc is unreadable
// (the unit has its own user namespace) or points to a host binary without release.json, the path
// that started the server is used: a packaged release starts through its own directory.
func (in info) version() string {
	exe, _ := proc.Executable(int(in.number("process_id")))
	for _, path := range []string{exe, in["executable"]} {
		if !filepath.IsAbs(path) {
			continue
		}
		if r, err := ReadRelease(filepath.Dir(filepath.Dir(path))); err == nil && r.Version != "" {
			return r.Version
		}
	}
	return in.reportedVersion()
}

// pid returns the server's process ID on this host, or 0. A server in a container reports an ID
// that belongs to another process here.
func (in info) pid() int {
	pid := int(in.number("process_id"))
	stat, err := proc.ReadStat(pid)
	program := filepath.Base(in["executable"])
	if err != nil || stat.Name != program[:min(len(program), 15)] { // the kernel truncates the name
		return 0
	}
	return pid
}

// reportedVersion returns the version that the server reports.
func (in info) reportedVersion() string { return cmp.Or(in["valkey_version"], in["redis_version"]) }
