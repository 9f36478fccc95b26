package ndb

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"database/sql"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgmnode"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/internal/dbca"
	"ferryman/model"
)

// writeCertificates fills dir as ndb_sign_keys would, which the test's releases lack. NDB derives a
// node's type from the common name.
func writeCertificates(t *testing.T, dir string, end time.Time) {
	must(t, os.MkdirAll(dir, 0o700))
	var (
		ca    *x509.Certificate
		caKey *ecdsa.PrivateKey
		chain []byte
	)
	for _, c := range []struct{ file, name string }{
		{"NDB-Cluster", "MySQL NDB Cluster Certificate"},
		{"ndb-mgm-server", "NDB Management Node Jan 2026"},
		{"ndb-data-node", "NDB Data Node Jan 2026"},
		{"ndb-api", "NDB Node Jan 2026"},
	} {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must(t, err)
		template := &x509.Certificate{
			Subject:   pkix.Name{CommonName: c.name},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: end,
		}
		if ca == nil {
			template.IsCA, template.BasicConstraintsValid = true, true
			ca, caKey = template, key
		}
		der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
		must(t, err)
		cert := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), chain...)
		if chain == nil {
			chain = cert
		}
		der, err = x509.MarshalPKCS8PrivateKey(key)
		must(t, err)
		must(t, os.WriteFile(filepath.Join(dir, c.file+"-cert"), cert, 0o600))
		must(t, os.WriteFile(filepath.Join(dir, c.file+"-private-key"),
			pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600))
	}
}

func TestRealTLS(t *testing.T) {
	c := newEmptyCluster(t)
	t.Setenv("HOME", c.dir)
	dir := filepath.Join(c.dir, "ndb-tls")
	end := time.Now().AddDate(1, 0, 0).Truncate(time.Second)
	writeCertificates(t, dir, end)
	c.parameters["management/RequireTls"], c.parameters["data/RequireTls"] = "true", "true"
	c.place(model.StageActive, 49, 1, 2, sqlID)
	for _, n := range c.nodes {
		n.cfg.Extra[option.KeyTLSCA] = filepath.Join(dir, "NDB-Cluster-cert")
		n.cfg.Extra[option.KeyTLSCert] = filepath.Join(dir, "ndb-api-cert")
		n.cfg.Extra[option.KeyTLSKey] = filepath.Join(dir, "ndb-api-private-key")
	}
	for _, role := range []string{RoleManagement, RoleData, RoleSQL} {
		c.startAll(role)
	}
	c.change(func() { c.topology.Created = true })
	c.write(10)

	c.step("the data nodes' connections are encrypted")
	for _, r := range c.table(1, "transporters") {
		if r.Number("connection_status") == 0 && r.Number("encrypted") != 1 {
			t.Errorf("not encrypted: %v", r)
		}
	}

	c.step("a parameter is distributed, and a data node restarts with it")
	c.parameters["data/DataMemory"] = "48M"
	c.succeed(49, model.OpConfigure, model.Args{})
	c.restart(1)
	c.succeed(1, model.OpVerify, model.Args{})
	c.write(10)

	c.step("each node reports its expiry, and is not stopped if its file has expired")
	expired := t.TempDir()
	writeCertificates(t, filepath.Join(expired, "ndb-tls"), time.Now().Add(-time.Minute))
	for _, id := range []int{49, 1, sqlID} {
		if got := c.status(id).TLS; got == nil || !got.Ends.Equal(end) || got.Unverified {
			t.Errorf("node %d: got %+v, want %v", id, got, end)
		}
		t.Setenv("HOME", expired)
		if id == 1 {
			c.expectStopBlocked(id, "Not Authorized") // NDB's own tools are refused first
		}
		if got := c.status(id).Blockers; !strings.Contains(strings.Join(got, " "), "expired on") {
			t.Errorf("node %d: got the blockers %q", id, got)
		}
		t.Setenv("HOME", c.dir)
	}

	c.step("an agent without a certificate finds its nodes running but unobservable")
	for _, id := range []int{49, 2} {
		c.nodes[id].cfg.Extra[option.KeyTLSCA] = ""
		c.reopen(id)
		if in := c.status(id); !in.Running || in.Healthy || in.Unobservable == "" {
			t.Errorf("node %d: %+v", id, in)
		}
	}
	c.expectStopBlocked(2, "requires TLS")
}

func TestRealRollbackOfManagementParameter(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	for _, ids := range [][]int{{49}, {49, 50}} {
		c := newEmptyCluster(t)
		c.place(model.StageActive, append(ids, 1, 2, sqlID)...)
		c.startAll(RoleManagement)
		c.change(func() { c.topology.Created = true })

		c.step("a parameter that prevents the node from starting is distributed")
		c.parameters["management/RequireCertificate"] = "true"
		c.succeed(49, model.OpConfigure, model.Args{})
		c.kill(49)
		c.launch(49)
		<-c.nodes[49].exited

		c.step("the parameter is rolled back")
		delete(c.parameters, "management/RequireCertificate")
		if len(ids) > 1 {
			c.launch(49)
			<-c.nodes[49].exited
			if in := c.status(49); len(in.Warnings) != 1 || !strings.Contains(in.Warnings[0], mgmnode.CacheDir) {
				t.Fatalf("got warnings %q, want one that names the repair", in.Warnings)
			}
			c.kill(50)
			for _, id := range ids {
				must(t, c.nodes[id].Engine.(*managementNode).cache.ClearCache())
			}
		}
		c.start(ids...)
	}
}

// newCA creates a database CA, and gives its key to all nodes, as the agents would.
func (c *realCluster) newCA() string {
	ca, err := dbca.Create(c.dir, "test", time.Now(), x509.ExtKeyUsageClientAuth)
	must(c.t, err)
	c.shareKey(string(ca))
	return string(ca)
}

// shareKey gives every host the key of a CA.
func (c *realCluster) shareKey(ca string) {
	key, err := dbca.Authority(ca).ReadKey(c.dir)
	must(c.t, err)
	for _, n := range c.nodes {
		must(c.t, dbca.Authority(ca).SaveKey(n.cfg.Dir, key))
	}
}

func TestRealManagedTLS(t *testing.T) {
	c := newEmptyCluster(t)
	if c.product.RonDB {
		return // it moves nodes differently; see TestGivenRonDB
	}
	c.topology.TLS, c.topology.SecuresClients = true, true
	ids := []int{49, 1, 2, sqlID}
	c.place(model.StageActive, ids...)
	if _, err := c.do(49, model.OpConfigure, model.Args{Home: c.releases[0]}); !isBlocked(err) {
		t.Fatalf("without a CA: %v", err)
	}
	old, next := c.newCA(), c.newCA()
	c.change(func() { c.tls = &dbhooks.ManagedTLS{Signer: old, Trusted: []string{old, next}} })
	for _, role := range []string{RoleManagement, RoleData, RoleSQL} {
		c.startAll(role)
	}
	c.change(func() { c.topology.Created = true })
	c.write(10)
	c.expectNeeds("", ids...)

	c.step("only a client with a certificate is admitted")
	_, err := (&mgm.Client{Addrs: []string{c.nodes[49].cfg.Address}}).Status(t.Context())
	if !errors.Is(err, mgm.ErrTLSRequired) {
		t.Errorf("got %v", err)
	}
	checkEncrypted := func() {
		for _, r := range c.table(1, "transporters") {
			if r.Number("connection_status") == 0 && r.Number("encrypted") != 1 {
				t.Errorf("not encrypted: %v", r)
			}
		}
	}
	checkEncrypted()

	c.step("an SQL node refuses plaintext, and its clients can verify it")
	c.expectClientTLS(old)

	for _, lost := range []int{2, 1} {
		c.step(fmt.Sprintf("data node %d moves to a new address, and its peer can still restart", lost))
		c.kill(lost)
		c.place(model.StageActive, lost)
		c.shareKey(old)
		c.shareKey(next)
		c.succeed(49, model.OpConfigure, model.Args{})
		c.restart(sqlID)
		c.start(lost)
		c.restart(3 - lost)
		c.write(5)
		checkEncrypted()
	}

	c.step("the nodes change to another CA one at a time")
	c.change(func() { c.tls.Signer = next })
	for _, id := range ids {
		must(t, c.nodes[id].Engine.(dbhooks.Tender).Tend(t.Context()))
		c.expectNeeds(model.NeedsRestart, id)
	}
	c.expectClientTLS(next) // without a restart
	for _, id := range ids {
		c.restart(id)
		c.write(5)
		if got := c.status(id).TLS; got.Issuer != model.Fingerprint(next) || got.Unverified {
			t.Errorf("node %d: %+v", id, got)
		}
	}
	c.expectNeeds("", ids...)
}

// expectClientTLS checks that the SQL node has a certificate from ca, and refuses plaintext.
func (c *realCluster) expectClientTLS(ca string) {
	c.t.Helper()
	db, err := c.nodes[sqlID].Engine.(*sqlNode).DB()
	must(c.t, err)
	_, err = db.ExecContext(c.t.Context(), "CREATE USER IF NOT EXISTS remote IDENTIFIED BY 'password'")
	must(c.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(ca))
	login := func(verify *tls.Config) error {
		config := mysql.NewConfig()
		config.Net, config.Addr, config.User, config.Passwd = "tcp", c.nodes[sqlID].cfg.Address, "remote", "password"
		config.TLS = verify
		connector, err := mysql.NewConnector(config)
		must(c.t, err)
		client := sql.OpenDB(connector)
		defer client.Close()
		return client.PingContext(c.t.Context())
	}
	must(c.t, login(&tls.Config{RootCAs: roots}))
	const insecureTransport = 3159
	if e, ok := errors.AsType[*mysql.MySQLError](login(nil)); !ok || e.Number != insecureTransport {
		c.t.Errorf("in plaintext: got %v, want error %d", e, insecureTransport)
	}
}
