package redis_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"ferryman/dbhooks/redis"
	"ferryman/model"
)

func TestSwitchoverOrRestartThatWouldLoseACLUsersIsBlocked(t *testing.T) {
	t.Parallel()
	const rules = "app on >secret ~app:* +@read +set"
	primary, replica := newPair(t)
	secret := regexp.MustCompile(`secret|[0-9a-f]{64}`)
	expect := func(m *managed, args model.Args, want string) {
		t.Helper()
		blockers := fmt.Sprint(m.do(model.OpPreflight, args).Blockers)
		redis.CompareAgain(m.Engine)
		if err := m.Tend(timeout(t)); err != nil {
			t.Fatal(err)
		}
		in, _ := m.Status(t.Context())
		reported := in.Warnings
		if args.Epoch > 0 {
			reported = in.Differs
		}
		for _, got := range []string{blockers, fmt.Sprint(reported)} {
			if !strings.Contains(got, want) || secret.MatchString(got) {
				t.Errorf("got %s, want %s and no secret", got, want)
			}
		}
	}
	switchover, restart := model.Args{Epoch: 2}, model.Args{RestartGeneration: 1}

	primary.command("ACL SETUSER " + rules)
	expect(replica, switchover, `"app" is missing`)
	if got := replica.do(model.OpPreflight, model.Args{Epoch: 2, Alone: true}).Blockers; len(got) > 0 {
		t.Errorf("a failover is blocked: %q", got)
	}
	replica.command("ACL SETUSER " + rules)
	if err := replica.Tend(timeout(t)); err != nil { // the last comparison is still recent
		t.Fatal(err)
	}
	if in, _ := replica.Status(t.Context()); !strings.Contains(fmt.Sprint(in.Volatile), `"app" is missing`) {
		t.Errorf("a restart of the replica would lose a user, but Volatile is %q", in.Volatile)
	}
	expect(replica, switchover, "[]")

	expect(primary, restart, `"app" is missing`)
	config := "user admin on >admin ~* &* +@all\nuser " + rules + "\n"
	if err := os.WriteFile(primary.cfg.Extra[redis.ConfigFile], []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	expect(primary, restart, "[]")

	primary.command("ACL SETUSER app >secret2")
	expect(replica, switchover, `"app" has other passwords`)
	expect(primary, restart, `"app" has other passwords`)

	// Neither may bring back a login that was revoked on the primary.
	replica.command("ACL SETUSER app >secret2")
	primary.command("ACL SETUSER app <secret")
	expect(replica, switchover, `"app" has other passwords`)
	primary.command("ACL DELUSER app")
	expect(replica, switchover, `"app" is additional`)
	expect(primary, restart, `"app" is additional`)
	replica.command("ACL DELUSER app")
	expect(replica, switchover, "[]")
}

func TestFailedComparisonOfACLUsersIsNotAnEmptyAnswer(t *testing.T) {
	t.Parallel()
	const admin, broken = "user admin on >admin ~* &* +@all\n", "no-such-directive yes\n"
	m := newManaged(t)
	m.do(model.OpInitialise, model.Args{})
	m.do(model.OpPromote, model.Args{Epoch: 1})
	expect := func(when, want string) {
		t.Helper()
		if in, _ := m.Status(t.Context()); !strings.Contains(fmt.Sprint(in.Volatile), want) {
			t.Errorf("%s: Volatile is %q, want %s", when, in.Volatile, want)
		}
	}
	expect("at the start", "[]")
	for _, step := range []struct{ name, config, command, want string }{
		{"saved users", admin, "PING", "[]"},
		{"a failure with the same saved users", broken, "PING", "[]"},
		{"a failure with a new user", broken, "ACL SETUSER app on >secret", "might lose ACL users"},
		{"an unsaved user", admin, "PING", `"app" is missing`},
		{"a failure with the same unsaved user", broken, "PING", `"app" is missing`},
		{"ACL LIST is not permitted", admin, "ACL SETUSER default -acl", "[]"},
	} {
		must(t, os.WriteFile(m.cfg.Extra[redis.ConfigFile], []byte(step.config), 0o600))
		m.command(step.command)
		redis.CompareAgain(m.Engine)
		if err := m.Tend(timeout(t)); err != nil && step.config != broken {
			t.Fatalf("%s: %v", step.name, err)
		}
		expect(step.name, step.want)
		redis.CompareAgain(m.Engine)
		expect(step.name+", before the next comparison", step.want)
	}

	must(t, os.WriteFile(m.cfg.Extra[redis.ConfigFile], []byte(admin+"rename-command ACL \"\"\n"), 0o600))
	m.stop()
	m.start()
	m.await(func(in model.Instance) bool { return in.Version != "" })
	must(t, m.Tend(timeout(t)))
	if in, _ := m.Status(t.Context()); len(in.Volatile) > 0 || !strings.Contains(fmt.Sprint(in.Differs), "unknown command") {
		t.Errorf("without the ACL command, Volatile is %q and Differs is %q", in.Volatile, in.Differs)
	}
}
