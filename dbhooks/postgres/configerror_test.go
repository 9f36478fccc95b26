package postgres_test

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

// includeFile makes the host's configuration include an empty file, and returns its name.
func (n *instance) includeFile() string {
	const name = "site.conf"
	text, err := os.ReadFile(n.inData("postgresql.conf"))
	succeed(n.t, err)
	n.plantFiles("", name)
	n.plantFiles("include '"+name+"'\n"+string(text), "postgresql.conf")
	return name
}

func TestInvalidConfigurationBlocksPlannedWork(t *testing.T) {
	t.Parallel()
	primary, replica := pair(t, server(t), nil)
	for _, n := range []*instance{primary, replica} {
		file := n.includeFile()
		for _, tt := range []struct{ line, want string }{
			{"work_mem = 16 MB x", "syntax error"},
			{"wrok_mem = 16MB", "wrok_mem"},
			{"work_mem = lots", "work_mem"},
			{"max_files_per_process = many", "max_files_per_process"},
			{"shared_preload_libraries = 'absent'", "absent"},
			{"superuser_reserved_connections = 9999", "must be less"},
			{"include 'gone.conf'", "gone.conf"},
			{"max_files_per_process = 999", ""}, // only needs a restart
		} {
			n.plantFiles(tt.line+"\n", file)
			matches := func(all []string) bool {
				return (len(all) == 0) == (tt.want == "") && strings.Contains(strings.Join(all, ""), tt.want)
			}
			n.untilWithUpkeep(tt.line, func(in model.Instance) bool {
				return observable(in) && matches(in.Blockers) && matches(in.Warnings)
			})
			got := replica.must(model.OpPreflight, model.Args{Epoch: 2}).Blockers
			if n == replica && !matches(got) {
				t.Errorf("%s: got switchover blockers %q, want %q", tt.line, got, tt.want)
			}
			failover := replica.must(model.OpPreflight, model.Args{Epoch: 2, Alone: true})
			if len(failover.Blockers) > 0 {
				t.Errorf("%s: a failover is blocked by %q", tt.line, failover.Blockers)
			}
		}
	}
}

func TestInvalidAuthFilesBlockPlannedWork(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	read := func(path string) string {
		text, err := os.ReadFile(path)
		succeed(t, err)
		return string(text)
	}
	blocks := func(want string) {
		t.Helper()
		n.untilWithUpkeep("blocker: "+want, func(in model.Instance) bool {
			got := strings.Join(in.Blockers, "")
			return observable(in) && (got == "") == (want == "") && strings.Contains(got, want) &&
				slices.Equal(in.Blockers, in.Warnings)
		})
	}
	pair, key := read(expiredCertificate(t)), n.inData("server.key")
	n.plantFiles(pair, "server.crt", "server.key")
	n.plantFiles("ssl = on\n", n.includeFile())
	blocks("")
	succeed(t, os.Chmod(key, 0o644))
	blocks("has group or world access")
	succeed(t, os.Chmod(key, 0o200))
	blocks("Permission denied")
	n.plantFiles(read(expiredCertificate(t)), "server.key")
	succeed(t, os.Chmod(key, 0o600))
	blocks("key values mismatch")
	succeed(t, os.Remove(key))
	blocks("No such file")
	n.plantFiles("-----BEGIN ENCRYPTED PRIVATE KEY-----\n", "server.key")
	blocks("") // the agent does not know the passphrase
	n.plantFiles(pair, "server.key")

	rules := read(n.inData("pg_hba.conf"))
	const typo = "hostssl all all 10.0.0.0/33 md5"
	n.plantFiles(rules+typo+"\n", "pg_hba.conf")
	blocks(typo)
	n.plantFiles(rules+"hostssl all all 10.0.0.0/8 cert\n", "pg_hba.conf")
	blocks("")
	n.plantFiles(rules+typo+"\n", "pg_hba.conf")
	n.stopWith(syscall.SIGINT)
	n.until("it names the line", func(in model.Instance) bool { return strings.Contains(in.LastError, typo) })
}

func TestFollowReportsRejectedReload(t *testing.T) {
	t.Parallel()
	primary, n := pair(t, server(t), nil)
	other := newInstance(t, server(t), nil)
	other.rejoins(model.OpClone, primary, 1)
	n.until("it streams", observable)
	file := n.includeFile()
	n.plantFiles("work_mem = 16 MB x\n", file)
	primary.ask("create table t ()")
	other.awaitAnswer("1", "select count(*) from pg_class where relname = 't'")
	n.until("follow names the cause", func(model.Instance) bool {
		_, err := n.Do(t.Context(), model.OpFollow, model.Args{Epoch: 2, From: other.cfg.Address})
		return err != nil && strings.Contains(err.Error(), file+`" line 1`)
	})
	n.until("it reports its real source", func(in model.Instance) bool {
		return !in.Healthy && in.Following == primary.cfg.Address
	})
	for range 2 { // the first round only notes the new source
		_ = n.Tend(t.Context())
	}
	n.plantFiles("", file)
	n.untilWithUpkeep("it recovers", func(in model.Instance) bool {
		return observable(in) && in.Following == other.cfg.Address
	})
}

func TestReadOnlyDefaultIsOnlyAWarning(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	admin := n.openSession("postgres")
	admin("set default_transaction_read_only = off")
	for _, scope := range []string{"system", "role all", "database postgres"} {
		admin("alter " + scope + " set default_transaction_read_only = on")
		admin("select pg_reload_conf()")
		in := n.untilWithUpkeep(scope, warnsOf("default_transaction_read_only is on"))
		if !in.Writable || in.Refuses != "" || in.ReadOnly == "" {
			t.Errorf("%s: got %+v, want a writable primary that is read-only by default", scope, in)
		}
		admin("alter " + scope + " reset default_transaction_read_only")
		admin("select pg_reload_conf()")
		n.until("the default is reset, during a pause", func(in model.Instance) bool {
			n.Due()
			n.Inspect(t.Context())
			return noWarnings(in)
		})
	}
	admin("create role shop")
	admin("create database shop owner shop")
	for _, scope := range []string{"database shop", "role shop"} {
		admin("alter " + scope + " set default_transaction_read_only = on")
		if in := n.untilWithUpkeep(scope, warnsOf("or for its owner")); in.ReadOnly != "" {
			t.Errorf("%s: got %q, but other sessions can write", scope, in.ReadOnly)
		}
		admin("alter " + scope + " reset default_transaction_read_only")
		n.untilWithUpkeep("the default is reset", noWarnings)
	}
}

func TestStoppedServerReportsInvalidConfiguration(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil).bootstrap()
	file := n.includeFile()
	n.plantFiles("work_mem = 4 megs x\n", file)
	n.stopWith(syscall.SIGINT)
	n.until("it names the line", func(in model.Instance) bool {
		return strings.Contains(in.LastError, file+`" line 1`)
	})
	_, err := postgres.New(n.cfg).Command(t.Context(), "") // as the unit does, without cached results
	failsWith(t, err, file+`" line 1`)
}
