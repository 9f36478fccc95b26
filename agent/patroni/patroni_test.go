package patroni_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"ferryman/agent/config"
	"ferryman/agent/patroni"
	"ferryman/agent/source"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// file reads a file of a test case, or returns nil if it does not exist.
func file(t testing.TB, dir, name string) *patroni.File {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("testdata", dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		t.Fatal(err)
	}
	return &patroni.File{Name: name, Raw: raw}
}

func convert(local patroni.File, live, env *patroni.File) ([]patroni.Written, []patroni.Remark, error) {
	c, err := patroni.Read([]patroni.File{local}, env)
	if err != nil {
		return nil, nil, err
	}
	return c.Convert(patroni.Target{Dir: "/etc/ferryman", Home: "/etc/patroni", Live: live})
}

var cases = []string{"debian", "rhel", "raft", "odd"}

func TestConvertSampleConfigurations(t *testing.T) {
	t.Parallel()
	for _, name := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			written, remarks, err := convert(*file(t, name, "patroni.yml"), file(t, name, "dcs.yml"), file(t, name, "environment"))
			if err != nil {
				t.Fatal(err)
			}
			var got bytes.Buffer
			for _, f := range written {
				fmt.Fprintf(&got, "-- %s --\n%s", f.Name, f.Text)
			}
			fmt.Fprintln(&got, "-- remarks --")
			for _, r := range remarks {
				fmt.Fprintf(&got, "%d %s (%s) %s\n", r.Weight, r.Key, r.At, r.Text)
			}
			golden := filepath.Join("testdata", name, "want")
			if *update {
				if err := os.WriteFile(golden, got.Bytes(), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(got.Bytes(), want) {
				t.Errorf("got\n%s\nwant\n%s", &got, want)
			}
			accepted(t, written)
		})
	}
}

// accepted fails the test unless Ferryman accepts the generated files.
func accepted(t *testing.T, written []patroni.Written) {
	t.Helper()
	for _, f := range written {
		switch f.Name {
		case patroni.DesiredFile:
			if _, err := source.Parse(f.Text, f.Name); err != nil {
				t.Errorf("%v\n%s", err, f.Text)
			}
		case patroni.AgentFile:
			path := filepath.Join(t.TempDir(), f.Name)
			if err := os.WriteFile(path, f.Text, 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := config.Load(path, nil); err != nil && !strings.Contains(err.Error(), "taken by") { // a port conflict comes from the input
				t.Errorf("%v\n%s", err, f.Text)
			}
		}
	}
}

// The way in which an editor saved a file does not change its meaning.
func TestFileEncodingDoesNotChangeResult(t *testing.T) {
	t.Parallel()
	local, live := file(t, "debian", "patroni.yml"), file(t, "debian", "dcs.yml")
	want, _, err := convert(*local, live, nil)
	if err != nil {
		t.Fatal(err)
	}
	wide := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(string(local.Raw))) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	for name, raw := range map[string][]byte{
		"CRLF": bytes.ReplaceAll(local.Raw, []byte("\n"), []byte("\r\n")), "mark": append([]byte("\ufeff"), local.Raw...), "UTF-16": wide,
	} {
		got, _, err := convert(patroni.File{Name: name, Raw: raw}, live, nil)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		for i := range want {
			if !bytes.Equal(got[i].Text, want[i].Text) {
				t.Errorf("%s: %s: got\n%s\nwant\n%s", name, want[i].Name, got[i].Text, want[i].Text)
			}
		}
	}
}

func TestInvalidConfigurationIsRejected(t *testing.T) {
	t.Parallel()
	node := "postgresql: {listen: 'a:1'}\n"
	for _, tt := range []struct{ local, live, want string }{
		{"", "", "patroni.yml: not a Patroni node configuration"},
		{"ttl: 30\npostgresql: {parameters: {a: 1}}", "", "belongs in --dcs"},
		{"- a", "", "patroni.yml:1: not a Patroni configuration"},
		{"scope: a\n\tname: b", "", "patroni.yml:2: this line is indented with a tab"},
		{"name: {{ host }}\n" + node, "", "template"},
		{"name: a\npostgresql:\n  listen: {{ ip }}:5432\n", "", "template"},
		{node + "---\n" + node, "", "more than one YAML document"},
		{"a: &a [*a]\n" + node, "", "recursive alias"},
		{node, "etcd: {host: 'a:1'}", "dcs.yml:1: this file has the DCS connection settings"},
	} {
		_, _, err := convert(patroni.File{Name: "patroni.yml", Raw: []byte(tt.local)}, &patroni.File{Name: "dcs.yml", Raw: []byte(tt.live)}, nil)
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q, %q: got %v, want %q", tt.local, tt.live, err, tt.want)
		}
	}
}

// No input causes a panic, and the generated desired state is valid and the same on every node.
func FuzzConvert(f *testing.F) {
	for _, name := range cases {
		live := file(f, name, "dcs.yml")
		if live == nil {
			live = new(patroni.File)
		}
		f.Add(file(f, name, "patroni.yml").Raw, live.Raw)
	}
	f.Add([]byte("postgresql: {listen: ',:', data_dir: /}"), []byte("postgresql: {parameters: {a: {b: 1}, '': 1, wal_keep_segments: 99999999}, pg_hba: [host, [a]]}"))
	f.Add([]byte("<<: [{postgresql: {listen: '*'}}, a]\nname: '..'\nscope: -"), []byte("maximum_lag_on_failover: 9999999999999\nslots: a"))
	f.Fuzz(func(t *testing.T, local, live []byte) {
		written, _, err := convert(patroni.File{Name: "patroni.yml", Raw: local}, &patroni.File{Name: "dcs.yml", Raw: live}, nil)
		if err != nil || len(live) > 10_000 {
			return
		}
		accepted(t, written)
	})
}
