package redis_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/redis"
	"ferryman/internal/host/port"
	"ferryman/model"
)

// Parameters that would prevent a start are rejected in advance, whether or not the server is
// running.
func TestInvalidParametersAreRejectedInAdvance(t *testing.T) {
	t.Parallel()
	program := server(t)
	for name, test := range map[string]struct {
		parameters map[string]string
		refused    string
	}{
		"none":      {},
		"unknown":   {map[string]string{"maxmemroy": "1gb"}, "maxmemroy: Bad directive"},
		"bad value": {map[string]string{"maxmemory": "much"}, "maxmemory: argument must be a memory value"},
		"managed":   {map[string]string{"Port": "1"}, "parameter Port is managed by Ferryman"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := redis.New(dbhooks.Config{Address: port.Free(), Dir: t.TempDir(), Program: program})
			_, err := e.Do(t.Context(), model.OpConfigure, model.Args{Parameters: test.parameters})
			if test.refused == "" && err != nil || test.refused != "" && (err == nil || !strings.Contains(err.Error(), test.refused)) {
				t.Errorf("got %v, want it refused with %q", err, test.refused)
			}
		})
	}
}

// A binary that exits immediately is the release's fault, not the configuration's. The canary then
// fails, and the release is rolled back and quarantined.
func TestCrashingBinaryIsNotBlamedOnConfiguration(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"no output":       "#!/bin/sh\nexit 1\n",
		"missing library": "#!/bin/sh\necho 'redis-server: error while loading shared libraries: libssl.so.1.1: cannot open shared object file' >&2\nexit 127\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			program := filepath.Join(t.TempDir(), "redis-server")
			if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
				t.Fatal(err)
			}
			e := redis.New(dbhooks.Config{Address: port.Free(), Dir: t.TempDir(), Program: program})
			if _, err := e.Do(t.Context(), model.OpConfigure, model.Args{Parameters: map[string]string{"maxmemory": "1gb"}}); err != nil {
				t.Errorf("the configuration is refused: %v", err)
			}
		})
	}
}

// withOwnFile writes a redis.conf and returns an engine that uses it.
func withOwnFile(t *testing.T, cfg dbhooks.Config, text string) (*redis.Engine, dbhooks.Config) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "redis.conf")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg.Address, cfg.Dir = port.Free(), t.TempDir()
	if cfg.Extra == nil {
		cfg.Extra = map[string]string{}
	}
	cfg.Extra[redis.ConfigFile] = path
	return redis.New(cfg), cfg
}

// debian is the content of Debian's redis.conf.
const debian = `bind 127.0.0.1 -::1
protected-mode yes
port 6379
tcp-backlog 511
timeout 0
tcp-keepalive 300
daemonize yes
pidfile /run/redis/redis-server.pid
loglevel notice
databases 16
always-show-logo no
set-proc-title yes
proc-title-template "{title} {listen-addr} {server-mode}"
stop-writes-on-bgsave-error yes
rdbcompression yes
rdbchecksum yes
dbfilename dump.rdb
rdb-del-sync-files no
dir /var/lib/redis
replica-serve-stale-data yes
replica-read-only yes
repl-diskless-sync yes
repl-diskless-sync-delay 5
replica-priority 100
oom-score-adj-values 0 200 800
appendonly no
appendfilename "appendonly.aof"
appenddirname "appendonlydir"
appendfsync everysec
notify-keyspace-events ""
client-output-buffer-limit normal 0 0 0
client-output-buffer-limit replica 256mb 64mb 60
client-output-buffer-limit pubsub 32mb 8mb 60
`

// module builds a minimal Redis module.
func module(t *testing.T) string {
	t.Helper()
	const source = `
int RedisModule_OnLoad(void **ctx, void **argv, int argc) {
	int (*get)(const char *, void *) = ctx[0];
	void (*name)(void *, const char *, int, int);
	if (get("RedisModule_SetModuleAttribs", &name)) return 1;
	name(ctx, "least", 1, 1);
	return 0;
}`
	cc, err := exec.LookPath("cc")
	if err != nil {
		t.Skip("there is no C compiler to build a module with; CI has one and runs this")
	}
	path := filepath.Join(t.TempDir(), "least.so")
	cmd := exec.Command(cc, "-shared", "-fPIC", "-o", path, "-x", "c", "-")
	cmd.Stdin = strings.NewReader(source)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return path
}

func TestUserConfigFile(t *testing.T) {
	t.Parallel()
	program := server(t)
	acl := filepath.Join(t.TempDir(), "users.acl")
	if err := os.WriteFile(acl, []byte("user default off\nuser agent on >secret ~* &* +@all\nuser app on >app ~app:* +@read +@write\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	users := func(lines ...string) string {
		path := filepath.Join(t.TempDir(), "users.acl")
		if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for name, test := range map[string]struct {
		text               string
		username, password string
		changes            []string // substrings, in order
		runs               map[string]string
		refused            string
	}{
		"debian": {text: debian, changes: []string{"bind 127.0.0.1 -::1: will be replaced by `bind 127.", "port 6379: will be replaced by `port", "dir /var/lib/redis: will be replaced by `dir", "appendonly no: will be ignored"}, runs: map[string]string{"databases": "16", "repl-diskless-sync-delay": "5"}},
		"BOM and CRLF": {text: "\ufeffdatabases 32\r\n\tmaxmemory\t1gb\t\r\n# rest\r\nsave 3600 1\r\nsave 300 100\r\n",
			runs: map[string]string{"databases": "32", "maxmemory": "1073741824", "save": "3600 1 300 100"}},
		"a password":         {text: "requirepass geheim\n", refused: "set database.password_file"},
		"same password":      {text: "requirepass geheim\n", password: "geheim"},
		"users":              {text: "user default off\nuser agent on >secret ~* &* +@all\nuser app on >app ~app:* +@all\n", username: "agent", password: "secret"},
		"agent not in ACL":   {text: "user default off\nuser app on >app ~app:* +@all\n", username: "agent", password: "secret"},
		"users, no password": {text: "user default off\nuser app on >app ~app:* +@all\n", refused: "set database.password_file"},
		"ACL file":           {text: "aclfile " + acl + "\n", username: "agent", password: "secret"},
		"wrong password":     {text: "aclfile " + acl + "\n", username: "agent", password: "other", refused: "WRONGPASS"},
		"CONFIG disabled":    {text: "rename-command CONFIG \"\"\n", refused: "need the command CONFIG; remove this line"},
		"FLUSHALL off":       {text: "rename-command FLUSHALL \"\"\n"},
		"DEL renamed":        {text: "rename-command del hidden\n", refused: "the server itself writes DEL to its replicas"},
		"SREM off":           {text: "rename-command SREM \"\"\n", refused: "the server itself writes SREM"},
		"SREM and SPOP off":  {text: "rename-command SREM \"\"\nrename-command SPOP \"\"\n"},
		"SADD off, text AOF": {text: "rename-command SADD \"\"\naof-use-rdb-preamble no\n", refused: "the server itself writes SADD"},
		"a cluster":          {text: "cluster-enabled yes\n", refused: "Redis Cluster manages its own failover"},
		"other dbfilename":   {text: "dbfilename data.rdb\n", refused: "rename the file"},
		"an unknown line":    {text: "# a\nmaxmemroy 1gb\n", refused: "redis.conf:2: maxmemroy: Bad directive"},
		"bad quoting":        {text: "logfile \"a\n", refused: "redis.conf:1: invalid: unbalanced quotes"},
		"no-break space":     {text: "maxmemory\u00a01gb\n", refused: `contains the non-ASCII character '\u00a0'`},
		"unix socket":        {text: "unixsocket " + filepath.Join(t.TempDir(), "s") + "\nunixsocketperm 700\n"},
		"wildcard bind":      {text: "bind * -::*\n"},

		// With an ACL file Redis ignores requirepass, and the default user needs no password unless
		// the file defines it.
		"ACL file lacks default":               {text: "requirepass secret\naclfile " + users("user app on >app ~app:* +@read") + "\n", password: "secret", refused: "does not define the user default"},
		"ACL file with only the agent user":    {text: "aclfile " + users("user agent on >secret ~* &* +@all") + "\n", username: "agent", password: "secret", refused: "does not define the user default"},
		"ACL file, default":                    {text: "aclfile " + users("user default on >secret ~* &* +@all") + "\n", password: "secret"},
		"ACL file, password differs":           {text: "aclfile " + users("user default on >other ~* &* +@all") + "\n", password: "secret", refused: "WRONGPASS"},
		"ACL file with a passwordless default": {text: "aclfile " + users("user default on nopass ~public:* +@read", "user agent on >secret ~* &* +@all") + "\n", username: "agent", password: "secret"},
		"missing ACL file":                     {text: "aclfile /nowhere/users.acl\n", password: "secret", refused: "/nowhere/users.acl"},
		"ACL file and inline users":            {text: "aclfile " + acl + "\nuser app on >app ~app:* +@read\n", username: "agent", password: "secret", refused: "but not both"},

		"relative paths":           {text: "dir " + filepath.Dir(acl) + "\naclfile users.acl\n", username: "agent", password: "secret"},
		"relative include path":    {text: "include more.conf\n", refused: "redis.conf:1: include: invalid: include requires exactly one absolute path"},
		"missing module":           {text: "loadmodule /nowhere/search.so\n", refused: "/nowhere/search.so"},
		"TLS without certificates": {text: "tls-port 1\n", refused: "tls-cert-file"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e, cfg := withOwnFile(t, dbhooks.Config{Program: program, Username: test.username, Password: test.password}, test.text)
			changes, err := e.Changes()
			if err == nil {
				_, err = e.Do(t.Context(), model.OpConfigure, model.Args{})
			}
			if test.refused != "" {
				if err == nil || !strings.Contains(err.Error(), test.refused) {
					t.Errorf("got %v, want it refused with %q", err, test.refused)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			for i, want := range test.changes {
				if i >= len(changes) || !strings.Contains(changes[i].String(), want) {
					t.Errorf("changes: got %q, want %q", changes, test.changes)
					break
				}
			}
			if len(test.changes) != len(changes) && test.changes != nil {
				t.Errorf("changes: got %q, want %d", changes, len(test.changes))
			}
			conformance.WithProcess(t, e, cfg, func() {
				if _, err := e.Do(t.Context(), model.OpVerify, model.Args{Parameters: test.runs}); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// An idle primary pings its replicas before they time out.
func TestReplicasWithShortTimeoutStayConnected(t *testing.T) {
	t.Parallel()
	e, cfg := withOwnFile(t, dbhooks.Config{Program: server(t)}, "repl-timeout 6\nrepl-ping-replica-period 2\n")
	conformance.WithProcess(t, e, cfg, func() {
		c := client(cfg)
		defer c.Close()
		do := func(op model.Op, args model.Args, want string) {
			t.Helper()
			if _, err := e.Do(t.Context(), op, args); err != nil {
				t.Fatal(err)
			}
			if got, err := c.ConfigGet(t.Context(), "repl-ping-replica-period").Result(); err != nil || got["repl-ping-replica-period"] != want {
				t.Errorf("after %s: got %v, %v; want a ping every %s s", op, got, err, want)
			}
		}
		do(model.OpInitialise, model.Args{}, "10")
		do(model.OpPromote, model.Args{Epoch: 1}, "2")
		do(model.OpConfigure, model.Args{Parameters: map[string]string{"repl-timeout": "60"}}, "10")
		do(model.OpConfigure, model.Args{Parameters: map[string]string{"repl-timeout": "3"}}, "1")
		do(model.OpFence, model.Args{Epoch: 1}, "1000000")
		do(model.OpConfigure, model.Args{Parameters: map[string]string{"repl-timeout": "9"}}, "1000000")
		do(model.OpUnfence, model.Args{Epoch: 1}, "3")
	})
}

// The error for an outdated server names its version, not the first unknown directive.
func TestUnsupportedVersionIsReported(t *testing.T) {
	t.Parallel()
	program := filepath.Join(t.TempDir(), "redis-server")
	const old = `#!/bin/sh
cat >&2 <<'END'

*** FATAL CONFIG FILE ERROR (Redis 6.2.14) ***
Reading the configuration file, at line 3
>>> 'shutdown-timeout 2'
Bad directive or wrong number of arguments
END
exit 1
`
	if err := os.WriteFile(program, []byte(old), 0o700); err != nil {
		t.Fatal(err)
	}
	e := redis.New(dbhooks.Config{Address: port.Free(), Dir: t.TempDir(), Program: program})
	if _, err := e.Do(t.Context(), model.OpConfigure, model.Args{}); err == nil || !strings.Contains(err.Error(), "Redis 6.2.14 is too old; 7.0 or newer is required") {
		t.Errorf("got %v, want its version named", err)
	}
}

// Parameters that would lock the agent out or disable authentication are rejected before they are
// applied.
func TestParametersThatChangeAccessAreRejected(t *testing.T) {
	t.Parallel()
	acl := filepath.Join(t.TempDir(), "users.acl")
	if err := os.WriteFile(acl, []byte("user app on >app ~app:* +@read\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	address := port.Free()
	_, number, _ := strings.Cut(address, ":")
	for name, test := range map[string]struct {
		parameters map[string]string
		extra      map[string]string
		refused    string
	}{
		"ACL file lacks default user": {map[string]string{"aclfile": acl}, nil, "does not define the user default"},
		"same TLS port":               {map[string]string{"tls-port": number}, nil, "set database.tls_ca_file"},
		"different TLS port":          {map[string]string{"tls-port": "1"}, map[string]string{redis.TLSCA: "/ca"}, "parameter tls-port is managed by Ferryman"},
	} {
		e := redis.New(dbhooks.Config{Address: address, Dir: t.TempDir(), Password: "secret", Program: server(t), Extra: test.extra})
		_, err := e.Do(t.Context(), model.OpConfigure, model.Args{Parameters: test.parameters})
		if err == nil || !strings.Contains(err.Error(), test.refused) {
			t.Errorf("%s: got %v, want it refused with %q", name, err, test.refused)
		}
	}
}

func TestAModuleIsLoaded(t *testing.T) {
	t.Parallel()
	e, cfg := withOwnFile(t, dbhooks.Config{Program: server(t)}, "loadmodule "+module(t)+" one two\n")
	if _, err := e.Do(t.Context(), model.OpConfigure, model.Args{}); err != nil {
		t.Fatal(err)
	}
	conformance.WithProcess(t, e, cfg, func() {
		c := client(cfg)
		defer c.Close()
		if got, err := c.Do(t.Context(), "module", "list").Result(); err != nil || !strings.Contains(fmt.Sprint(got), "least") {
			t.Errorf("its modules: got %v, %v; want the one of its redis.conf", got, err)
		}
	})
}
