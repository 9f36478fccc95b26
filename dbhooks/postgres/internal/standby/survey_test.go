package standby

import (
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

func TestChoiceOfARemoteServer(t *testing.T) {
	t.Parallel()
	first := wal.Lineage{System: "7", Timeline: 1, LSN: 100}
	second := wal.Lineage{System: "7", Timeline: 2, LSN: 300, Ancestors: []wal.Branch{{Timeline: 1, End: 200}}}
	primary := func(address string, at wal.Lineage) remoteServer {
		return remoteServer{Lineage: at, address: address, sends: true}
	}
	standby := func(address string, at wal.Lineage) remoteServer {
		s := primary(address, at)
		s.standby = true
		return s
	}
	failing := func(err error) remoteServer { return remoteServer{address: "a", err: err} }
	type servers = []remoteServer
	for name, c := range map[string]struct {
		servers  servers
		archived wal.Lineage
		address  string
		timeline uint32
		// The expected reasons for refusing a planned and a forced promotion.
		planned, forced string
	}{
		"after a failover": {servers{standby("a", first), primary("b", second)}, first, "b", 2,
			"accepting writes", "accepting writes"},
		"primary is preferred to a standby on a later timeline": {servers{primary("a", first), standby("b", second)}, wal.Lineage{}, "a", 1,
			"accepting writes", "accepting writes"},
		"two primaries": {servers{primary("a", first), primary("b", second)}, wal.Lineage{}, "", 0,
			"accepting writes", "accepting writes"},
		"two primaries, one on the archived timeline": {servers{primary("a", first), primary("b", second)}, first, "a", 1,
			"accepting writes", "accepting writes"},
		"only standbys":              {servers{standby("a", first), standby("b", second)}, wal.Lineage{}, "a", 0, "", "still running"},
		"a wrong password":           {servers{failing(&pgconn.PgError{Code: session.InvalidPassword})}, wal.Lineage{}, "", 0, "may still", "may still"},
		"source site is unreachable": {servers{failing(syscall.ECONNREFUSED)}, first, "", 1, "", ""},
		"aborted site switchover":    {nil, second, "", 2, "since it was demoted", ""},
	} {
		found := remoteSurvey{line: remoteLine{Lineage: c.archived}}
		found.chooseServer(c.servers, first)
		if found.address != c.address || found.line.Timeline != c.timeline {
			t.Errorf("%s: got %q on timeline %d, want %q on %d", name, found.address, found.line.Timeline,
				c.address, c.timeline)
		}
		for planned, want := range map[bool]string{true: c.planned, false: c.forced} {
			if got := found.whyNotPromoted(first, 0, planned); (got == "") != (want == "") || !strings.Contains(got, want) {
				t.Errorf("%s, planned %t: got %q, want %q", name, planned, got, want)
			}
		}
	}
}
