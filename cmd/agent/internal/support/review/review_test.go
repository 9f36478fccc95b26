package review

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/model"
)

// cluster returns a PostgreSQL cluster with a node in each given zone, which lacks only backups.
func cluster(zones ...string) model.Report {
	r := model.Report{Writes: model.Writes{Status: model.WritesAvailable}}
	r.State.Accepted = &model.Accepted{Document: model.Document{Nodes: len(zones), Database: model.Database{
		Engine: "postgresql", Durability: model.DurabilityRequired, SyncReplicas: 1,
		Failover: model.FailoverPolicy{Mode: model.FailoverAutomatic},
	}}}
	r.State.Members = map[model.NodeID]model.Member{}
	r.View.Nodes, r.View.Raft = map[model.NodeID]model.NodeView{}, map[model.NodeID]model.Suffrage{}
	for i, zone := range zones {
		id := model.NodeID(fmt.Sprint("n", i+1))
		r.State.Members[id] = model.Member{ID: id, Name: string(id), Zone: zone, Address: string(id) + ":7440"}
		r.View.Nodes[id], r.View.Raft[id] = model.NodeView{Reachable: true, HealthySince: time.Unix(1, 0)}, model.Voter
	}
	return r
}

func topics(findings []Finding) string {
	var all []string
	for _, f := range findings {
		all = append(all, f.Topic)
	}
	return strings.Join(all, " ")
}

func TestCluster(t *testing.T) {
	type database = model.Database
	for _, tt := range []struct {
		zones  []string
		change func(*database)
		want   string
	}{
		{[]string{"a", "b", "c"}, func(*database) {}, "backups"},
		{[]string{"a", "b", "c"}, func(d *database) { d.Failover.Mode = model.FailoverManual }, "failover backups"},
		{[]string{"a", "b", "c"}, func(d *database) { d.Durability, d.SyncReplicas = "", 0 }, "durability backups"},
		{[]string{"a", "b", "c"}, func(d *database) { *d = database{Engine: "redis", Failover: d.Failover} }, "backups"},
		{[]string{"a", "b"}, func(*database) {}, "durability votes backups"},
		{[]string{"a", "a", "b"}, func(*database) {}, "durability zones backups"},
		{[]string{"a", "a", "a"}, func(*database) {}, "zones backups"},
		{[]string{"", "", ""}, func(*database) {}, "zones backups"},
		{[]string{"a", "b", "c"}, func(d *database) {
			*d = database{Engine: "ndb", Roles: map[string]model.RoleSpec{"management": {Count: 1}, "data": {Count: 2, Replicas: 1}}}
		}, "failover durability backups"},
	} {
		r := cluster(tt.zones...)
		tt.change(&r.State.Accepted.Document.Database)
		found := Cluster(r)
		if topics(found) != tt.want || slices.ContainsFunc(found, func(f Finding) bool { return f.Remedy == "" }) {
			t.Errorf("zones %q, %+v: got %+v, want %s", tt.zones, r.State.Accepted.Document.Database, found, tt.want)
		}
	}
}

func TestReviewIncludesProblemsReportedByNodes(t *testing.T) {
	r := cluster("a", "b", "c")
	v := r.View.Nodes["n2"]
	v.Status.Problems = []string{"the disk is read-only"}
	v.Status.Services = slices.Grow(v.Status.Services, 1)[:1]
	v.Status.Services[0].Instance.Differs = []string{"pg_hba.conf refuses clients (a; b); add those lines"}
	v.Status.Services[0].Instance.Warnings = []string{"WAIT counts an outside replica; move it"}
	r.View.Nodes["n2"] = v
	found := Cluster(r)
	want := Finding{"failover", "if n2's role changes: pg_hba.conf refuses clients (a; b)", "add those lines"}
	if topics(found) != "health health failover backups" || found[2] != want {
		t.Errorf("got %+v, want the problem, the warning and %+v", found, want)
	}
}

func TestRisksOfASwitchover(t *testing.T) {
	slot := model.ServiceStatus{Instance: model.Instance{Unreplicated: []string{"unlogged table cache"}}}
	cutOff := model.ServiceStatus{Peers: &model.PeerCheck{Failed: map[string]string{"n2:5432": "i/o timeout"}}}
	for _, tt := range []struct {
		primary model.ServiceStatus
		update  model.PrimaryUpdate
		want    string
	}{
		{slot, "", "rollout.primaryUpdate=switchover"},
		{slot, model.PrimaryUpdateSwitchover, ""},
		{cutOff, "", "n1 cannot connect to the database on n2 (i/o timeout)"},
	} {
		r := cluster("a", "b", "c")
		r.Time, r.State.Primary.Node, r.State.Accepted.Document.Rollout.PrimaryUpdate = time.Unix(60, 0), "n1", tt.update
		for id, svc := range map[model.NodeID]model.ServiceStatus{"n1": tt.primary, "n2": {Service: model.Service{Address: "n2:5432"}}} {
			v := r.View.Nodes[id]
			v.Status.Services = []model.ServiceStatus{svc}
			r.View.Nodes[id] = v
		}
		found := slices.DeleteFunc(Cluster(r), func(f Finding) bool { return f.Topic == "backups" })
		if len(found) != min(1, len(tt.want)) || !strings.Contains(fmt.Sprint(found), tt.want) {
			t.Errorf("got %+v, want %q", found, tt.want)
		}
		r.State.Major = &model.MajorUpgrade{Reserve: "n2", Fenced: r.Time, Nodes: map[model.NodeID]model.MajorStage{"n2": ""}}
		if found := fmt.Sprint(Cluster(r)); strings.Contains(found, "firewall") {
			t.Errorf("n2 is stopped as the reserve: got %s", found)
		}
	}
}

func TestAbandonedSlotIsReported(t *testing.T) {
	r := cluster("a", "b", "c")
	v := r.View.Nodes["n2"]
	detail := &model.Detail{Slots: []model.Slot{{Name: "cdc", Keeps: 2 << 30}}}
	v.Status.Services = []model.ServiceStatus{{Instance: model.Instance{Detail: detail}}}
	r.View.Nodes["n2"] = v
	if found := Cluster(r); !strings.Contains(fmt.Sprint(found), "on n2: inactive replication slot cdc") {
		t.Errorf("got %+v", found)
	}
}

func TestManagedCertificates(t *testing.T) {
	r, issuer := cluster("a", "b", "c"), model.Fingerprint("ca")
	r.State.Accepted.Document.Database.TLS.Managed = true
	r.State.DatabaseCA = &model.DatabaseCA{Current: "ca", Nodes: map[model.NodeID]model.CertifiedNode{}}
	for id, m := range r.State.Members {
		m.Services = []model.Service{{Address: m.Name + ":5432"}}
		v := r.View.Nodes[id]
		v.Status.Services = []model.ServiceStatus{{Service: m.Services[0], Unit: model.UnitState{Active: true},
			Instance: model.Instance{Running: true, Initialised: true}}}
		r.View.Nodes[id] = v
		r.State.Members[id], r.State.DatabaseCA.Nodes[id] = m, model.CertifiedNode{Issuer: issuer, Address: m.Name + ":5432"}
	}
	for _, tt := range []struct {
		n1   model.CertifiedNode
		want string
	}{
		{model.CertifiedNode{Issuer: issuer, Address: "n1:5432"}, "no host has the database CA's key"},
		{model.CertifiedNode{Holds: issuer}, "n1: the database does not present Ferryman's certificate"},
	} {
		r.State.DatabaseCA.Nodes["n1"] = tt.n1
		if found := Cluster(r); strings.Count(topics(found), "tls") != 1 || !strings.Contains(fmt.Sprint(found), tt.want) {
			t.Errorf("got %+v, want one finding about TLS: %s", found, tt.want)
		}
	}
}

func TestUnprovenBackups(t *testing.T) {
	r := cluster("a", "b", "c")
	r.State.Accepted.Document.Backups = &model.BackupPolicy{}
	r.State.Backups = &model.BackupState{NeedsProof: true, Prepare: model.BackupAttempts{Step: 1},
		Catalog: model.Catalog{Backups: []model.Backup{{ID: "b1"}}}}
	if found := Cluster(r); len(found) != 1 || found[0].Remedy != "ferryman backups verify" ||
		!strings.Contains(fmt.Sprint(found), "unproven") {
		t.Errorf("got %+v, want unproven backups", found)
	}
}

func TestNames(t *testing.T) {
	found := Names(t.Context(), cluster("a", "b", "c", "d"), "n1", func(_ context.Context, name string) ([]netip.Addr, error) {
		switch name {
		case "n1", "n2":
			return []netip.Addr{netip.MustParseAddr("127.0.1.1")}, nil
		case "n3":
			return nil, errors.New("no such host")
		}
		return []netip.Addr{netip.MustParseAddr("192.0.2.4")}, nil
	})
	if len(found) != 2 || !strings.Contains(found[0].Risk, "n2 resolves to a loopback") || !strings.Contains(found[1].Risk, "n3 does not resolve") {
		t.Errorf("got %+v, want findings for n2 and n3", found)
	}
}

func TestSamenetNeedsOneSubnet(t *testing.T) {
	s := cluster("a", "b", "c").State
	s.Accepted.Document.Database.Access = []string{"hostssl shop shop samenet scram-sha-256", "hostssl all,replication ferryman samenet md5"}
	for want, outside := range [][]string{nil, {"n2:5432"}} {
		found, err := Subnets(s, func([]string) (clients.Subnets, error) { return clients.Subnets{Outside: outside}, nil })
		if err != nil || len(found) != want {
			t.Errorf("%q are outside: got %+v, %v", outside, found, err)
		}
	}
}

func TestFindingsAboutTLS(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	soon, later := now.AddDate(0, 0, 29), now.AddDate(0, 0, 31)
	for _, tt := range []struct {
		policy model.TLSPolicy
		status model.TLSStatus
		want   string
	}{
		{model.TLSPolicy{}, model.TLSStatus{Ends: later}, ""},
		{model.TLSPolicy{}, model.TLSStatus{Ends: soon}, "valid only until 2027-01-30"},
		{model.TLSPolicy{}, model.TLSStatus{Ends: now.AddDate(0, 0, -1)}, "expired on 2026-12-31"},
		{model.TLSPolicy{}, model.TLSStatus{}, "offers no TLS"},
		{model.TLSPolicy{}, model.TLSStatus{Ends: later, Unverified: true}, "does not verify"},
		{model.TLSPolicy{Port: 6380}, model.TLSStatus{Ends: later, Unverified: true}, "replication to n2 uses plaintext"},
		{model.TLSPolicy{}, model.TLSStatus{Ends: later, Plaintext: "host all", Remedy: "run sed"}, "TLS: host all once their clients use TLS, run sed"},
		{model.TLSPolicy{Port: 6380}, model.TLSStatus{Ends: later}, "also accept plaintext"},
		{model.TLSPolicy{Port: 6380, Only: true}, model.TLSStatus{Ends: later}, ""},
	} {
		r := cluster("a", "b", "c")
		v := r.View.Nodes["n2"]
		v.Status.Services = []model.ServiceStatus{{Instance: model.Instance{TLS: &tt.status}}}
		r.Time, r.View.Nodes["n2"], r.State.Accepted.Document.Database.TLS = now, v, tt.policy
		found := slices.DeleteFunc(Cluster(r), func(f Finding) bool { return f.Topic != "tls" })
		if len(found) != min(1, len(tt.want)) || !strings.Contains(fmt.Sprint(found), tt.want) {
			t.Errorf("%+v: got %+v", tt, found)
		}
	}
}

func TestPlaintextRedisGetsTheCommandForASecondPort(t *testing.T) {
	r := cluster("a", "b", "c")
	m, v := r.State.Members["n2"], r.View.Nodes["n2"]
	m.Services = []model.Service{{Engine: "redis", Address: "n2:6379"}}
	v.Status.Services = []model.ServiceStatus{{Instance: model.Instance{TLS: &model.TLSStatus{Unverified: true}}}}
	r.State.Members["n2"], r.View.Nodes["n2"], r.State.Accepted.Document.Database.Engine = m, v, "redis"
	const want = "`ferryman desired set database.tls.managed=true database.tls.port=6380`"
	if found := fmt.Sprint(Cluster(r)); !strings.Contains(found, want) {
		t.Errorf("got %s, want %s", found, want)
	}
}

func TestPlaintextBetweenDataNodes(t *testing.T) {
	r := cluster("a", "b", "c")
	v := r.View.Nodes["n2"]
	v.Status.Services = []model.ServiceStatus{{Instance: model.Instance{TLS: &model.TLSStatus{Unverified: true}}}}
	r.View.Nodes["n2"], r.State.Topology = v, &model.Topology{}
	r.State.Cluster, r.State.Topology.Roles = "orders", []model.RoleTraits{{Name: "sql", Clients: true}}
	for id, services := range map[model.NodeID][]model.Service{
		"n1": {{Tier: "management", Address: "n1:1186"}, {Tier: "sql", Address: "n1:3306"}},
		"n2": {{Tier: "data", Address: "10.0.0.2:11860"}},
		"n3": {{Tier: "data", Address: "[fd00::3]:11860"}},
	} {
		m := r.State.Members[id]
		m.Services = services
		r.State.Members[id] = m
	}
	for _, want := range []string{"data nodes on n2 do not require TLS",
		"nft 'add table inet ndb-orders; delete table inet ndb-orders; table inet ndb-orders { chain input { " +
			"type filter hook input priority 0; iif lo accept; ip saddr { 10.0.0.2, n1 } accept; " +
			"ip6 saddr { fd00::3 } accept; tcp dport { 1186, 11860 } drop; }; }'"} {
		if found := fmt.Sprint(Cluster(r)); !strings.Contains(found, want) {
			t.Errorf("got %s, want %s", found, want)
		}
	}
}

func TestAdviceOfTheEngineIsReported(t *testing.T) {
	r := cluster("a", "b", "c")
	v := r.View.Nodes["n2"]
	v.Status.Services = []model.ServiceStatus{{Instance: model.Instance{Advice: []string{"shared_buffers is small; raise it"}}}}
	r.View.Nodes["n2"] = v
	found := slices.DeleteFunc(Cluster(r), func(f Finding) bool { return f.Topic != "settings" })
	if !strings.Contains(fmt.Sprint(found), "on n2: shared_buffers is small") {
		t.Errorf("got %+v", found)
	}
}

func TestParametersThatWereSizedForOtherHosts(t *testing.T) {
	for _, tt := range []struct {
		template string
		memory   model.Bytes
		want     string
	}{{"large", 4 << 30, ""}, {"large", 16 << 30, "shared_buffers=4096MB"}, {"small", 2 << 30, "shared_buffers=512MB"}, {"", 16 << 30, ""}} {
		r := cluster("a", "b", "c")
		doc := &r.State.Accepted.Document
		doc.Provisioning.Template, doc.Database.Parameters = tt.template, map[string]string{"shared_buffers": "1GB"}
		for id, v := range r.View.Nodes {
			v.Status.Host = &model.HostStatus{Memory: tt.memory}
			r.View.Nodes[id] = v
		}
		got := ""
		for _, f := range Cluster(r) {
			if f.Topic == "settings" {
				got = f.Remedy
			}
		}
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") || strings.Contains(got, "max_wal_size") {
			t.Errorf("%+v: got the remedy %q", tt, got)
		}
	}
}

func TestReviewDNS(t *testing.T) {
	provisioned := func(r *model.Report) { r.View.Hosts = model.HostsView{Known: true, Names: []string{"n1"}} }
	named := func(r *model.Report) {
		r.View.DNS.Updated = time.Unix(1, 0)
		provisioned(r)
		r.State.Accepted.Document.DNS.Primary = "p.db.test"
	}
	certified := func(names string) func(*model.Report) {
		return func(r *model.Report) {
			named(r)
			n := r.View.Nodes["n2"]
			n.Status.Services = []model.ServiceStatus{{Instance: model.Instance{TLS: &model.TLSStatus{Names: names}}}}
			r.View.Nodes["n2"] = n
		}
	}
	for _, tt := range []struct {
		arrange func(*model.Report)
		want    string
	}{
		{provisioned, "no DNS name"},
		{func(r *model.Report) { provisioned(r); r.View.Hosts.Unmade = time.Unix(1, 0) }, ""},
		{named, ""},
		{certified("n2 *.db.test"), ""},
		{certified("n2 *.test"), "on n2 is not valid for p.db.test"},
		{func(r *model.Report) { named(r); r.View.DNS.Error = "refused" }, "refused"},
		{func(r *model.Report) {
			named(r)
			r.State.Members["n1"] = model.Member{Services: []model.Service{{Address: "n1:5432"}}}
			r.State.Members["n2"] = model.Member{Services: []model.Service{{Address: "n2:5433"}}}
		}, "ports 5432, 5433"},
	} {
		r := cluster("a", "b", "c")
		tt.arrange(&r)
		found := slices.DeleteFunc(Cluster(r), func(f Finding) bool { return f.Topic != "names" })
		if (len(found) == 0) != (tt.want == "") || !strings.Contains(fmt.Sprint(found), tt.want) {
			t.Errorf("got %+v, want %q", found, tt.want)
		}
	}
}

func TestReviewFailsOnAnUnsignedHTTPSource(t *testing.T) {
	for _, tt := range []struct {
		source config.Source
		fails  bool
	}{
		{config.Source{URL: "http://api:7480"}, true},
		{config.Source{URL: "HTTP://api:7480", TokenFile: "/token"}, true},
		{config.Source{URL: "http://api:7480", TrustedKeys: []string{"/keys"}}, false},
		{config.Source{URL: "https://api:7480"}, false},
		{config.Source{File: "/desired.yaml"}, false},
	} {
		r := cluster("a", "b", "c")
		v := r.View.Nodes["n2"]
		v.Status.ForgeableSource = tt.source.IsForgeable()
		r.View.Nodes["n2"] = v
		if found := Cluster(r); slices.ContainsFunc(found, func(f Finding) bool { return f.Topic == "source" }) != tt.fails {
			t.Errorf("%+v: got %+v", tt.source, found)
		}
	}
}
