package sentinel

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// version is the emulated Redis version. Clients use it to choose their commands.
const version = "7.2.0"

// listening lists the commands that a subscribed RESP2 client may send. RESP3 allows any.
var listening = []string{"subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ping", "quit", "reset"}

// answer runs one command. last reports whether to close the connection after the reply.
func (s *Server) answer(ctx context.Context, c *client, r *reply, args []string) (last bool) {
	command, args := strings.ToLower(args[0]), args[1:]
	if !r.third && c.isSubscribed() && !slices.Contains(listening, command) {
		r.fail("ERR Can't execute '%s': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are "+
			"allowed in this context", command)
		return false
	}
	switch command {
	case "sentinel":
		s.sentinel(ctx, c, r, args)
	case "ping":
		ping(c, r, args)
	case "subscribe", "psubscribe":
		if len(args) == 0 {
			arity(r, command)
			break
		}
		c.subscribe(r, command, args)
	case "unsubscribe", "punsubscribe":
		c.subscribe(r, command, args)
	case "hello":
		s.hello(c, r, args)
	case "auth":
		// Nothing served here is secret, so any password is accepted, as for a nopass user.
		if len(args) < 1 || len(args) > 2 {
			arity(r, command)
			break
		}
		r.simple("OK")
	case "client":
		s.client(c, r, args)
	case "role":
		r.list(2)
		r.text("sentinel")
		r.texts(s.names(ctx)...)
	case "info":
		r.text(s.info(ctx, c, args))
	case "command":
		r.list(0)
	case "reset":
		c.subscribe(&reply{}, "unsubscribe", nil)
		c.subscribe(&reply{}, "punsubscribe", nil)
		c.change(func(c *client) { c.third, c.name = false, "" })
		r.third = false
		r.simple("RESET")
	case "quit":
		r.simple("OK")
		return true
	default:
		r.fail("ERR unknown command '%.128s'", command)
	}
	return false
}

func arity(r *reply, command string) {
	r.fail("ERR wrong number of arguments for '%s' command", command)
}

func ping(c *client, r *reply, args []string) {
	switch {
	case len(args) > 1:
		arity(r, "ping")
	case !r.third && c.isSubscribed():
		r.texts("pong", strings.Join(args, ""))
	case len(args) == 1:
		r.text(args[0])
	default:
		r.simple("PONG")
	}
}

// hello negotiates the protocol version: HELLO [2|3 [AUTH user password] [SETNAME name]].
func (s *Server) hello(c *client, r *reply, args []string) {
	third, name := r.third, ""
	if len(args) > 0 {
		if args[0] != "2" && args[0] != "3" {
			r.fail("NOPROTO unsupported protocol version")
			return
		}
		third, args = args[0] == "3", args[1:]
	}
	for len(args) > 0 {
		switch option := strings.ToLower(args[0]); {
		case option == "auth" && len(args) >= 3:
			args = args[3:]
		case option == "setname" && len(args) >= 2:
			name, args = args[1], args[2:]
		default:
			r.fail("ERR Syntax error in HELLO option '%.128s'", args[0])
			return
		}
	}
	if !isValidClientName(name) {
		r.fail("ERR Client names cannot contain spaces, newlines or special characters.")
		return
	}
	c.change(func(c *client) { c.third, c.name = third, cmp.Or(name, c.name) })
	r.third = third
	r.pairs(6)
	for _, pair := range [][2]string{{"server", "redis"}, {"version", version}} {
		r.text(pair[0])
		r.text(pair[1])
	}
	r.text("proto")
	r.number(map[bool]int{false: 2, true: 3}[third])
	r.text("id")
	r.number(c.id)
	r.text("mode")
	r.text("sentinel")
	r.text("modules")
	r.list(0)
}

// isValidClientName reports whether name can appear in CLIENT LIST.
func isValidClientName(name string) bool {
	return !strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' })
}

// client handles the CLIENT command.
func (s *Server) client(c *client, r *reply, args []string) {
	sub := ""
	if len(args) > 0 {
		sub, args = strings.ToLower(args[0]), args[1:]
	}
	switch {
	case sub == "id" && len(args) == 0:
		r.number(c.id)
	case sub == "getname" && len(args) == 0:
		name := ""
		c.change(func(c *client) { name = c.name })
		if name == "" {
			r.nothing()
			return
		}
		r.text(name)
	case sub == "setname" && len(args) == 1 && isValidClientName(args[0]):
		c.change(func(c *client) { c.name = args[0] })
		r.simple("OK")
	case sub == "setinfo" && len(args) == 2 && isValidClientName(args[1]):
		i := slices.Index([]string{"lib-name", "lib-ver"}, strings.ToLower(args[0]))
		if i < 0 {
			r.fail("ERR Unrecognized option '%.128s'", args[0])
			return
		}
		c.change(func(c *client) { c.lib[i] = args[1] })
		r.simple("OK")
	case sub == "info" && len(args) == 0:
		r.text(c.line())
	case sub == "list":
		r.text(s.list())
	default:
		r.fail("ERR unknown subcommand or wrong arguments for 'client|%.128s'", sub)
	}
}

// list returns the output of CLIENT LIST.
func (s *Server) list() string {
	s.mu.Lock()
	all := slices.SortedFunc(maps.Keys(s.clients), func(a, b *client) int { return a.id - b.id })
	s.mu.Unlock()
	var out strings.Builder
	for _, c := range all {
		out.WriteString(c.line())
	}
	return out.String()
}

// sentinel handles the SENTINEL command.
func (s *Server) sentinel(ctx context.Context, c *client, r *reply, args []string) {
	if len(args) == 0 {
		arity(r, "sentinel")
		return
	}
	t, known := s.known(ctx)
	t, sub := t.seenBy(c), strings.ToLower(args[0])
	switch sub {
	case "masters":
		if !known {
			r.list(0)
			return
		}
		r.list(1)
		t.describePrimary(r)
	case "myid":
		r.text(t.Self.runID())
	case "get-master-addr-by-name", "master", "replicas", "slaves", "sentinels", "ckquorum":
		if len(args) != 2 {
			arity(r, "sentinel|"+sub)
			return
		}
		if known = known && args[1] == t.Name; !known && sub == "get-master-addr-by-name" {
			r.none()
		} else if !known {
			r.fail("ERR No such master with that name")
		} else {
			t.answer(r, sub)
		}
	case "failover", "monitor", "remove", "reset", "set", "config", "flushconfig", "debug", "simulate-failure":
		r.fail("ERR this is Ferryman's read-only Sentinel emulation; to change the primary, run " +
			"`ferryman switchover` on a cluster node")
	default:
		r.fail("ERR unknown subcommand '%.128s'", sub)
	}
}

// answer handles a SENTINEL subcommand that takes a master name.
func (t Topology) answer(r *reply, sub string) {
	switch sub {
	case "get-master-addr-by-name":
		host, port := t.Primary.hostPort()
		r.texts(host, port)
	case "master":
		t.describePrimary(r)
	case "replicas", "slaves":
		replicas := t.announced()
		r.list(len(replicas))
		for _, i := range replicas {
			t.describeReplica(r, i)
		}
	case "sentinels":
		r.list(len(t.Sentinels))
		for _, i := range t.Sentinels {
			describe(r, i.Address, i, flags("sentinel", i.Away), nil)
		}
	case "ckquorum":
		// This is always OK: a node without quorum knows no primary and has replied with an error.
		r.simple(fmt.Sprintf("OK %d usable Sentinels. Quorum and failover authorization can be reached", t.usable()))
	}
}

// flags returns an instance's flags field, which clients check first.
func flags(role string, away bool) string {
	if away {
		return "s_down," + role + ",disconnected"
	}
	return role
}

// describe writes the fields common to all instances, followed by more.
func describe(r *reply, name string, i Instance, flags string, more [][2]string) {
	host, port := i.hostPort()
	fields := append([][2]string{
		{"name", name}, {"ip", host}, {"port", port}, {"runid", i.runID()}, {"flags", flags},
		{"link-pending-commands", "0"}, {"link-refcount", "1"},
		{"last-ping-sent", "0"}, {"last-ok-ping-reply", "0"}, {"last-ping-reply", "0"},
		{"down-after-milliseconds", "0"},
	}, more...)
	r.pairs(len(fields))
	for _, f := range fields {
		r.text(f[0])
		r.text(f[1])
	}
}

func (t Topology) describePrimary(r *reply) {
	state := "master"
	if t.Lost {
		state = "s_down,o_down,master,disconnected,failover_in_progress"
	}
	describe(r, t.Name, t.Primary, state, [][2]string{
		{"info-refresh", "0"}, {"role-reported", "master"}, {"role-reported-time", "0"},
		{"config-epoch", strconv.FormatUint(t.Epoch, 10)},
		{"num-slaves", strconv.Itoa(len(t.Replicas))},
		{"num-other-sentinels", strconv.Itoa(len(t.Sentinels))},
		{"quorum", strconv.Itoa(t.quorum())},
		{"failover-timeout", "0"}, {"parallel-syncs", "1"},
	})
}

func (t Topology) describeReplica(r *reply, i Instance) {
	host, port := t.Primary.hostPort()
	link, priority := "ok", "100"
	if i.Tags.NoFailover {
		priority = "0"
	}
	if i.Away || t.Lost {
		link = "err"
	}
	describe(r, i.Address, i, flags("slave", i.Away), [][2]string{
		{"info-refresh", "0"}, {"role-reported", "slave"}, {"role-reported-time", "0"},
		{"master-link-down-time", "0"}, {"master-link-status", link}, {"master-host", host}, {"master-port", port},
		{"slave-priority", priority}, {"slave-repl-offset", "0"}, {"replica-announced", "1"},
	})
}

// names returns the known master names: one or none.
func (s *Server) names(ctx context.Context) []string {
	if t, known := s.known(ctx); known {
		return []string{t.Name}
	}
	return nil
}

// info returns the requested INFO sections, or all of them by default.
func (s *Server) info(ctx context.Context, c *client, asked []string) string {
	t, known := s.known(ctx)
	s.mu.Lock()
	clients := len(s.clients)
	s.mu.Unlock()
	primaries, line := 0, ""
	if known {
		status := "ok"
		if t.Lost {
			status = "odown"
		}
		primaries, line = 1, fmt.Sprintf("master0:name=%s,status=%s,address=%s,slaves=%d,sentinels=%d\r\n",
			t.Name, status, t.seenBy(c).Primary.Address, len(t.Replicas), len(t.Sentinels)+1)
	}
	var out []string
	for _, section := range []struct{ name, text string }{
		{"Server", fmt.Sprintf("redis_version:%s\r\nredis_mode:sentinel\r\nrun_id:%s\r\nuptime_in_seconds:%d\r\n",
			version, t.Self.runID(), int(time.Since(s.began).Seconds()))},
		{"Clients", fmt.Sprintf("connected_clients:%d\r\nmaxclients:%d\r\n", clients, maxClients)},
		{"Sentinel", fmt.Sprintf("sentinel_masters:%d\r\nsentinel_tilt:0\r\n"+
			"sentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n"+
			"sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n%s", primaries, line)},
	} {
		if len(asked) == 0 || slices.ContainsFunc(asked, func(a string) bool {
			return strings.EqualFold(a, section.name) ||
				slices.Contains([]string{"default", "all", "everything"}, strings.ToLower(a))
		}) {
			out = append(out, "# "+section.name+"\r\n"+section.text)
		}
	}
	return strings.Join(out, "\r\n")
}
