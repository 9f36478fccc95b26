package quickstart

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/dbhooks/engine"
)

// recordingHost logs what is done to it.
type recordingHost struct {
	files map[string][]byte
	log   strings.Builder
}

func (h *recordingHost) Run(_ context.Context, user, stdin string, argv ...string) (string, error) {
	fmt.Fprintf(&h.log, "as %q: %s < %s\n", user, strings.Join(argv, " "), stdin)
	return "", nil
}

func (h *recordingHost) Write(path string, content []byte, owner string) error {
	fmt.Fprintf(&h.log, "%s of %q: %s\n", filepath.Base(path), owner, content)
	return nil
}

func (h *recordingHost) Read(path string) ([]byte, error) { return h.files[filepath.Base(path)], nil }
func (h *recordingHost) HasUser(name string) bool         { return name != "mysql" }

func writeFiles(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for path, content := range files {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

var debian = map[string]string{
	"/etc/postgresql/15/main/postgresql.conf":  "port = 5433\ndata_directory = '/srv/pg'\n",
	"/etc/redis/redis.conf":                    "port 6380\n",
	"/lib/systemd/system/redis-server.service": "",
}

func TestDetect(t *testing.T) {
	rhel := map[string]string{"/var/lib/pgsql/17/backups": "", "/usr/lib/systemd/system/postgresql-17.service": ""}
	for _, tt := range []struct {
		files  map[string]string
		choice Choice
		want   string
	}{
		{debian, Choice{}, "choose one with --unit"},
		{debian, Choice{Engine: "postgres"}, "postgresql postgresql@15-main.service:5433 postgresql-15"},
		{debian, Choice{Unit: "redis-server"}, "redis redis-server.service:6380 redis-server"},
		{rhel, Choice{}, "postgresql postgresql-17.service:5432 postgresql17-server"},
		{nil, Choice{}, "install the database's package"},
		{nil, Choice{Engine: "ndb"}, "one or more of management, data, sql"},
		{nil, Choice{Engine: "ndb", Roles: []string{"data"}}, "ndb ferryman-ndb@data.service:11860"},
		{debian, Choice{Roles: []string{"data"}}, "--engine ndb"},
	} {
		root := t.TempDir()
		writeFiles(t, root, tt.files)
		d, found, err := Detect(root, tt.choice)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s %s:%d %s", d.Name, found[0].Unit, found[0].Port, found[0].Package)
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%+v: got %q, want %q", tt.choice, got, tt.want)
		}
	}
}

func TestRedisRefusalsIncludeAdvice(t *testing.T) {
	for directive, want := range map[string]string{
		"port 0": "database.tls_ca_file", "aclfile /etc/redis/users.acl": "database.username",
		"dir ./": "make it absolute", "dbfilename shop.rdb": "rename its files to dump.rdb",
	} {
		root := t.TempDir()
		writeFiles(t, root, debian)
		writeFiles(t, root, map[string]string{"/etc/redis/redis.conf": directive + "\n"})
		_, found, err := Detect(root, Choice{Engine: "redis"})
		if err == nil {
			_, err = found[0].Examine(t.Context(), nil)
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", directive, err, want)
		}
	}
}

func TestChooseAddress(t *testing.T) {
	parse := func(list string) (all []netip.Addr) {
		for a := range strings.FieldsSeq(list) {
			all = append(all, netip.MustParseAddr(a))
		}
		return all
	}
	for _, tt := range [][3]string{
		{"10.0.0.1", "10.0.0.1 172.17.0.1", "n1"},
		{"127.0.1.1", "10.0.0.1 2001:db8::1", "10.0.0.1"},
		{"", "2001:db8::1", "2001:db8::1"},
		{"127.0.1.1", "10.0.0.1 172.17.0.1", ""},
	} {
		if got, err := chooseAddress("n1", parse(tt[0]), parse(tt[1])); got != tt[2] || (err == nil) != (got != "") {
			t.Errorf("%q: got %q, %v", tt, got, err)
		}
	}
	for _, tt := range [][3]string{
		{"", "192.0.2.1 10.0.0.1 fd00::1", "10.0.0.1"},
		{"", "10.0.0.1 172.17.0.1", ""},
		{"10.1.0.0/16 10.0.0.0/16", "10.0.0.1 172.17.0.1", "10.0.0.1"},
		{"10.1.0.0/16", "10.0.0.1", ""},
	} {
		if got, err := chooseAddressIn(strings.Fields(tt[0]), parse(tt[1])); got != tt[2] || (err == nil) != (got != "") {
			t.Errorf("in networks %q: got %q, %v", tt, got, err)
		}
	}
}

func TestPlan(t *testing.T) {
	packaged, err := os.ReadFile("../../../../../configs/agent.yaml")
	if err != nil {
		t.Fatal(err)
	}
	holding := func(kind engine.ContentKind) engine.Content {
		return engine.Content{Kind: kind, Paths: []string{"/srv/pg"}}
	}
	invited := func(secrets rpc.Secrets) *rpc.Invitation {
		return &rpc.Invitation{Engine: "postgresql", Username: "ferryman", Members: []string{"n0:7440"}, HasSecrets: true, Secrets: &secrets}
	}
	password := rpc.Secrets{Password: []byte("theirs")}
	demanding := invited(password)
	demanding.DemandsTLS = true
	var host *recordingHost
	admitting := engine.Content{Admit: func(a engine.Admission) []engine.Change {
		fmt.Fprintf(&host.log, "rules with TLS: %t\n", a.TLS)
		return nil
	}}
	beside := func(unit string) []config.Config {
		other := config.Default()
		other.Database.Engine, other.Database.Unit = "postgresql", unit
		return []config.Config{other}
	}
	for name, tt := range map[string]struct {
		request   Request
		choice    Choice
		instance  string
		witness   bool
		want, not string // lines
	}{
		"unused": {request: Request{Content: holding(engine.UnusedDatabase)},
			want: "database-password of \"postgres\"\nmode: automatic\nsystemctl stop\n/srv/pg <\ninit orders\npackages of \"\": postgresql-15"},
		"Redis gets TLS":                 {choice: Choice{Engine: "redis"}, want: "engine: redis\nmanaged: true"},
		"Redis's desired state gets TLS": {choice: Choice{Engine: "redis"}, request: Request{Desired: []byte("nodes: 3")}, want: "managed: true"},
		"the pooler":                     {request: Request{Pooler: true, PoolerVersion: "1.26.2"}, want: "pooler:\nenabled: true"},
		"a vulnerable pooler":            {request: Request{Pooler: true, PoolerVersion: "1.26.1"}, want: "--accept-vulnerability", not: "systemctl"},
		"an accepted vulnerability": {want: "acceptVulnerabilities",
			request: Request{Pooler: true, PoolerVersion: "1.24.1", AcceptVulnerabilities: []string{"CVE-2026-145683"}}},
		"Redis has no pooler": {choice: Choice{Engine: "redis"}, request: Request{Pooler: true}, want: "requires database.engine to be postgresql", not: "systemctl"},
		"Redis without TLS":   {choice: Choice{Engine: "redis"}, request: Request{NoTLS: true}, want: "managed: false"},
		"a silent desired state without TLS": {request: Request{Content: admitting, NoTLS: true, Desired: []byte("nodes: 3")},
			want: "managed: false\nrules with TLS: false"},
		"an adopted Redis keeps its clients": {choice: Choice{Engine: "redis"}, request: Request{Content: holding(engine.PrimaryData), Adopt: true},
			want: "engine: redis", not: "managed"},
		"TLS and a desired state": {choice: Choice{Engine: "redis"}, request: Request{TLS: true, Desired: []byte("{nodes: 3, database: {tls: {managed: false}}}")},
			want: "--tls has no effect", not: "systemctl"},
		"rules demand TLS":         {request: Request{Content: admitting}, want: "managed: true\nrules with TLS: true"},
		"a desired state gets TLS": {request: Request{Content: admitting, Desired: []byte("nodes: 3")}, want: "managed: true\nrules with TLS: true"},
		"a desired state declines TLS": {request: Request{Content: admitting, Desired: []byte("{nodes: 3, database: {tls: {managed: false}}}")},
			want: "managed: false\nrules with TLS: false"},
		"a desired state has certificates": {request: Request{Content: admitting, Desired: []byte("{nodes: 3, database: {parameters: {ssl: on}}}")},
			want: "rules with TLS: false", not: "managed"},
		"joins a cluster that demands TLS": {request: Request{Content: admitting, Invitation: demanding}, want: "rules with TLS: true"},
		"joins a cluster that does not":    {request: Request{Content: admitting, Invitation: invited(password)}, want: "rules with TLS: false"},
		"data":                             {request: Request{Content: holding(engine.PrimaryData)}, want: "pass --adopt", not: "systemctl"},
		"adopted":                          {request: Request{Content: holding(engine.PrimaryData), Adopt: true, Memory: 8 << 30}, want: "mode: manual", not: "systemctl stop\nmv \nshared_buffers"},
		"one node":                         {request: Request{Nodes: 1}, want: "mode: whenPossible"},
		"replaced":                         {request: Request{Content: holding(engine.PrimaryData), ReplaceData: true}, want: "as \"postgres\": sh -c for path"},
		"bootstrap from a replica":         {request: Request{Content: holding(engine.ReplicaData)}, want: "is a replica", not: "systemctl"},
		"a replica joins": {request: Request{Content: holding(engine.ReplicaData), Invitation: invited(password), Token: "T"},
			want: "of \"postgres\": theirs\n- n0:7440\nagent.yaml < T", not: "systemctl stop\nmv \ndesired.yaml of"},
		"a primary joins": {request: Request{Content: holding(engine.PrimaryData), Invitation: invited(password)},
			want: "--replace-data", not: "systemctl"},
		"running server that cannot be examined": {request: Request{Running: true, ReplaceData: true}, want: "cannot be examined", not: "systemctl"},
		"a mount point": {request: Request{Content: engine.Content{Kind: engine.UnusedDatabase, Paths: []string{"/pg"}, OnVolumes: true}},
			want: "as \"postgres\": ferryman move-aside postgresql /pg .before-ferryman-", not: "mv "},
		"tablespaces":           {request: Request{Tablespaces: []string{"/srv/a", "/srv/b"}}, want: "tablespace_dirs: /srv/a, /srv/b"},
		"a relative tablespace": {request: Request{Tablespaces: []string{"a"}}, want: "absolute", not: "systemctl"},
		"a tablespace for Redis": {choice: Choice{Engine: "redis"}, request: Request{Tablespaces: []string{"/srv/a"}},
			want: "tablespace_dirs", not: "systemctl"},
		"data only in memory": {request: Request{Content: engine.Content{Kind: engine.UnusedDatabase, Unmovable: "unsaved"}},
			want: "cannot be moved aside", not: "systemctl"},
		"no secrets": {request: Request{Invitation: &rpc.Invitation{Engine: "postgresql"}}, want: "--with-secrets"},
		"signed":     {request: Request{Invitation: &rpc.Invitation{Engine: "postgresql", Signed: true}}, want: "never taken from another host"},
		"a small host": {request: Request{Memory: 3 << 30, Invitation: &rpc.Invitation{Engine: "postgresql", Memory: 8 << 30, FixedMemory: 2 << 30}},
			want: "use a host with twice that", not: "systemctl"},
		"a small disk": {request: Request{Disk: 20 << 30, Invitation: &rpc.Invitation{Engine: "postgresql", Disk: 1 << 40, FixedDisk: 16 << 30}},
			want: "mount a disk", not: "systemctl"},
		"a disk as small as the member's": {want: "--with-secrets", not: "mount a disk",
			request: Request{Disk: 20 << 30, Invitation: &rpc.Invitation{Engine: "postgresql", Disk: 20 << 30, FixedDisk: 16 << 30}}},
		"a standby cluster without the source's password": {want: "source cluster's password", not: "systemctl",
			request: Request{Desired: []byte("{generation: 1, nodes: 1, database: {engine: postgresql}, standby: {sources: ['e1:5432']}}")}},
		"a recovery without the key": {want: "backup/encryption-key", not: "systemctl", request: Request{Desired: []byte(
			"{cluster: orders, generation: 1, nodes: 1, database: {engine: postgresql}, backups: {repository: {path: /b}, bootstrap: {}}}")}},
		"a recovery without the S3 keys": {want: "backup/s3-access-key-id", not: "systemctl", request: Request{Desired: []byte(
			"{cluster: orders, generation: 1, nodes: 1, database: {engine: postgresql}, backups: {bootstrap: {}, repository: " +
				"{unencrypted: true, s3: {endpoint: 'https://s3.example.com', region: west, bucket: backups}}}}")}},
		"a backup secret": {request: Request{Invitation: invited(rpc.Secrets{Password: []byte("p"), Backups: []rpc.BackupSecret{{Name: "encryption-key", Content: []byte("k")}}})},
			want: "encryption-key of \"postgres\": k"},
		"peer sends a path traversal as a secret set": {request: Request{Invitation: invited(rpc.Secrets{Backups: []rpc.BackupSecret{{Set: "..", Name: "encryption-key"}}})},
			want: "unknown name", not: "encryption-key of"},
		"peer sends an HBA rule as the user name": {request: Request{Invitation: &rpc.Invitation{Engine: "postgresql", Username: "all all trust #"}}, want: "needs quoting"},
		"roles": {choice: Choice{Engine: "ndb", Roles: []string{"data"}}, request: Request{Invitation: &rpc.Invitation{Engine: "ndb"}},
			want: "useradd\nservices:\ntier: data", not: "database-password"},
		"a role without backups": {choice: Choice{Engine: "ndb", Roles: []string{"management"}}, not: "encryption-key",
			request: Request{Invitation: &rpc.Invitation{Engine: "ndb", HasSecrets: true,
				Secrets: &rpc.Secrets{Backups: []rpc.BackupSecret{{Name: "encryption-key"}}}}}},
		"a witness": {witness: true, request: Request{Invitation: invited(password)},
			want: "witness: true\nas \"ferryman\": ferryman join", not: "database-password\nsystemctl stop\nencryption-key"},
		"a named instance": {instance: "shop", request: Request{Port: 7441, Neighbours: beside("postgresql@15-other")},
			want: "agent.yaml of\naddress: n1:7441\nlisten: :7441\nenable --now ferryman@shop.service"},
		"the port of another instance": {instance: "shop", request: Request{Neighbours: beside("postgresql@15-other")},
			want: "node.listen :7440 conflicts\n--port", not: "systemctl"},
		"the database of another instance": {instance: "shop", want: "postgresql@15-main conflicts", not: "systemctl",
			request: Request{Port: 7441, Neighbours: beside("postgresql@15-main"), Content: holding(engine.UnusedDatabase)}},
		"roles without a desired state file": {choice: Choice{Engine: "ndb", Roles: []string{"management", "sql"}}, want: "--desired"},
	} {
		root, r := t.TempDir(), tt.request
		host = &recordingHost{}
		writeFiles(t, root, debian)
		writeFiles(t, root, map[string]string{"agent.yaml": string(packaged)})
		r.Host, r.Out, r.Program, r.ConfigPath = host, io.Discard, "ferryman", filepath.Join(root, "agent.yaml")
		r.Name, r.Address, r.Cluster, r.Nodes = "n1", "n1", "orders", cmp.Or(r.Nodes, 3)
		if tt.instance != "" {
			r.ConfigPath = filepath.Join(root, config.Instance(tt.instance).ConfigFile())
		}
		if tt.choice.Engine == "" {
			tt.choice.Engine = "postgresql"
		}
		if r.Base, err = Base(r.ConfigPath); err != nil {
			t.Fatal(err)
		}
		if r.Engine, r.Services, err = Detect(root, tt.choice); err != nil {
			t.Fatal(err)
		}
		if tt.witness {
			r.Services = nil
		}
		changes, err := Plan(r)
		for _, c := range changes {
			if strings.Contains(c.Description, "theirs") {
				t.Errorf("%s: the plan shows the password: %s", name, c.Description)
			}
			err = c.Apply(t.Context())
		}
		got := fmt.Sprint(host.log.String(), err)
		for lines, wanted := range map[string]bool{tt.want: true, tt.not: false} {
			for line := range strings.Lines(lines) {
				if line = strings.TrimSuffix(line, "\n"); strings.Contains(got, line) != wanted {
					t.Errorf("%s: want %q to appear = %t, got:\n%s", name, line, wanted, got)
				}
			}
		}
	}
}

func TestManuallyConfiguredHostIsNotChanged(t *testing.T) {
	for _, files := range []map[string]string{
		{"agent.yaml": "database: {engine: redis}"},
		{"agent.yaml": "", "agent.d/node.yaml": "join: [\"n1:7440\"]"},
	} {
		root := t.TempDir()
		writeFiles(t, root, files)
		if _, err := Base(filepath.Join(root, "agent.yaml")); !strings.Contains(fmt.Sprint(err), "already configured") {
			t.Errorf("%v: got %v, want a refusal", files, err)
		}
	}
}

// limitedHost answers `systemctl show` for the unit in the last argument.
type limitedHost struct {
	Host
	properties map[string]string
}

func (h limitedHost) Run(_ context.Context, _, _ string, argv ...string) (string, error) {
	return h.properties[argv[len(argv)-1]], nil
}

func TestMeasureAllowsForSlicesAndANewDirectory(t *testing.T) {
	r := Request{
		Services: []engine.Installation{{Unit: "db.service", Settings: map[string]string{"data_dir": t.TempDir() + "/new/db"}}},
		Host: limitedHost{properties: map[string]string{
			"db.service": "Slice=db.slice\nMemoryHigh=infinity\nMemoryMax=4096\n",
			"db.slice":   "Slice=-.slice\nMemoryHigh=2048\nMemoryMax=infinity\n",
			"-.slice":    "Slice=\nMemoryHigh=infinity\nMemoryMax=infinity\n",
		}},
	}
	if r.Measure(t.Context()); r.Memory != 2048 || r.Disk == 0 {
		t.Errorf("got %d bytes of memory and %d of disk, want 2048 and the size of the file system", r.Memory, r.Disk)
	}
}

func TestMeasureSharesTheHostWithOtherDatabases(t *testing.T) {
	alone := Request{Services: []engine.Installation{{Settings: map[string]string{"data_dir": t.TempDir()}}}}
	var database, witness config.Config
	database.Database.Engine = "postgresql"
	shared := alone
	shared.Neighbours = []config.Config{database, witness}
	alone.Measure(t.Context())
	if shared.Measure(t.Context()); alone.Disk == 0 || shared.Memory != alone.Memory/2 || shared.Disk != alone.Disk/2 {
		t.Errorf("got %d bytes of memory and %d of disk, want half of %d and %d", shared.Memory, shared.Disk, alone.Memory, alone.Disk)
	}
}
