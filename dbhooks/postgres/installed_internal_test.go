package postgres

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/internal/scram"
)

func TestAdoptionRespectsAnExistingRole(t *testing.T) {
	t.Parallel()
	verifier := func(password string) string {
		v, err := scram.Verifier(password, []byte("salt"), 100)
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	const passfile = `*:*:*:*:old\:one` + "\n"
	for _, tt := range []struct {
		stored                   string
		reused, created, refused bool
	}{
		{stored: "", created: true},
		{stored: verifier("old:one"), reused: true},
		{stored: verifier("changed since"), refused: true},
		{stored: "none", refused: true},
	} {
		s, created := packagedServer{own: t.TempDir()}, false
		if err := os.WriteFile(filepath.Join(s.own, conf.PassfileName), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		run := func(_ context.Context, stdin string, argv ...string) (string, error) {
			if argv[0] == "cat" {
				return passfile, nil
			}
			created = created || strings.Contains(stdin, "create role")
			return tt.stored + "\n", nil
		}
		a := engine.Admission{Username: agentsRole, Password: "random"}
		earlier, err := s.earlierPassword(t.Context(), run)
		if err != nil {
			t.Fatal(err)
		} else if earlier != nil {
			a.Password = *earlier
		}
		err = s.createRole(t.Context(), run, a)
		if (a.Password == "old:one") != tt.reused || created != tt.created || (err != nil) != tt.refused {
			t.Errorf("%+v: got the password %q, created %t, %v", tt, a.Password, created, err)
		}
	}
}

func TestExamineRefusesAnUnwritableDisk(t *testing.T) {
	t.Parallel()
	s := packagedServer{root: t.TempDir(), data: "/pg"}
	if err := os.MkdirAll(s.root+"/pg/pg_wal", 0o700); err != nil {
		t.Fatal(err)
	}
	for unwritable, refused := range map[string]bool{"/pg": true, "/pg/pg_wal": true, "/": false} {
		_, err := s.examine(t.Context(), func(_ context.Context, _ string, argv ...string) (string, error) {
			if argv[len(argv)-1] == unwritable {
				return "", os.ErrPermission
			}
			return "", nil
		})
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), "`chown postgres: "+unwritable+"`") {
			t.Errorf("%s is unwritable: got %v", unwritable, err)
		}
	}
}

func TestAnExternalTablespaceIsMovedAsideToo(t *testing.T) {
	t.Parallel()
	for dir, want := range map[string]bool{"/ts": true, "/own/pg/ts": false} {
		s := packagedServer{root: t.TempDir(), own: "/own", data: "/own/pg"}
		links := s.root + s.data + "/pg_tblspc"
		if err := errors.Join(os.MkdirAll(links, 0o700), os.Mkdir(s.root+dir, 0o700), os.Symlink(s.root+dir, links+"/7")); err != nil {
			t.Fatal(err)
		}
		if got := s.isOnVolumes(t.Context(), nil); got != want {
			t.Errorf("%s: got %t", dir, got)
		}
	}
}
