package major

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestJudgeFindsUpgradeBlockersAndRisks(t *testing.T) {
	for _, test := range []struct{ name, survey, blocker, risk string }{
		{"members", `{"senders": ["n2:5432"]}`, "", ""},
		{"another standby", `{"senders": ["n2:5432", "barman"]}`, "", "standby barman"},
		{"a physical slot", `{"slots": [{"slot_name": "dr", "slot_type": "physical"}]}`, "", "slot dr"},
		{"a consumed slot", `{"slots": [{"slot_name": "cdc", "slot_type": "logical", "active_pid": 7}]}`, "", ""},
		{"an idle slot", `{"slots": [{"slot_name": "cdc", "slot_type": "logical", "database": "shop"}]}`, "cdc in database shop", ""},
		{"template0", `{"databases": [{"datname": "template0"}]}`, "", ""},
		{"an open template0", `{"databases": [{"datname": "template0", "datallowconn": true}]}`, "template0 allows", ""},
		{"a closed database", `{"databases": [{"datname": "old"}]}`, "no connections (old)", ""},
		{"an invalid database", `{"databases": [{"datname": "gone", "datconnlimit": -2}]}`, "DROP DATABASE (gone)", ""},
		{"a damaged sequence", `{"databases": [{"datallowconn": true, "content": {"damaged": ["s"]}}]}`, "damaged (s)", ""},
		{"a subscription", `{"subscriptions": ["in in database shop"]}`, "(in in database shop)", ""},
		{"no login", `{"role": "admin", "canLogIn": false}`, "ALTER ROLE admin LOGIN", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := survey{CanLogIn: true}
			if err := json.Unmarshal([]byte(test.survey), &s); err != nil {
				t.Fatal(err)
			}
			found := s.judge(17, []string{"n2:5432"})
			check := func(got []string, want string) {
				if text := strings.Join(got, "\n"); !strings.Contains(text, want) || len(got) != min(len(want), 1) {
					t.Errorf("got %q, want %q", got, want)
				}
			}
			check(found.Blockers, test.blocker)
			check(found.Risks, test.risk)
		})
	}
}

func TestUnmanagedArchivingIsReportedAsAnUpgradeRisk(t *testing.T) {
	for command, want := range map[string]int{"": 0, "/bin/true": 0, "cd .": 0, "wal-g wal-push %p": 1, "basic_archive": 1} {
		if got := (survey{Archiver: command}).ownArchiveRisks(); len(got) != want {
			t.Errorf("%q has the risks %q", command, got)
		}
	}
}
