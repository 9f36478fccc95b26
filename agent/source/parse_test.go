package source_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestParseMinimal(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]int{
		`{"NumberReplicas": 3}`:       3,
		`{"NumberReplicas":2}` + "\n": 2,
		"NumberReplicas: 4\n":         4,
		`{"NumberReplicas": 6}`:       6,
		"\ufeffNumberReplicas: 1":     1,
	} {
		got, err := source.Parse([]byte(text), "minimal")
		if err != nil {
			t.Errorf("%q: %v", text, err)
		}
		if got.Nodes != want || got.Generation != 0 {
			t.Errorf("%q: got %d nodes, generation %d; want %d and 0", text, got.Nodes, got.Generation, want)
		}
	}
}

// Users start from the examples, so they must be valid.
func TestParseExamples(t *testing.T) {
	t.Parallel()
	paths, err := filepath.Glob("../../configs/desired/*.yaml")
	if err != nil || len(paths) < 3 {
		t.Fatalf("examples: got %v, %v", paths, err)
	}
	for _, path := range paths {
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		doc, err := source.Parse(raw, path)
		if err != nil {
			t.Error(err)
		}
		if err := source.Validate(doc.WithDefaults()); err != nil {
			t.Errorf("%s with defaults: %v", path, err)
		}
	}
}

func TestParseFull(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("../../configs/desired/full.yaml")
	if err != nil {
		t.Fatal(err)
	}
	doc, err := source.Parse(raw, "full.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		what      string
		got, want any
	}{
		{"cluster", doc.Cluster, "orders"},
		{"generation", doc.Generation, uint64(7)},
		{"expires", doc.Expires.Format("2006-01-02"), "2036-01-01"},
		{"version", doc.Database.Version, "8.10"},
		{"parameter", doc.Database.Parameters["maxmemory"], "2gb"},
		{"mode", doc.Database.Failover.Mode, model.FailoverAutomatic},
		{"lag", doc.Database.Failover.MaxLagBytes, model.Bytes(1 << 20)},
		{"size", doc.Releases["redis/8.10"].Archive.Size, int64(1847296)},
		{"canary", *doc.Rollout.Canary, 1},
		{"window", doc.Rollout.Windows[0].String(), "Sun 02:00-05:00 UTC"},
		{"paused", doc.Paused, false},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %v, want %v", c.what, c.got, c.want)
		}
	}
}

// rest is a valid desired state. Each case appends one mistake, starting at line 3.
const rest = "nodes: 3\ngeneration: 1\n"

const archive = "{url: \"https://x/y\", sha256: \"" + hex64 + "\", size: 1}"

const hex64 = "00000000000000000000000000000000000000000000000000000000000000ff"

func TestParseRejectsInvalidInput(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		text string
		want []string // substrings of the error
	}{
		"unknown key":                       {rest + "rollout:\n  canary: 1\n  bake: 1s\n  stepDeadline: 1m\n  maxUnavailible: 1\n", []string{"orders.yaml:7: rollout.maxUnavailible: unknown key; did you mean maxUnavailable?"}},
		"wrong case":                        {"Nodes: 3\n", []string{"orders.yaml:1: Nodes: unknown key; did you mean nodes?", "nodes: is missing"}},
		"unknown key without a similar one": {rest + "database: {colour: red}\n", []string{"orders.yaml:3: database.colour: unknown key; valid keys here: engine, version"}},
		"go field name":                     {rest + "XMLName: 3\n", []string{"XMLName: unknown key"}},
		"several":                           {"nodes: three\ngeneration: -1\npaused: 1\n", []string{`orders.yaml:1: nodes: is "three"; expected a whole number` + "\n", "orders.yaml:2: generation: is the number -1; expected a non-negative whole number\n", "orders.yaml:3: paused: is the number 1; expected true or false"}},
		"string instead of a number":        {`{"nodes": "three"}`, []string{`nodes: is "three"; expected a whole number`}},
		"fraction":                          {`{"nodes": 3.0}`, []string{"nodes: is the number 3.0; expected a whole number"}},
		"TLS port for PostgreSQL":           {rest + "database: {engine: postgresql, tls: {managed: true, port: 5433}}\n", []string{"database.tls.port: this key requires"}},
		"TLS port out of range":             {rest + "database: {engine: redis, tls: {managed: true, port: 65536}}\n", []string{"from 1 to 65535"}},
		"only TLS without its port":         {rest + "database: {engine: redis, tls: {managed: true, only: true}}\n", []string{"requires database.tls.port"}},
		"octal":                             {"nodes: 010\n", []string{"nodes: is the number 010"}},
		"huge":                              {"nodes: 99999999999999999999\n", []string{"nodes: is the number 99999999999999999999"}},
		"number instead of a string":        {rest + "database: {engine: postgresql, version: 15.20}\n", []string{"orders.yaml:3: database.version: is the number 15.20; expected a string; put it in quotes"}},
		"number parameter":                  {rest + "database: {parameters: {factor: 1.50}}\n", []string{"database.parameters[factor]: is the number 1.50; expected a string; put it in quotes"}},
		"octal parameter":                   {rest + "database: {parameters: {umask: 077}}\n", []string{"database.parameters[umask]: is the number 077; expected a string; put it in quotes"}},
		"list instead of a mapping":         {rest + "database: [a]\n", []string{"database: is a list; expected a mapping"}},
		"mapping instead of a list":         {rest + "rollout: {windows: {a: b}}\n", []string{"rollout.windows: is a mapping; expected a list"}},
		"mapping instead of a string":       {rest + "cluster: {a: b}\n", []string{"cluster: is a mapping; expected a string"}},
		"list instead of a duration":        {rest + "rollout: {bake: [1s]}\n", []string{"rollout.bake: is a list; expected a single value"}},
		"empty value":                       {rest + "rollout:\n", []string{"orders.yaml:3: rollout: this key is empty"}},
		"parameter without a value":         {rest + "database: {engine: redis, version: a, parameters: {notify-keyspace-events: }}\n", []string{`database.parameters[notify-keyspace-events]: this key is empty; write "" for an empty string, or leave the key out`}},
		"empty string":                      {rest + "cluster: \"\"\n", []string{"orders.yaml:3: cluster: this key is empty"}},
		"duration without a unit":           {rest + "rollout: {bake: 60}\n", []string{`rollout.bake: "60" is not a duration such as 30s`}},
		"bad size":                          {rest + "database: {failover: {maxLagBytes: 1MB}}\n", []string{`"1MB" is not a size`}},
		"bad window":                        {rest + "rollout:\n  windows:\n  - Sun 02:00-05:00\n  - Someday\n", []string{`orders.yaml:6: rollout.windows[1]: "Someday" is not a window`}},
		"bad time":                          {rest + "expires: tomorrow\n", []string{`expires: is "tomorrow"; expected a time such as`}},
		"time that JSON cannot encode":      {rest + "expires: 0000-01-01T00:00:00+24:00\n", []string{"orders.yaml:3: expires: "}},
		"duplicate key":                     {rest + "nodes: 4\n", []string{"orders.yaml:3: nodes: this key is set twice, first on line 1"}},
		"duplicate key in JSON":             {`{"nodes": 3, "nodes": 4}`, []string{"orders.yaml:1: nodes: this key is set twice"}},
		"alias":                             {"nodes: 3\ncluster: &a x\ndatabase: {engine: *a}\n", []string{"orders.yaml:2: cluster: YAML anchors and aliases are not supported", "orders.yaml:3: database.engine: YAML anchors"}},
		"merge key":                         {rest + "rollout: {<<: {canary: 1}}\n", []string{"rollout: YAML anchors, aliases and merge keys are not supported"}},
		"bomb":                              {"a: &a [x,x]\nb: &b [*a,*a]\nc: &c [*b,*b]\nnodes: 3\n", []string{"a: unknown key"}},
		"tag":                               {rest + "cluster: !!binary aGVsbG8=\n", []string{"cluster: the YAML tag !!binary is not supported"}},
		"key is a number":                   {rest + "3: 4\n", []string{"orders.yaml:3: a YAML key is the number 3; expected a string"}},
		"key is a list":                     {rest + "? [a]\n: 4\n", []string{"a YAML key is a list"}},
		"two documents":                     {rest + "---\nnodes: 4\n", []string{"orders.yaml:", "a second YAML document begins here"}},
		"date without a time":               {rest + "expires: 2027-01-01\n", []string{`expires: is "2027-01-01"; expected a time such as 2027-01-01T00:00:00Z`}},
		"time without a zone":               {rest + "expires: 2027-01-01 00:00:00\n", []string{`expires: the time "2027-01-01 00:00:00" has no time zone; append Z (UTC) or an offset such as +01:00`}},
		"not UTF-8":                         {"nodes: 3\ncluster: \xff\n", []string{"orders.yaml:2: the file is not UTF-8"}},
		"tab":                               {rest + "rollout:\n\tcanary: 1\n", []string{"orders.yaml:4: this line is indented with a tab"}},
		"no-break space":                    {rest + "cluster:\u00a0orders\npaused: true\n", []string{"orders.yaml:3: the line contains a no-break space (U+00A0)"}},
		"no-break space in key":             {rest + "\u00a0paused: true\n", []string{"unknown key; it contains a no-break space (U+00A0)"}},
		"control characters":                {"nodes: 3\x01", []string{"control characters"}},
		"zero byte":                         {"nodes: 3\x00", []string{"contains a zero byte"}},
		"empty":                             {"", []string{"orders.yaml: is empty"}},
		"only a comment":                    {"# nothing\n", []string{"is empty"}},
		"null":                              {"null", []string{"is empty"}},
		"text":                              {"hello", []string{`is "hello"; expected a mapping`}},
		"list":                              {"[1]", []string{"is a list; expected a mapping"}},
		"HTML":                              {"<html><body>Bad gateway</body></html>", []string{"expected a mapping"}},
		"not YAML":                          {"nodes: [3\ncluster: x", []string{"orders.yaml:", "is neither YAML nor JSON"}},
		"truncated JSON":                    {`{"nodes": 3, "clus`, []string{"is neither YAML nor JSON"}},
		"too long when decoded":             {"nodes: 3\ndatabase: {parameters: {a: \"" + strings.Repeat("<", 30<<10) + "\"}}", []string{"takes 184366 bytes when stored as JSON; the limit is 131072"}},
		"too long":                          {"# " + strings.Repeat("x", source.MaxDocument), []string{"is 65538 bytes long; the limit is 65536"}},
		"deep":                              {strings.Repeat("[", 50000), []string{"orders.yaml"}},

		"no nodes":                             {"generation: 1\n", []string{"orders.yaml:1: nodes: is missing"}},
		"zero nodes":                           {"nodes: 0\n", []string{"orders.yaml:1: nodes: is 0; expected 1 to 1000"}},
		"too many nodes":                       {"nodes: 1001\n", []string{"nodes: is 1001; expected 1 to 1000"}},
		"minimal form with zero replicas":      {`{"NumberReplicas": 0}`, []string{"orders.yaml:1: NumberReplicas: is 0"}},
		"minimal form with a string":           {`{"NumberReplicas": "a"}`, []string{`NumberReplicas: is "a"`}},
		"minimal form with other keys":         {`{"NumberReplicas": 3, "generation": 1}`, []string{"NumberReplicas: this key cannot be combined with other keys"}},
		"generation 0":                         {"nodes: 3\ngeneration: 0\n", []string{"orders.yaml:2: generation: must be at least 1"}},
		"negative confirmShrink":               {rest + "confirmShrink: -1\n", []string{"confirmShrink: must not be negative"}},
		"confirmShrink differs from nodes":     {rest + "confirmShrink: 1\n", []string{"confirmShrink: the value is 1, but nodes is 3"}},
		"slash in cluster":                     {rest + "cluster: a/b\n", []string{`cluster: "a/b" is not a valid name`}},
		"slash in engine":                      {rest + "database: {engine: ../x}\n", []string{`database.engine: "../x" is not a valid name`}},
		"slash in version":                     {rest + "database: {engine: a, version: \"1/2\"}\n", []string{`database.version: "1/2" is not a valid version`}},
		"agent as database":                    {rest + "database: {engine: ferryman}\n", []string{"database.engine: ferryman is the agent itself"}},
		"version without an engine":            {rest + "database: {version: \"1\"}\n", []string{"database.version: this key is set without database.engine"}},
		"version without a release":            {rest + "database: {engine: redis, version: \"7\"}\n", []string{"database.version: no release is defined for version 7; add releases[redis/7]"}},
		"agent version without a release":      {rest + "agent: {version: 0.2.0}\n", []string{"orders.yaml:3: agent.version: no release is defined for version 0.2.0; add releases[ferryman/0.2.0]"}},
		"parameter line break":                 {rest + "database: {parameters: {a: \"b\\nc\"}}\n", []string{"database.parameters[a]: the value must not contain line breaks"}},
		"abbreviated failover mode":            {rest + "database: {failover: {mode: auto}}\n", []string{`database.failover.mode: is "auto"; expected manual, automatic or whenPossible`}},
		"unknown failover mode":                {rest + "database: {failover: {mode: sometimes}}\n", []string{`orders.yaml:3: database.failover.mode: is "sometimes"; expected manual, automatic or whenPossible`}},
		"short lease":                          {rest + "database: {failover: {leaseTTL: 900ms}}\n", []string{"leaseTTL: is 900ms; expected 1s to 1m0s"}},
		"long lease":                           {rest + "database: {failover: {leaseTTL: 61s}}\n", []string{"leaseTTL: is 1m1s"}},
		"zero lease":                           {rest + "database: {failover: {leaseTTL: 0s}}\n", []string{"leaseTTL: is 0s"}},
		"unqualified DNS name":                 {rest + "dns: {primary: orders}\n", []string{`dns.primary: "orders" is not a fully qualified`}},
		"DNS name with a final dot":            {rest + "dns: {members: a.example.com.}\n", []string{"dns.members: ", "without a final dot"}},
		"address as a DNS name":                {rest + "dns: {primary: 192.0.2.1}\n", []string{"dns.primary: "}},
		"one DNS name twice":                   {rest + "dns: {primary: a.example, members: A.example}\n", []string{"must differ from dns.primary"}},
		"DNS name for NDB's primary":           {rest + "database: {engine: ndb}\ndns: {primary: a.example}\n", []string{"ndb has no primary"}},
		"fractional TTL":                       {rest + "dns: {primary: a.example, ttl: 1500ms}\n", []string{"dns.ttl: is 1.5s"}},
		"zero TTL":                             {rest + "dns: {primary: a.example, ttl: 0s}\n", []string{"dns.ttl: the value must be at least 1s"}},
		"TTL without a name":                   {rest + "dns: {ttl: 5s}\n", []string{"dns.ttl: this key requires"}},
		"unknown durability":                   {rest + "database: {durability: sure}\n", []string{`database.durability: is "sure"; expected required, preferred or local`}},
		"syncAcrossZones without durability":   {rest + "database: {syncAcrossZones: true}\n", []string{"database.syncAcrossZones: this key requires database.durability"}},
		"failback without a preferred primary": {rest + "database: {failover: {failback: true}}\n", []string{"no preferred primary"}},
		"syncReplicas without durability":      {rest + "database: {syncReplicas: 2}\n", []string{"database.syncReplicas: this key requires database.durability"}},
		"zero syncReplicas":                    {rest + "database: {durability: required, syncReplicas: 0}\n", []string{"database.syncReplicas: the value must be at least 1; for no synchronous replicas, remove this key and write durability: local"}},
		"too many syncReplicas":                {rest + "database: {durability: required, syncReplicas: 99}\n", []string{"no write would ever be acknowledged"}},
		"blank access rule":                    {rest + "database: {access: [local all all peer, \" \"]}\n", []string{"database.access[1]: the value must be a single non-empty line"}},
		"access rule with a line break":        {rest + "database: {access: [\"a\\nb\"]}\n", []string{"database.access[0]: the value must be a single non-empty line"}},
		"access is also set as a parameter":    {rest + "database: {access: [a], parameters: {access: b}}\n", []string{"database.access: this key is also set under database.parameters"}},
		"negative role count":                  {rest + "database: {roles: {data: {count: -1}}}\n", []string{"database.roles[data].count: must not be negative"}},
		"role without count":                   {rest + "database: {roles: {data: {}}}\n", []string{"database.roles[data].count: is missing"}},

		"release key without a version":             {rest + "releases: {redis: {archive: " + archive + "}}\n", []string{`releases[redis]: "redis" must have the form engine/version`}},
		"release with slash":                        {rest + "releases: {redis/7/8: {archive: " + archive + "}}\n", []string{"releases[redis/7/8]: "}},
		"release without a tarball or package":      {rest + "releases: {redis/7: {}}\n", []string{"releases[redis/7]: the release needs either archive (a tarball) or package (an OS package)"}},
		"duplicate release":                         {rest + "releases:\n  redis/7: {archive: " + archive + "}\n  redis/7: {archive: " + archive + "}\n", []string{"orders.yaml:5: releases.redis/7: this key is set twice, first on line 4"}},
		"bad digest":                                {rest + "releases:\n  redis/7:\n    archive: {url: \"http://x/y\", sha256: abc, size: 1}\n", []string{"orders.yaml:5: releases[redis/7].archive.sha256: the value is not a SHA-256 digest"}},
		"MD5":                                       {rest + "releases: {redis/7: {archive: {url: \"http://x/y\", size: 1, sha256: \"" + hex64[:32] + "\"}}}\n", []string{"looks like an MD5 checksum"}},
		"no digest":                                 {rest + "releases: {redis/7: {archive: {url: \"http://x/y\", size: 1}}}\n", []string{"releases[redis/7].archive.sha256: is missing"}},
		"zero tarball size":                         {rest + "releases: {redis/7: {archive: {url: \"http://x/y\", size: 0, sha256: \"" + hex64 + "\"}}}\n", []string{"archive.size: the tarball's size is 0; expected 1 to 17179869184 bytes"}},
		"tarball is too large":                      {rest + "releases: {redis/7: {archive: {url: \"http://x/y\", size: 17179869185, sha256: \"" + hex64 + "\"}}}\n", []string{"archive.size: the tarball's size is 17179869185"}},
		"scheme":                                    {rest + "releases: {redis/7: {archive: {url: \"ftp://x/y\", size: 1, sha256: \"" + hex64 + "\"}}}\n", []string{"archive.url: the URL must begin with https://"}},
		"tarball URL without a host":                {rest + "releases: {redis/7: {archive: {url: \"https:///y\", size: 1, sha256: \"" + hex64 + "\"}}}\n", []string{"archive.url: the URL has no host name"}},
		"password":                                  {rest + "releases: {redis/7: {archive: {url: \"https://u:p@x/y\", size: 1, sha256: \"" + hex64 + "\"}}}\n", []string{"archive.url: the URL contains a user name or password"}},
		"invalid package name":                      {rest + "releases: {redis/7: {package: {name: -oA=b, version: \"1\"}}}\n", []string{`orders.yaml:3: releases[redis/7].package: "-oA=b" is not a valid package name`}},
		"invalid package version":                   {rest + "releases: {redis/7: {package: {name: redis, version: 1/bookworm}}}\n", []string{`orders.yaml:3: releases[redis/7].package: "1/bookworm" is not a valid package version`}},
		"agent release from an OS package":          {rest + "releases: {ferryman/7: {package: {name: redis, version: \"1\"}}}\n", []string{"orders.yaml:3: releases[ferryman/7].package: Ferryman cannot upgrade the agent from an OS package; use archive (a tarball) instead"}},
		"release with both a package and a tarball": {rest + "releases: {redis/7: {package: {name: redis, version: \"1\"}, archive: {url: \"https://a/b\", sha256: \"" + strings.Repeat("0", 64) + "\", size: 1}}}\n", []string{"orders.yaml:3: releases[redis/7]: the release has both archive (a tarball) and package (an OS package); keep only one"}},

		"maxUnavailable 0":                    {rest + "rollout: {maxUnavailable: 0}\n", []string{"orders.yaml:3: rollout.maxUnavailable: must be at least 1"}},
		"maxUnavailable -1":                   {rest + "rollout: {maxUnavailable: -1}\n", []string{"orders.yaml:3: rollout.maxUnavailable: must be at least 1"}},
		"negative canary":                     {rest + "rollout: {canary: -1}\n", []string{"rollout.canary: must not be negative"}},
		"keepVersions 0":                      {rest + "rollout: {keepVersions: 0}\n", []string{"rollout.keepVersions: must be at least 1"}},
		"negative duration":                   {rest + "rollout: {stepDeadline: -1s}\n", []string{"rollout.stepDeadline: must not be negative"}},
		"zero duration":                       {rest + "rollout: {writeBudget: 0s}\n", []string{"rollout.writeBudget: the value must be more than 0s"}},
		"onFailure":                           {rest + "rollout: {onFailure: panic}\n", []string{`rollout.onFailure: is "panic"; expected revert or halt`}},
		"finalize":                            {rest + "rollout: {finalize: never}\n", []string{"rollout.finalize: "}},
		"demoteOnRestart":                     {rest + "rollout: {demoteOnRestart: never}\n", []string{"rollout.demoteOnRestart: "}},
		"number of reported errors is capped": {rest + "a: 1\nb: 1\nc: 1\nd: 1\ne: 1\nf: 1\ng: 1\nh: 1\ni: 1\nj: 1\nk: 1\nl: 1\n", []string{"orders.yaml:12: j: unknown key", "and 2 more"}},
		"a very long key":                     {rest + strings.Repeat("k", 500) + ": 1\n", []string{"kkk…: unknown key"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			doc, err := source.Parse([]byte(test.text), "orders.yaml")
			if !errors.Is(err, model.ErrInvalid) {
				t.Fatalf("got document %+v and error %v, want ErrInvalid", doc, err)
			}
			for _, want := range test.want {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("got\n%v\nwant it to contain %q", err, want)
				}
			}
			if len(err.Error()) > 4096 {
				t.Errorf("the error is %d bytes long", len(err.Error()))
			}
		})
	}
}

func TestParseAcceptsJSONSyntax(t *testing.T) {
	t.Parallel()
	text := "{\n\t\"nodes\": 3,\n\t\"database\": {\"parameters\": {\"a\\u0062\": \"x\\/\\ud83d\\ude00\\\\/\"}}\n}"
	doc, err := source.Parse([]byte(text), "")
	if err != nil {
		t.Fatal(err)
	}
	if got, want := doc.Database.Parameters["ab"], `x/😀\/`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Each text is the same desired state, as different users, editors and templates write it.
func TestParseAcceptsEquivalentSpellings(t *testing.T) {
	t.Parallel()
	const plain = "nodes: 3\nexpires: 2027-01-01T00:00:00Z\npaused: true\nrollout: {keepVersions: 2}\ndatabase: {parameters: {databases: \"32\"}}\n"
	want, err := source.Parse([]byte(plain), "")
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{"UTF-16": string(wide(strings.ReplaceAll(plain, "\n", "\r\n"))), "a mark": "\ufeff" + plain}
	for _, change := range [][2]string{
		{"2027-01-01T00:00:00Z", "2027-01-01 00:00:00Z"},
		{"2027-01-01T00:00:00Z", "2027-01-01 00:00:00 UTC"},
		{"2027-01-01T00:00:00Z", "2027-01-01 01:00:00.0 +01:00"},
		{"2027-01-01T00:00:00Z", "2027-01-01t00:00:00+0000"},
		{"2027-01-01T00:00:00Z", "2027-01-01T00:00Z"},
		{"keepVersions: 2", `keepVersions: "2"`},
		{"nodes: 3", "nodes: '3'"},
		{"paused: true", "paused: yes"},
		{"paused: true", "paused: On"},
		{"paused: true", `paused: "true"`},
		{`"32"`, "32"},
	} {
		texts[change[1]] = strings.Replace(plain, change[0], change[1], 1)
	}
	for name, text := range texts {
		if got, err := source.Parse([]byte(text), ""); err != nil || source.Digest(got) != source.Digest(want) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func TestParseDistinguishesZeroCanaryFromUnset(t *testing.T) {
	t.Parallel()
	unset, err1 := source.Parse([]byte("nodes: 3\n"), "")
	zero, err2 := source.Parse([]byte("nodes: 3\nrollout: {canary: 0, bake: 0s}\n"), "")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	if unset.Rollout.Canary != nil {
		t.Errorf("unset: got %d, want nil", *unset.Rollout.Canary)
	}
	if zero.Rollout.Canary == nil || *zero.Rollout.Canary != 0 {
		t.Errorf("zero: got %v, want 0", zero.Rollout.Canary)
	}
}

func TestValidateWorksWithoutSourceText(t *testing.T) {
	t.Parallel()
	err := source.Validate(model.Document{Nodes: -1, Rollout: model.Policy{MaxUnavailable: -2}})
	want := "nodes: is -1; expected 1 to 1000\nrollout.maxUnavailable: must be at least 1"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	if err := source.Validate(model.Document{Nodes: 2}.WithDefaults()); err != nil {
		t.Errorf("the defaults are refused: %v", err)
	}
}

func TestDigestDependsOnlyOnContent(t *testing.T) {
	t.Parallel()
	digest := func(text string) string {
		t.Helper()
		doc, err := source.Parse([]byte(text), "")
		if err != nil {
			t.Fatal(err)
		}
		return source.Digest(doc)
	}
	want := digest("nodes: 3\nexpires: 2027-01-01T00:00:00Z\ndatabase: {parameters: {a: x, b: y}}\n")
	same := digest(`{"database": {"parameters": {"b": "y", "a": "x"}}, "expires": "2027-01-01T01:00:00+01:00", "nodes": 3}`)
	if same != want {
		t.Errorf("the same content in JSON: got %s, want %s", same, want)
	}
	if other := digest("nodes: 3\ndatabase: {parameters: {a: x, b: z}}\n"); other == want {
		t.Errorf("other content: got the same digest %s", other)
	}
	if got, want := digest(`{"NumberReplicas": 3}`), digest("nodes: 3"); got != want {
		t.Errorf("minimal: got %s, want %s", got, want)
	}
}
