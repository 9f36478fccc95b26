package ndb

import (
	"crypto/x509"
	"os"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/dbca"
	"ferryman/model"
)

func TestCheckTLS(t *testing.T) {
	data, management := params{"data/requiretls": "true"}, params{"management/RequireTls": "Y"}
	for name, tt := range map[string]struct {
		id           int
		stored, next params
		file, ca     string
		started      time.Duration
		want         string
	}{
		"no TLS":                                       {id: 1, next: params{"data/RequireTls": "false"}},
		"no certificate":                               {id: 1, next: data, want: "the data node has no certificate"},
		"certificate of another role":                  {id: 57, next: data, file: "ndb-data-node-cert", want: "the sql node has no"},
		"certificate of the node's role":               {id: 57, next: data, file: "ndb-api-cert", started: time.Hour},
		"a name that NDB does not look for":            {id: 49, next: data, file: "ndb-node-cert", want: "the management node has no"},
		"certificate is not loaded yet":                {id: 57, next: data, file: "ndb-api-cert", started: -time.Hour, want: "restartGeneration"},
		"TLS is already required":                      {id: 1, stored: data, next: data},
		"another search path":                          {id: 57, next: params{"data/RequireTls": "1", "sql/ndb_tls_search_path": "/x"}},
		"agent has no CA file":                         {id: 1, next: management, file: "ndb-node-cert", want: option.KeyTLSCA},
		"agent has a CA file, node has no certificate": {id: 49, next: management, ca: "ca", want: "the management node has no"},
		"only one role is affected":                    {id: 57, next: params{"data/RequireCertificate": "true"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFakeCluster(t, product.NDB, tt.id)
			t.Setenv("HOME", c.Cfg.Dir)
			if tt.file != "" {
				c.create("ndb-tls/"+tt.file, "")
				c.create("ndb-tls/ndb-api-private-key", "")
			}
			v, err := c.Snapshot()
			must(t, err)
			c.Cfg.Extra[option.KeyTLSCA], v.Stored.Parameters, v.Launch.At = tt.ca, tt.stored, time.Now().Add(tt.started)
			expectError(t, c.Certs.CheckTLS(v, tt.next), tt.want)
		})
	}
}

func TestRenewedCertificateCountsOnlyAfterARestart(t *testing.T) {
	c := newFakeCluster(t, product.NDB, 1)
	t.Setenv("HOME", c.Cfg.Dir)
	v, err := c.Snapshot()
	must(t, err)
	if got := c.Certs.Status(v); got == nil || !got.Unverified || !got.Ends.IsZero() {
		t.Errorf("without certificates: got %+v", got)
	}
	old := time.Now().Add(-time.Minute).Truncate(time.Second)
	renewed, required := old.AddDate(1, 0, 0), params{"data/RequireTls": "true"}
	expect := func(want time.Time, blocker string) {
		t.Helper()
		if got := c.Certs.Status(v); got == nil || !got.Ends.Equal(want) {
			t.Errorf("got %+v, want %v", got, want)
		}
		expectError(t, c.Certs.Check(required), blocker)
		must(t, c.Certs.Check(nil))
	}
	writeCertificates(t, c.Path("ndb-tls"), old)
	v.Launch = c.NewLaunch(t.Context(), v)
	expect(old, "expired on")

	must(t, os.Rename(c.Path("ndb-tls"), c.Path("retired")))
	writeCertificates(t, c.Path("ndb-tls"), renewed)
	expect(old, "")
	v.Launch = c.NewLaunch(t.Context(), v)
	expect(renewed, "")

	c.Cfg.Extra[option.KeyTLSCert] = c.Path("retired/ndb-api-cert")
	expect(old, "")
}

func TestNodeWithoutItsKeyCouldNotStartAgain(t *testing.T) {
	c := newFakeCluster(t, product.NDB, 1)
	t.Setenv("HOME", c.Cfg.Dir)
	writeCertificates(t, c.Path("ndb-tls"), time.Now().AddDate(1, 0, 0))
	for _, tt := range []struct{ from, to, want string }{
		{"ndb-data-node-private-key", "elsewhere", "no such file"},
		{"ndb-api-private-key", "ndb-data-node-private-key", "does not belong to"},
		{"elsewhere", "ndb-data-node-private-key", ""},
	} {
		must(t, os.Rename(c.Path("ndb-tls/"+tt.from), c.Path("ndb-tls/"+tt.to)))
		expectError(t, c.Certs.Check(params{"data/RequireTls": "true"}), tt.want)
		must(t, c.Certs.Check(nil))
	}
}

func TestWhichNewClustersGetCertificates(t *testing.T) {
	for name, tt := range map[string]struct {
		version string
		data    model.RoleSpec
		want    bool
	}{
		"a release with TLS":        {version: "8.4.0", want: true},
		"a release without":         {version: "8.0.40"},
		"the hosts' own programs":   {},
		"one role on an older one":  {version: "8.4.0", data: model.RoleSpec{Version: "8.0.40"}},
		"the operator's own choice": {version: "9.7.2", data: model.RoleSpec{Parameters: &map[string]string{"requiretls": "false"}}},
	} {
		db := model.Database{Version: tt.version, Roles: map[string]model.RoleSpec{RoleManagement: {}, RoleData: tt.data}}
		if got := Descriptor().SecuresNodes(db, model.FormatSafeDefaults); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
	for version, want := range map[string]bool{"22.10.19": false, "24.10.0": true, "26.02.19": true} {
		db := model.Database{Version: version, Roles: map[string]model.RoleSpec{RoleManagement: {}, RoleData: {}}}
		secures := RonDBDescriptor().SecuresNodes
		if secures(db, model.FormatRonDB) != want || secures(db, model.FormatRonDB-1) {
			t.Errorf("RonDB %s: want %t, and false in the formats of earlier releases", version, want)
		}
	}
}

func TestNodeIsRestartedAYearBeforeItsCertificateExpires(t *testing.T) {
	c := newFakeCluster(t, product.NDB, 1)
	ca, err := dbca.Create(c.Cfg.Dir, "test", time.Now().AddDate(-5, 0, 0), x509.ExtKeyUsageClientAuth)
	must(t, err)
	info, err := dbhooks.ReadClusterInfo(c.Cfg.Dir)
	must(t, err)
	info.Topology.TLS, info.TLS = true, &dbhooks.ManagedTLS{Signer: string(ca), Trusted: []string{string(ca)}}
	must(t, dbhooks.WriteClusterInfo(c.Cfg.Dir, info))
	must(t, c.RenewCertificate())
	for monthsAgo, due := range map[int]bool{1: false, 47: false, 49: true} {
		order := dbca.NodeOrder{Signer: ca, Subject: "NDB Node", Life: dbca.NodeLife}
		old, err := order.Renew(nil, c.Cfg.Dir, time.Now().AddDate(0, -monthsAgo, 0))
		must(t, err)
		must(t, c.WriteFile(workdir.CertificateFile, old))
		v, err := c.Snapshot()
		must(t, err)
		v.Launch = c.NewLaunch(t.Context(), v)
		must(t, c.RenewCertificate())
		if why := c.Certs.WhyRestart(v); (why != "") != due {
			t.Errorf("after %d months: got %q", monthsAgo, why)
		}
		if v.Launch = c.NewLaunch(t.Context(), v); time.Until(v.Launch.CertificateExpiry) < dbca.NodeLife*4/5 {
			t.Errorf("after %d months, a restart loads a certificate that expires on %v", monthsAgo, v.Launch.CertificateExpiry)
		}
	}
}
