package backup

import (
	"errors"
	"testing"

	"ferryman/dbhooks"
)

func TestFailedCheckCountsAsDamageOnlyWithCorruptionMessage(t *testing.T) {
	for output, want := range map[string]bool{
		`ERROR:  invalid page in block 1 of relation base/5/16384`:                                true,
		`ERROR:  missing chunk number 0 for toast value 16390 in pg_toast_16384`:                  true,
		`ERROR:  could not read block 3 in file "base/5/16384": read only 0 of 8192 bytes`:        true,
		"heap table \"postgres.public.kv\", block 0, offset 1:\n    xmin 9 precedes relfrozenxid": true,
		"btree index \"postgres.public.kv_pkey\":\n    ERROR:  item order invariant violated":     true,
		"btree index \"postgres.public.kv_pkey\":\n    ERROR:  out of memory":                     false,
		`ERROR:  out of shared memory`:                                                            false,
		`ERROR:  could not access file "$libdir/postgis-3": No such file or directory`:            false,
		"": false, // killed
	} {
		if err := checkFailure("check", errors.New("exit status 1"), output); errors.Is(err, dbhooks.ErrDamagedBackup) != want {
			t.Errorf("got %v; want damage: %t", err, want)
		}
	}
}
