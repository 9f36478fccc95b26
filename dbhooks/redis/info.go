package redis

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/internal/proc"
)

// info is what INFO says, by field: https://redis.io/docs/latest/commands/info/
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

// Fields that are not Redis': that history and position are those of before the start, that there
// may be more than that, and what the data of another instance were called before it was promoted.
const (
	claimed = "ferryman_claimed"
	beyond  = "ferryman_beyond"
	origin  = "ferryman_origin"
)

// untouched says that the server holds what it loaded and nothing else, and that this did not say
// its own history. Redis 8 counts on from where its log ends, but in a history that is new.
func (in info) untouched() bool {
	fresh := in.position() == 0 || in.number("slave_repl_offset") <= 1 && in["total_net_repl_input_bytes"] == "0"
	return !in.master() && in[claimed] == "" && fresh && strings.Trim(in["master_replid2"], "0") == ""
}

// streaming: connected to its master and not in the middle of a full copy.
func (in info) streaming() bool {
	return !in.master() && in["master_link_status"] == "up" && in["master_sync_in_progress"] == "0"
}

// upstream is whom the server was told to replicate from; empty for a master and for the address
// where nobody is.
func (in info) upstream() string {
	addr := net.JoinHostPort(in["master_host"], in["master_port"])
	if in.master() || addr == nobody {
		return ""
	}
	return addr
}

// contains says whether the server's data include that position of that history: its own, or the
// one that it continued.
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

// holds says whether the server has everything that is in another's data. What that may hold beyond
// its position came from this history, and is in it for as long as it goes on.
func (in info) holds(other info) bool {
	return in.contains(other.history(), other.position()) && (other[beyond] == "" || in.history() == other.history())
}

// hasData: INFO lists only databases that hold keys, however many there may be. Libraries of
// functions are data, and no keys.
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

// replicas are the addresses of those that are connected, and a blocker for each that receives a
// full copy just now.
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

// version is that of the release that the process runs: of release.json two levels above its
// executable, and else what the server calls itself. Builds of one version differ only in the
// former. Where /proc may not be read (a unit with a user namespace of its own), or leads to a
// program of the host's, which has no release.json, it is the path by which the server was started:
// a release of the host's package is started through a directory of its own.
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
	return in.own()
}

// pid is the server's process as this host calls it. In a container the server calls itself
// otherwise, and that is another's number here.
func (in info) pid() int {
	pid := int(in.number("process_id"))
	stat, err := proc.ReadStat(pid)
	program := filepath.Base(in["executable"])
	if err != nil || stat.Name != program[:min(len(program), 15)] { // the kernel keeps no more
		return 0
	}
	return pid
}

// own is the version that the server calls itself.
func (in info) own() string { return cmp.Or(in["valkey_version"], in["redis_version"]) }
