package main

import (
	"strings"
	"testing"
	"time"

	"ferryman"
)

func TestSwitchoverWarnsOfDelayedReplica(t *testing.T) {
	t.Parallel()
	var r ferryman.Report
	r.State.Members = map[ferryman.NodeID]ferryman.Member{
		"2": {ID: "2", Name: "n2"}, "3": {ID: "3", Name: "n3"}}
	r.State.Accepted = &ferryman.Accepted{}
	r.State.Accepted.Document.NodeSettings = map[string]ferryman.NodeSettings{
		"n3": {ApplyDelay: ferryman.Duration(time.Hour)}}
	if got := differences(r, "n2"); len(got) != 1 || !strings.HasPrefix(got[0], "n3: ") {
		t.Errorf("got %q, want one warning about n3", got)
	}
}
