package clients

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestHAProxyNamesThePortForClients(t *testing.T) {
	for port, want := range map[int]string{0: " [2001:db8::1]:6379\n", 6380: " [2001:db8::1]:6380\n"} {
		s := model.State{Accepted: &model.Accepted{}, Members: map[model.NodeID]model.Member{
			"a": {Services: []model.Service{{Address: "[2001:db8::1]:6379"}}},
			"b": {Services: []model.Service{{Address: "gone:6379"}}, Want: model.WantLeaving},
		}}
		s.Accepted.Document.Database.TLS.Port = port
		got, err := HAProxy{Bind: "127.0.0.1", Port: 5000, CheckPort: 8008}.Config(s)
		if err != nil || strings.Count(got, want) != 2 || strings.Contains(got, "gone") {
			t.Errorf("got %v, want only %q in both backends:\n%s", err, want, got)
		}
	}
}
