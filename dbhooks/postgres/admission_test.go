package postgres_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres"
	"ferryman/model"
)

func (n *instance) setMembers(members ...string) {
	raw, err := json.Marshal(dbhooks.ClusterInfo{Members: members})
	if err == nil {
		err = dbhooks.WriteFile(filepath.Join(n.cfg.Dir, dbhooks.ClusterInfoFile), raw, 0o600)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// expiredCertificate returns the path of a file with a self-signed certificate and its key.
func expiredCertificate(t *testing.T) string {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{NotBefore: time.Unix(0, 0), NotAfter: time.Unix(1, 0)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "server.pem")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestOnlyMembersAreAdmitted(t *testing.T) {
	t.Parallel()
	n := newInstance(t, server(t), nil)
	n.start()
	n.must(model.OpInitialise, model.Args{})
	n.must(model.OpPromote, model.Args{Epoch: 1})
	admin := n.openSession("postgres")
	warnsAsExpected := noWarnings
	rulesBecome := func(want string) {
		t.Helper()
		n.untilWithUpkeep(want, func(in model.Instance) bool {
			return warnsAsExpected(in) && want == admin(`select concat_ws(' ', min(type),
				string_agg(address, ','), min(auth_method)) from pg_hba_file_rules where user_name <> '{all}'`)
		})
	}
	plain, secured := access("host all all all reject"), access("host all all all reject")
	n.setMembers("127.0.0.2:5432")
	n.must(model.OpConfigure, plain)
	rulesBecome("host 127.0.0.2,samehost scram-sha-256")
	n.setMembers("127.0.0.3:5432", "[::1]:5432")
	rulesBecome("host 127.0.0.3,::1,samehost scram-sha-256")

	cert := expiredCertificate(t)
	secured.Parameters["ssl"] = "on"
	secured.Parameters["ssl_cert_file"], secured.Parameters["ssl_key_file"] = cert, cert
	n.must(model.OpConfigure, secured)
	rulesBecome("hostssl 127.0.0.3,::1,samehost scram-sha-256")
	if n.admits("postgres") {
		t.Error("the agent's role can log in without TLS")
	}
	verifying := *n
	verifying.cfg.Extra = map[string]string{postgres.TLSCA: cert}
	verifying.replaceEngine()
	verifying.until("the certificate has expired", unobservable("expired"))

	n.must(model.OpConfigure, plain)
	n.must(model.OpVerify, plain)
	admin("set password_encryption = md5; alter role postgres password " + passwordLiteral)
	n.replaceEngine()
	rulesBecome("host 127.0.0.3,::1,samehost md5")

	path := admin("show hba_file")
	current, err := os.ReadFile(path)
	released := strings.Replace(string(current), "samehost md5", "all md5", 1)
	succeed(t, err, os.WriteFile(path, []byte(released), 0o600))
	n.setMembers("127.0.0.4:5432")
	warnsAsExpected = warnsOf("delete the line `host all,replication \"postgres\" all md5` from " + path)
	rulesBecome("host all,127.0.0.4,samehost md5")
	succeed(t, os.WriteFile(path, current, 0o600))
	admin("select pg_reload_conf()")
	warnsAsExpected = noWarnings
	rulesBecome("host 127.0.0.4,samehost md5")
}
