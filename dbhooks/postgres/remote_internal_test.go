package postgres

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// StallRemote makes a standby cluster's node look as if its replay had been stalled for long.
func (e *Engine) StallRemote() {
	p := e.remote.progress()
	p.surveyed, p.listed, p.moved = time.Time{}, time.Time{}, time.Unix(1, 0)
	e.remote.setProgress(p)
}

func TestForksFromRemoteLine(t *testing.T) {
	t.Parallel()
	on := func(timeline uint32, at lsn, before ...branch) past {
		return past{place{system: "7", timeline: timeline, at: at}, before}
	}
	line := on(3, 500, branch{1, 100})
	for name, c := range map[string]struct {
		own  past
		want bool
	}{
		"at the fork":                   {on(1, 100), false},
		"beyond the fork":               {on(1, 101), true},
		"ahead on the same timeline":    {on(3, 900, branch{1, 100}), false},
		"on a later timeline":           {on(4, 900, branch{1, 100}, branch{3, 600}), false},
		"on a sibling":                  {on(2, 150, branch{1, 100}), true},
		"same number, but another fork": {on(3, 150, branch{1, 90}), true},
	} {
		if got := c.own.forksFrom(line); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestChoiceOfARemoteServer(t *testing.T) {
	t.Parallel()
	first := past{place: place{system: "7", timeline: 1, at: 100}}
	second := past{place{system: "7", timeline: 2, at: 300}, []branch{{1, 200}}}
	primary := func(address string, at past) remoteServer {
		return remoteServer{remoteLine: remoteLine{past: at}, address: address, sends: true}
	}
	standby := func(address string, at past) remoteServer {
		s := primary(address, at)
		s.standby = true
		return s
	}
	failing := func(err error) remoteServer { return remoteServer{address: "a", err: err} }
	type servers = []remoteServer
	for name, c := range map[string]struct {
		servers  servers
		archived past
		address  string
		timeline uint32
		// Why a planned and a forced promotion must wait.
		planned, forced string
	}{
		"after a failover": {servers{standby("a", first), primary("b", second)}, first, "b", 2,
			"accepting writes", "accepting writes"},
		"a fenced stray": {servers{primary("a", first), standby("b", second)}, past{}, "a", 1,
			"accepting writes", "accepting writes"},
		"two primaries": {servers{primary("a", first), primary("b", second)}, past{}, "", 0,
			"accepting writes", "accepting writes"},
		"two primaries and an owner": {servers{primary("a", first), primary("b", second)}, first, "a", 1,
			"accepting writes", "accepting writes"},
		"only standbys":     {servers{standby("a", first), standby("b", second)}, past{}, "a", 0, "", "still running"},
		"a wrong password":  {servers{failing(&pgconn.PgError{Code: invalidPassword})}, past{}, "", 0, "may still", "may still"},
		"a lost site":       {servers{failing(syscall.ECONNREFUSED)}, first, "", 1, "", ""},
		"an aborted switch": {nil, second, "", 2, "since it was demoted", ""},
	} {
		found := remoteSurvey{line: remoteLine{past: c.archived}}
		found.chooseServer(c.servers, first)
		if found.address != c.address || found.line.timeline != c.timeline {
			t.Errorf("%s: got %q on timeline %d, want %q on %d", name, found.address, found.line.timeline,
				c.address, c.timeline)
		}
		for planned, want := range map[bool]string{true: c.planned, false: c.forced} {
			if got := found.whyNotPromoted(first, 0, planned); (got == "") != (want == "") || !strings.Contains(got, want) {
				t.Errorf("%s, planned %t: got %q, want %q", name, planned, got, want)
			}
		}
	}
}

func TestAncestorHistory(t *testing.T) {
	t.Parallel()
	const first = "1\t0/3000000\tno recovery target specified\n"
	const text = first + "\n2\t0/5000000\tno recovery target specified\n"
	if got := ancestorHistory(text, 2); got != first {
		t.Errorf("timeline 2: got %q, want %q", got, first)
	}
	if got := ancestorHistory(text, 3); got != "" {
		t.Errorf("timeline 3 is no ancestor, but got %q", got)
	}
}
