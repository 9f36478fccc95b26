package ndbinfo

import (
	"fmt"
	"testing"
)

func TestOutputWithoutObjectsListsNoFiles(t *testing.T) {
	t.Parallel()
	const objects = "2\t'SystemTable'\t'Online'\t'Yes'\t'sys'\t'def'\t'SYSTAB_0'\n" +
		"14\t'Undofile'\t'Online'\t'-'\t''\t''\t'undo'\n23\t'Datafile'\t'Online'\t'-'\t''\t''\t'/it's here'\n"
	for out, want := range map[string]string{objects: "[/it's here undo] true", "Cluster nodes not ready\n": "[] false"} {
		d := ParseDictionary(out)
		if got := fmt.Sprintln(d.DiskDataFiles(), d.Has("SystemTable")); got != want+"\n" {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
