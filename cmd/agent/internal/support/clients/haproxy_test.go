package clients

import (
	"os"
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
		got, err := HAProxy{Bind: "127.0.0.1", Port: 5000, CheckPort: 8008}.ConfigFor(s)
		if err != nil || strings.Count(got, want) != 2 || strings.Contains(got, "gone") {
			t.Errorf("got %v, want only %q in both backends:\n%s", err, want, got)
		}
	}
}

// The examples differ from the printed configuration only in their opening comment.
func TestHAProxyExamplesMatchThePrintedConfiguration(t *testing.T) {
	for _, c := range []struct {
		file, databasePort, lag string
		port                    uint16
	}{{"haproxy.cfg", "6379", "1MiB", 6380}, {"postgresql/haproxy.cfg", "5432", "16MB", 5000}} {
		hosts := strings.Fields(strings.ReplaceAll("n1@ n2@ n3@", "@", ".example.com:"+c.databasePort))
		printed, err := HAProxy{Bind: "127.0.0.1", Port: c.port, CheckPort: 8008}.listing(hosts, 0)
		if err != nil {
			t.Fatal(err)
		}
		want := strings.Replace(printed[strings.Index(printed, "# Under SELinux"):], "16MB", c.lag, 1)
		if got, err := os.ReadFile("../../../../../configs/" + c.file); err != nil || !strings.HasSuffix(string(got), want) {
			t.Errorf("configs/%s does not end with this text (%v):\n%s", c.file, err, want)
		}
	}
}

func TestClientsGetTheNamesInsteadOfTheMembers(t *testing.T) {
	s := model.State{Accepted: &model.Accepted{}, Members: map[model.NodeID]model.Member{
		"a": {Services: []model.Service{{Address: "192.0.2.1:5433"}}},
	}}
	s.Accepted.Document.Nodes, s.Accepted.Document.DNS = 9, model.DNSPolicy{Primary: "p.test", Members: "m.test"}
	got, err := HAProxy{Bind: "127.0.0.1", Port: 5000, CheckPort: 8008}.ConfigFor(s)
	if err != nil || strings.Count(got, "server-template node 18 m.test:5433 ") != 2 || strings.Contains(got, "192.0.2.1") {
		t.Errorf("got %v:\n%s", err, got)
	}
	if got := DefaultDriver.URL(NewLogin(model.Report{State: s}, "shop", "")); !strings.Contains(got, "@p.test:5433/shop?target_session_attrs=") {
		t.Errorf("got %s", got)
	}
}

func TestHAProxyCoversThePoolers(t *testing.T) {
	for members, want := range map[string]string{"": "server 192.0.2.1:6432 192.0.2.1:6432\n", "m.test": "server-template node 16 m.test:6432 "} {
		s := model.State{Accepted: &model.Accepted{}, Members: map[model.NodeID]model.Member{
			"a": {Services: []model.Service{{Address: "192.0.2.1:5432"}}},
		}}
		s.Accepted.Document.DNS.Members = members
		got, err := HAProxy{Bind: "127.0.0.1", Port: 5000, CheckPort: 8008, Poolers: true}.ConfigFor(s)
		if _, poolers, _ := strings.Cut(got, "listen poolers\n    bind 127.0.0.1:5002\n"); err != nil || !strings.Contains(poolers, want) {
			t.Errorf("got %v, want %q for the poolers:\n%s", err, want, got)
		}
	}
}
