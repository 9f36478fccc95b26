package source_test

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/agent/source"
)

func TestParseBackupsSection(t *testing.T) {
	t.Parallel()
	const dir = "repository: {path: /mnt/backups}"
	s3 := func(endpoint, rest string) string {
		return fmt.Sprintf("repository: {s3: {endpoint: %q, region: eu-west-1, bucket: backups%s}}", endpoint, rest)
	}
	for block, want := range map[string]string{
		dir + ", every: 90m, fullEvery: 2d, at: 02:30, retention: 30d, verifyEvery: never, bootstrap: {}": "",

		s3("https://s3.example.com:9000", ", prefix: a/b"): "",
		s3("https://s3.example.com/backups", ""):           "without the bucket",
		s3("s3.example.com", ""):                           "must have the form",
		s3("https://key:secret@s3.example.com", ""):        "put the S3 keys in files",
		s3("https://s3.example.com", ", prefix: a/../b"):   "s3.prefix",

		"every: 1d":                             "backups.repository: is missing",
		"repository: {name: a}":                 "needs either path",
		"repository: {path: backups}":           "absolute path",
		`repository: {path: "/a\nrepo2=/b"}`:    "absolute path",
		"repository: {path: /a, secrets: ../b}": "not a valid name",

		dir + ", second: {repository: {path: /b}, at: 00:00, retention: 90d, verifyEvery: never}": "",

		"second: {repository: {path: /b}}":                                   "backups.repository: is missing",
		dir + ", second: {every: 1d}":                                        "backups.second.repository: is missing",
		dir + ", second: {repository: {path: b}}":                            "backups.second.repository.path",
		dir + ", second: {repository: {path: /b}, every: 2d, fullEvery: 1d}": "shorter than backups.second.every",

		dir + ", every: 0s":                                              "not a period",
		dir + ", every: 7":                                               "not a period",
		dir + ", retention: never":                                       "is never; expected 1s",
		dir + ", every: 2d, fullEvery: 1d":                               "shorter than backups.every",
		dir + ", at: 2am":                                                "not a time of day",
		dir + ", bootstrap: {time: 2027-01-01 00:00}":                    "no time zone",
		dir + ", bootstrap: {time: 2027-01-01T00:00:00Z, backup: b1}":    "keep only one",
		dir + ", bootstrap: {restorePoint: a}":                           "no WAL archive",
		dir + ", bootstrap: {fromBackup: b1}":                            "no WAL archive",
		dir + ", bootstrap: {beforeXid: 0}":                              "not a transaction ID",
		dir + ", bootstrap: {afterXid: 0}":                               "not a transaction ID",
		dir + ", bootstrap: {time: 0001-01-01T00:00:00Z}":                "in the year 1",
		dir + ", bootstrap: {takeOverFrom: a b}":                         "not the ID of a cluster",
		dir + ", bootstrap: {takeOverFrom: a-1, repository: {path: /a}}": "only read",
		dir + ", bootstrap: {backup: --delta}":                           "not the ID of a backup",
	} {
		_, err := source.Parse([]byte("nodes: 3\ndatabase: {engine: redis}\nbackups: {"+block+"}"), "")
		got := fmt.Sprint(err)
		if (err == nil) != (want == "") || !strings.Contains(got, want) || strings.Contains(got, "key:secret") {
			t.Errorf("%s\ngot %v, want %q", block, err, want)
		}
	}
	if _, err := source.Parse([]byte("nodes: 3\nbackups: {"+dir+"}"), ""); err == nil {
		t.Error("a backups block is accepted without database.engine")
	}
}

func TestStandbyMayHaveOnlyASecondRepository(t *testing.T) {
	t.Parallel()
	const rest = "nodes: 3\ndatabase: {engine: postgresql}\nbackups: {second: {repository: {path: /b}}}\nstandby: "
	for block, want := range map[string]string{`{sources: ["east:5432"]}`: "<nil>", "{}": "needs sources",
		`{sources: ["east:5432"], sourceCA: /etc/ca.pem}`: "certificates in PEM format"} {
		if _, err := source.Parse([]byte(rest+block), ""); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("standby: %s: got %v, want %s", block, err, want)
		}
	}
}
