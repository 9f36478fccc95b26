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
}
