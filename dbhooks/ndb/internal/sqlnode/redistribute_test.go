package sqlnode

import (
	"strings"
	"testing"

	"ferryman/dbhooks/ndb/internal/ndbinfo"
)

func TestReorganizationDetectsLackOfSpace(t *testing.T) {
	t.Parallel()
	// The table has 100 bytes in memory and 100 on disk, on each of the nodes 1 and 2.
	const nodes = "node_id\ttable_memory\ttable_disk\tfree_memory\tfree_undo\ttablespace_used\ttablespace_size\n" +
		"1\t100\t100\t0\t200\t100\t100\n2\t100\t100\t0\t200\t100\t100\n" +
		"3\t\t\t50\t0\t50\t100\n4\t\t\t50\t0\t\t100\n"
	for name, tc := range map[string]struct {
		changes         []string
		fullyReplicated bool
		want            string
	}{
		"just enough space":                   {},
		"undo log is too small":               {changes: []string{"200", "199"}, want: "undo log on data node 1"},
		"undo log size is unknown":            {changes: []string{"200", ""}, want: "undo log"},
		"no Disk Data":                        {changes: []string{"100\t0\t200\t100\t100", "0\t0\t\t0\t"}},
		"DataMemory is too small":             {changes: []string{"4\t\t\t50", "4\t\t\t49"}, want: "DataMemory on data node 4"},
		"tablespace is too small":             {changes: []string{"0\t50\t100", "0\t51\t100"}, want: "tablespace on data node 3"},
		"overestimated rows":                  {changes: []string{"\t100\n", "\t10\n"}},
		"fully replicated table does not fit": {changes: []string{"200", "400"}, fullyReplicated: true, want: "DataMemory on data node 3"},
		"no node reports the table's size":    {changes: []string{"\t100\t100\t0", "\t\t\t0"}, want: "no data node reports"},
	} {
		got := lackOfSpace(ndbinfo.ParseTables(strings.NewReplacer(tc.changes...).Replace(nodes))[0], tc.fullyReplicated)
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestRebuildNeedsRoomForASecondCopy(t *testing.T) {
	t.Parallel()
	const nodes = "node_id\ttable_memory\ttable_disk\tfree_memory\n1\t150\t0\t100\n3\t50\t0\t"
	for free, want := range map[string]string{"100": "", "99": "DataMemory on data node 3"} {
		got := lackOfSpaceForCopy(ndbinfo.ParseTables(nodes + free + "\n")[0])
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s bytes are free: got %q, want %q", free, got, want)
		}
	}
}

func TestOnlyEarlyFailuresOfAReorganizationAreHarmless(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		number  int
		warning string
		want    bool
	}{
		{1205, "Lock wait timeout exceeded; try restarting transaction", true},
		{1205, "Got temporary error 266 'Time-out in NDB, probably caused by deadlock' from NDB", false},
		{1205, "Got error 266 'Time-out in NDB' from NDB. Could not acquire global schema lock", true},
		{1296, "Got error 762 'Unable to alter table as backup is in progress' from NDB", true},
		{1297, "Got temporary error 1501 'Out of undo space' from NDB", false},
		{1297, "Got temporary error 410 'REDO log files overloaded' from NDB", false},
		{1114, "The table 't' is full", false},
	} {
		if got := wasTurnedAway(tc.number, []ndbinfo.Row{{"message": tc.warning}}); got != tc.want {
			t.Errorf("error %d, %s: got %v, want %v", tc.number, tc.warning, got, tc.want)
		}
	}
}
