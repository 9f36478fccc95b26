// Package info interprets the output of INFO.
package info

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/binaries"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// Fields holds the fields of INFO: https://redis.io/docs/latest/commands/info/
type Fields map[string]string

func Parse(text string) Fields {
	in := Fields{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimRight(line, "\r\n"), ":"); ok {
			in[name] = value
		}
	}
	return in
}

// CheckFormat returns an error unless the role and position are understood. Their zero values
// would describe an empty, read-only server.
func (in Fields) CheckFormat() error {
	_, err := strconv.ParseInt(in["master_repl_offset"], 10, 64)
	if err != nil || in.History() == "" || !in.Master() && in["role"] != "slave" {
		return fmt.Errorf("unknown INFO format (role %q, master_replid %q, master_repl_offset %q); "+
			"upgrade Ferryman", in["role"], in.History(), in["master_repl_offset"])
	}
	return nil
}

func (in Fields) Number(name string) uint64 {
	n, err := strconv.ParseInt(in[name], 10, 64)
	if err != nil || n < 0 {
		return 0
	}
	return uint64(n)
}

func (in Fields) Master() bool     { return in["role"] == "master" }
func (in Fields) History() string  { return in["master_replid"] }
func (in Fields) Position() uint64 { return in.Number("master_repl_offset") }
func (in Fields) Loading() bool    { return in["loading"] == "1" || in["async_loading"] == "1" }

// Place returns the replication ID and offset.
func (in Fields) Place() model.Place {
	return model.Place{History: in.History(), Position: in.Position()}
}

// Result returns the replication ID and offset as the result of an operation.
func (in Fields) Result() model.Result {
	return model.Result{History: in.History(), Position: in.Position()}
}

// Bytes returns a field that holds a size.
func (in Fields) Bytes(name string) model.Bytes { return model.Bytes(in.Number(name)) }

// Fields that the engine adds to INFO. Claimed is set if the replication ID and offset were
// restored from before the start. Beyond estimates how many bytes of data may lie past that offset.
// Origin is the ID and offset that another instance had before its promotion. Link is the
// address to which a replica connects, if that is not the one by which its source is known.
// Incomplete is set if the server has rejected replicated writes since its last clone.
const (
	Claimed = "ferryman_claimed"
	Beyond  = "ferryman_beyond"
	Origin  = "ferryman_origin"
	Link    = "ferryman_link"

	Incomplete = "ferryman_incomplete"
)

// Untouched reports whether the server has only the data that it loaded, and those carried no
// replication ID. Redis 8 resumes the offset from the end of its AOF, but under a new ID. A full
// resync from an idle primary can leave the offset at zero.
func (in Fields) Untouched() bool {
	fresh := in.Position() == 0 || in.Number("slave_repl_offset") <= 1 && in["total_net_repl_input_bytes"] == "0"
	return !in.Master() && !in.Streaming() && in[Claimed] == "" && fresh && strings.Trim(in["master_replid2"], "0") == ""
}

// Streaming reports whether the replication link is up and no full resync is in progress.
func (in Fields) Streaming() bool {
	return !in.Master() && in["master_link_status"] == "up" && in["master_sync_in_progress"] == "0"
}

// WritableReplica reports whether an operator has turned replica-read-only off.
func (in Fields) WritableReplica() bool { return in["slave_read_only"] == "0" }

// Upstream returns the configured primary's address, or "" for a primary or a replica of the
// placeholder address.
func (in Fields) Upstream() string {
	addr := net.JoinHostPort(in["master_host"], in["master_port"])
	if in.Master() || addr == conf.Nobody {
		return ""
	}
	return addr
}

// Contains reports whether the data include the position, in the current history or its parent.
func (in Fields) Contains(history string, position uint64) bool {
	if history == in.History() {
		return position <= in.Position()
	}
	// second_repl_offset is the first position that the earlier history does not share.
	if history == in["master_replid2"] {
		return position < in.Number("second_repl_offset") && position <= in.Position()
	}
	before, at, _ := strings.Cut(in[Origin], ":")
	end, err := strconv.ParseUint(at, 10, 64)
	return history == before && err == nil && position <= end
}

// Holds reports whether the server has all of other's data. If those may extend beyond other's
// known position, both must have the same replication ID.
func (in Fields) Holds(other Fields) bool {
	return in.Contains(other.History(), other.Position()) && (other[Beyond] == "" || in.History() == other.History())
}

// HasData reports whether the server has keys or function libraries.
func (in Fields) HasData() bool {
	return len(in.KeyCounts()) > 0 || in.Number("number_of_libraries") > 0
}

// KeyCounts returns the field "keys=N" of each database. INFO lists only those that contain keys.
func (in Fields) KeyCounts() map[string]string {
	counts := map[string]string{}
	for name, value := range in {
		if n, ok := strings.CutPrefix(name, "db"); ok && strings.HasPrefix(value, "keys=") {
			if _, err := strconv.Atoi(n); err == nil {
				counts[name], _, _ = strings.Cut(value, ",")
			}
		}
	}
	return counts
}

// memoryShare returns the used share of maxmemory, or zero if there is no limit or the server can
// evict keys.
func (in Fields) memoryShare() float64 {
	limit, policy := in.Number("maxmemory"), in["maxmemory_policy"]
	if limit == 0 || strings.HasPrefix(policy, "allkeys-") && in.HasData() || strings.HasPrefix(policy, "volatile-") && in.HasExpiringKeys() {
		return 0
	}
	return (float64(in.Number("used_memory")) - float64(in.Number("mem_not_counted_for_evict"))) / float64(limit)
}

// OutOfMemory returns why the server, as a primary, rejects writes with OOM, or "".
func (in Fields) OutOfMemory() string {
	if in.memoryShare() <= 1 {
		return ""
	}
	return fmt.Sprintf("memory use exceeds maxmemory (%s) and %s frees nothing (OOM); raise maxmemory or "+
		"delete keys", in["maxmemory_human"], in["maxmemory_policy"])
}

// MemoryWarnings returns a warning if a primary is close to OutOfMemory.
func (in Fields) MemoryWarnings() []string {
	if share := in.memoryShare(); share < 0.9 || share > 1 {
		return nil
	}
	return []string{fmt.Sprintf("over 90%% of maxmemory (%s) is in use and %s frees nothing, so writes will fail "+
		"at the limit; raise maxmemory or delete keys", in["maxmemory_human"], in["maxmemory_policy"])}
}

// LacksReplicas returns why a primary with min-replicas-to-write at needed rejects writes with
// NOREPLICAS, or "".
func (in Fields) LacksReplicas(needed string) string {
	const field = "min_slaves_good_slaves" // absent while the check is off
	if n, _ := strconv.ParseUint(needed, 10, 64); in[field] == "" || in.Number(field) >= n {
		return ""
	}
	return fmt.Sprintf("min-replicas-to-write is %s, but the number of current replicas is %s (NOREPLICAS); "+
		"set it to 0", needed, in[field])
}

// PausesWrites returns why a pause blocks a primary's writes, or "". Valkey reports that from 8.1;
// Redis 8.0 and older do not.
func (in Fields) PausesWrites() string {
	switch {
	case in["paused_actions"] != "write":
		return ""
	case in["paused_reason"] == "client_pause":
		return "CLIENT PAUSE WRITE is in effect; wait for it to expire, or run `CLIENT UNPAUSE`"
	}
	return fmt.Sprintf("the server has paused writes (%s); wait for that to finish", in["paused_reason"])
}

// Replicas returns the addresses of connected replicas, and a blocker for each in a full resync.
func (in Fields) Replicas() (addrs, blockers []string) {
	for i := range int(in.Number("connected_slaves")) {
		fields := parsePairs(strings.Split(in["slave"+strconv.Itoa(i)], ","))
		addr := net.JoinHostPort(fields["ip"], fields["port"])
		addrs = append(addrs, addr)
		if fields["state"] != "online" {
			blockers = append(blockers, fmt.Sprintf("a full resync of replica %s is in progress (%s)", addr, fields["state"]))
		}
	}
	return addrs, blockers
}

// ResyncsReplica reports whether a replica is receiving or loading a snapshot. One that is loading
// may be online already, but has confirmed no offset.
func (in Fields) ResyncsReplica() bool {
	for i := range int(in.Number("connected_slaves")) {
		line := in["slave"+strconv.Itoa(i)]
		if !strings.Contains(line, ",state=online,") || strings.Contains(line, ",offset=0,") && in.Position() > 0 {
			return true
		}
	}
	return false
}

// Version returns the version from the release.json of the running executable, or else the one that
// the server reports. Only release.json distinguishes builds of one version. If /proc is unreadable
// (the unit has its own user namespace) or points to a host binary without release.json, the path
// that started the server is used: a packaged release starts through its own directory.
func (in Fields) Version() string {
	exe, _ := proc.Executable(int(in.Number("process_id")))
	for _, path := range []string{exe, in["executable"]} {
		if !filepath.IsAbs(path) {
			continue
		}
		if version := files.ReleaseVersion(filepath.Dir(filepath.Dir(path))); version != "" {
			return version
		}
	}
	return in.ReportedVersion()
}

// PID returns the server's process ID on this host, or 0. A server in a container reports an ID
// that belongs to another process here.
func (in Fields) PID() int {
	pid := int(in.Number("process_id"))
	stat, err := proc.ReadStat(pid)
	program := filepath.Base(in["executable"])
	if err != nil || stat.Name != program[:min(len(program), 15)] { // the kernel truncates the name
		return 0
	}
	return pid
}

// ReportedVersion returns the version that the server reports.
func (in Fields) ReportedVersion() string { return cmp.Or(in["valkey_version"], in["redis_version"]) }

func (in Fields) Build() binaries.Build {
	return binaries.NewBuild(in["redis_version"], in["valkey_version"])
}

// HasExpiringKeys reports whether any key has a TTL.
func (in Fields) HasExpiringKeys() bool {
	for name, value := range in {
		if strings.HasPrefix(name, "db") && strings.HasPrefix(value, "keys=") && !strings.Contains(value, ",expires=0,") {
			return true
		}
	}
	return false
}

// ParseClient parses a line of CLIENT LIST.
func ParseClient(line string) Fields { return parsePairs(strings.Fields(line)) }

func parsePairs(pairs []string) Fields {
	fields := Fields{}
	for _, f := range pairs {
		name, value, _ := strings.Cut(f, "=")
		fields[name] = value
	}
	return fields
}

// Fork returns the offset at which the replication ID last changed, or 0 if it is unknown.
func (in Fields) Fork() uint64 { return max(in.Number("second_repl_offset"), 1) - 1 }
