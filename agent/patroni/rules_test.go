package patroni

import (
	"os"
	"strings"
	"testing"
)

func TestAddresses(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ in, host, port string }{
		{"10.0.0.1:5433", "10.0.0.1", "5433"}, {"10.0.0.1", "10.0.0.1", "5432"}, {"*:5432", "*", "5432"}, {"", "", "5432"},
		{"127.0.0.1, db.example.com:1", "127.0.0.1,db.example.com", "1"}, {"[::1]:5", "::1", "5"}, {"fe80::1:5", "fe80::1", "5"}, {"a:b", "a:b", "5432"},
	} {
		if host, port := hostPort(tt.in, "5432"); host != tt.host || port != tt.port {
			t.Errorf("%q: got %q, %q, want %q, %q", tt.in, host, port, tt.host, tt.port)
		}
	}
}

// Patroni may read an unquoted password as a different value than it appears to be.
func TestScalarsAsPatroniReadsThem(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"0123": "83", `"0123"`: "0123", "1234": "1234", "1_000": "1000", "0x1F": "31", "0189": "0189", "1.10": "1.1", "3.0": "3.0", "yes": "True", "off": "False",
		"'off'": "off", "a b": "a b", "1e5": "1e5", "99999999999999999999": "99999999999999999999", "-0": "0", "~": "",
	} {
		v, err := read(File{"f", []byte("a: " + in)}, func(Remark) {})
		if err != nil {
			t.Fatal(err)
		}
		if got := v.asPatroni("a"); got != want {
			t.Errorf("%s: got %q, want %q", in, got, want)
		}
	}
}

func TestHBARules(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		line             string
		all, replication bool
	}{
		{"host all all 0.0.0.0/0 md5", true, false},
		{"hostssl replication postgres 10.0.0.0/8 scram-sha-256", false, true},
		{"host replication replicator 10.0.0.0/8 md5", false, false},
		{`host all,replication "postgres" samenet md5`, true, true},
		{"host all all 127.0.0.1/32 md5", false, false},
		{"host all all 10.0.0.0 255.0.0.0 reject", false, false},
		{"local all all peer", false, false},
		{"host all +admins all md5", true, false},
		{"", false, false},
	} {
		if all, replication := admits(tt.line, "all", "postgres"), admits(tt.line, "replication", "postgres"); all != tt.all || replication != tt.replication {
			t.Errorf("%q: got %t, %t, want %t, %t", tt.line, all, replication, tt.all, tt.replication)
		}
	}
}

// The Patroni migration guide and its reference must list every key.
func TestMigrationGuideListsEveryKey(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/postgresql/from-patroni.md")
	if err != nil {
		t.Fatal(err)
	}
	others, err := os.ReadFile("../../docs/reference/postgresql.md")
	if err != nil {
		t.Fatal(err)
	}
	page = append(page, others...)
	for _, r := range rules {
		last := r.key[strings.LastIndexByte(r.key, '.')+1:]
		if r.key != "nodes" && r.key != "join" && !strings.Contains(string(page), last) {
			t.Errorf("neither docs/postgresql/from-patroni.md nor docs/reference/postgresql.md mentions %s", r.key)
		}
	}
}
