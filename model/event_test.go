package model_test

import (
	"testing"

	"ferryman/model"
)

const (
	timeline16    = "7723000000000000001/16/226b4760"
	replicationID = "8f3c2a1d5e6f7a8b9c0d1e2f3a4b5c6d7e8f9a0b"
)

func TestPositionsAndSizesArePrintedWithUnits(t *testing.T) {
	t.Parallel()
	place := func(history string, position uint64) string {
		return model.Place{History: history, Position: position}.String()
	}
	for _, tt := range [][2]string{
		{place(timeline16, 0x18FF2A68), "LSN 0/18FF2A68 on timeline 16"},
		{place("1/2/", 0x1_0000_00A0), "LSN 1/A0 on timeline 2"},
		{place(replicationID, 1234), "replication offset 1234 (replication ID 8f3c2a1)"},
		{place("h1", 12), "position 12 of history h1"},
		{place("", 0), "position 0"},
		{model.DistanceText(timeline16, 3<<19), "1.5 MiB of WAL"},
		{model.DistanceText(replicationID, 512), "512 B of replication data"},
		{model.DistanceText("h1", 3), "3 positions"},
		{model.Bytes(0).Human(), "0 B"},
		{model.Bytes(1<<20 - 1).Human(), "1 MiB"},
		{model.Bytes(80 << 20).Human(), "80 MiB"},
	} {
		if tt[0] != tt[1] {
			t.Errorf("got %q, want %q", tt[0], tt[1])
		}
	}
}

func TestLossReported(t *testing.T) {
	t.Parallel()
	loss := model.Loss{
		Node: "b",
		Held: model.Place{History: timeline16, Position: 32},
		Kept: model.Place{History: timeline16, Position: 16},
	}
	for name, e := range map[string]model.Event{
		"structured": {Code: model.EventDataLoss, Loss: loss},
		"before format 3": {Code: model.EventDataLoss,
			Text: "n2 had LSN 0/20 on timeline 16, but n1 continued from LSN 0/10 on timeline 16: MISSING"},
		"older agent": {Text: "n2 held 32 of history " + timeline16 + ", and n1 went on from 16 of history " +
			timeline16 + " at 10:00:00 UTC: what came after that may be MISSING"},
	} {
		e.Kind = "data"
		s := model.State{
			Members: map[model.NodeID]model.Member{"b": {Name: "n2"}, "c": {Name: "n3"}},
			Events:  []model.Event{e},
		}
		if !s.LossReported(loss) || !e.ReportsDataLoss() {
			t.Errorf("%s: the loss is not recognised", name)
		}
		otherNode, otherPlace := loss, loss
		otherNode.Node, otherPlace.Held.Position = "c", 2
		if s.LossReported(otherNode) || s.LossReported(otherPlace) {
			t.Errorf("%s: a different loss counts as reported", name)
		}
	}
}

func TestNodeNameOutlivesMembership(t *testing.T) {
	t.Parallel()
	s := model.State{Events: []model.Event{
		{Kind: "member", Node: "a", Text: "n1 left: scaled down"},
		{Kind: "member", Code: model.EventMemberLeft, Node: "b", NodeName: "n2", Text: "any text"},
	}}
	for id, want := range map[model.NodeID]string{"a": "n1", "b": "n2", "c": "c"} {
		if got := s.NodeName(id); got != want {
			t.Errorf("node %s is called %q, want %q", id, got, want)
		}
	}
}
