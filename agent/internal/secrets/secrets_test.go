package secrets

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/dbhooks"
	"ferryman/internal/dbca"
	"ferryman/model"
)

// cluster has the database nodes n1 to n3 and the witness w, which share one real state.
type cluster struct {
	state     model.State
	nodes     map[string]*Keeper
	passwords map[string]string
	issuers   map[string]string
}

// link is a connection on which mutual TLS has verified the caller's name.
type link struct {
	from string
	to   *Keeper
}

func (l link) ExchangeSecrets(ctx context.Context, req rpc.SecretsRequest) (rpc.SecretsReply, error) {
	return l.to.ExchangeSecrets(rpc.WithCaller(ctx, identity.Peer{Name: l.from}), req)
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{nodes: map[string]*Keeper{}, passwords: map[string]string{}, issuers: map[string]string{}, state: model.State{
		Format: state.Format, Cluster: "orders", Members: map[model.NodeID]model.Member{},
		Accepted: &model.Accepted{Document: model.Document{Database: model.Database{TLS: model.TLSPolicy{Managed: true}}}},
	}}
	for _, name := range []string{"n1", "n2", "n3", "w"} {
		m := model.Member{ID: model.NodeID(name), Name: name, Witness: name == "w"}
		service := model.Service{Slot: "db", Address: name + ":5432"}
		if !m.Witness {
			m.Services = []model.Service{service}
		}
		c.state.Members[m.ID], c.passwords[name] = m, "secret"
		c.nodes[name] = &Keeper{Self: m.ID, Request: c.request, IsCurrent: func(model.State) bool { return true },
			Service: func() model.ServiceStatus {
				return model.ServiceStatus{Service: service, Instance: model.Instance{TLS: &model.TLSStatus{Issuer: c.issuers[name]}}}
			},
			Exchange: &Exchange{Name: name, DatabaseDir: t.TempDir(), BackupsDir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
				State:    func() model.State { return c.state },
				Password: func() (string, error) { return c.passwords[name], nil },
				Needs:    func(model.Member) bool { return true },
				Dial:     func(to, _ string) (rpc.SecretsExchanger, error) { return link{name, c.nodes[to]}, nil },
			}}
	}
	return c
}

func (c *cluster) request(_ context.Context, r model.Request) error {
	next, _, err := state.Apply(c.state, state.Command{At: time.Now(), Request: &r})
	if err == nil {
		c.state = next
	}
	return err
}

// rounds lets the nodes work, and returns the last error.
func (c *cluster) rounds(t *testing.T, names ...string) (err error) {
	for _, name := range slices.Repeat(names, 3) {
		err = c.nodes[name].round(t.Context())
	}
	return err
}

// holders names the nodes that have the key of a CA.
func (c *cluster) holders(certificate string) (names string) {
	for _, name := range []string{"n1", "n2", "n3", "w"} {
		if _, err := dbca.Authority(certificate).ReadKey(c.nodes[name].DatabaseDir); err == nil {
			names += " " + name
		}
	}
	return strings.TrimSpace(names)
}

func TestKeyGoesOnlyToDatabaseHostsWithThePassword(t *testing.T) {
	c := newCluster(t)
	c.passwords["n3"] = "a guess"
	if err := c.rounds(t, "n1", "n2", "w", "n3"); err == nil || !strings.Contains(err.Error(), "different passwords") {
		t.Errorf("got %v on n3", err)
	}
	current := c.state.DatabaseCA.Current
	if err := c.nodes["w"].fetchKey(t.Context(), dbca.Authority(current)); err == nil || c.holders(current) != "n1 n2" {
		t.Errorf("the key is on %s; the witness got %v", c.holders(current), err)
	}
}

// answering is a member that accepts any request, and replies with the given proof.
type answering struct {
	proof    func(rpc.SecretsRequest) []byte
	received *[]rpc.BackupSecret
}

func (a answering) ExchangeSecrets(_ context.Context, req rpc.SecretsRequest) (rpc.SecretsReply, error) {
	*a.received = append(*a.received, req.Backups...)
	return rpc.SecretsReply{Proof: a.proof(req)}, nil
}

// Each side must check the other's proof by itself, because the other side may check nothing.
func TestEachSideChecksThePasswordProof(t *testing.T) {
	c := newCluster(t)
	if err := c.rounds(t, "n1"); err != nil {
		t.Fatal(err)
	}
	n1, secrets := c.nodes["n1"], []rpc.BackupSecret{{Name: dbhooks.EncryptionKeyFile, Content: []byte("a")}}
	c.passwords["n2"] = "a guess"
	for name, proof := range map[string]func(side string, req rpc.SecretsRequest) []byte{
		"none":     func(string, rpc.SecretsRequest) []byte { return nil },
		"n1's own": func(_ string, req rpc.SecretsRequest) []byte { return req.Proof },
		"another password": func(side string, _ rpc.SecretsRequest) []byte {
			p, _ := c.nodes["n2"].proof(side, "n2", "n1")
			return p
		},
	} {
		req := rpc.SecretsRequest{Authority: c.state.DatabaseCA.Current, Backups: secrets}
		req.Proof, _ = n1.proof("request", "n1", "n2")
		req.Proof = proof("request", req)
		if reply, err := (link{"n2", n1}).ExchangeSecrets(t.Context(), req); !errors.Is(err, model.ErrRefused) || reply.Key != nil {
			t.Errorf("a request with the proof %s: got %v and a key of %d bytes", name, err, len(reply.Key))
		}
		var received []rpc.BackupSecret
		n1.Dial = func(string, string) (rpc.SecretsExchanger, error) {
			return answering{func(req rpc.SecretsRequest) []byte { return proof("reply", req) }, &received}, nil
		}
		if err := n1.ShareSecrets(t.Context(), rpc.Secrets{Backups: secrets}); !errors.Is(err, model.ErrRefused) || received != nil {
			t.Errorf("a reply with the proof %s: got %v, and %d secrets were sent", name, err, len(received))
		}
	}
	if stored, _ := os.ReadDir(n1.BackupsDir); len(stored) > 0 {
		t.Errorf("n1 has stored %v", stored)
	}
}

func TestRotation(t *testing.T) {
	c, all := newCluster(t), []string{"n1", "n2", "n3"}
	ask := func(kind model.RequestKind) error { return c.request(t.Context(), model.Request{Kind: kind}) }
	present := func(certificate string, names ...string) error {
		for _, name := range names {
			c.issuers[name] = model.Fingerprint(certificate)
		}
		return c.rounds(t, all...)
	}
	expect := func(err error, verifiable, trusted int) {
		t.Helper()
		if ca := c.state.DatabaseCA; err != nil || len(ca.Verifiable()) != verifiable || len(ca.Trusted()) != trusted {
			t.Fatalf("got %v, verifiable servers %v and %d CAs", err, ca.Verifiable(), len(ca.Trusted()))
		}
	}
	expect(c.rounds(t, all...), 0, 1)
	old := c.state.DatabaseCA.Current
	expect(present(old, all...), 3, 1)
	expect(errors.Join(ask(model.RequestRotateCA), c.rounds(t, "n1", "n2")), 3, 2)
	if err := ask(model.RequestConfirmCA); err == nil || !strings.Contains(err.Error(), "n3") || c.state.DatabaseCA.Current != old {
		t.Fatalf("got %v, although n3 does not know the new CA", err)
	}
	expect(errors.Join(c.rounds(t, "n3"), ask(model.RequestConfirmCA)), 3, 2)
	expect(present(c.state.DatabaseCA.Current, "n1"), 3, 2)
	expect(present(c.state.DatabaseCA.Current, "n2", "n3"), 3, 1)
	if got := c.holders(old); got != "" {
		t.Errorf("the old key is still on %s", got)
	}
	expect(present("an operator's own CA", "n2"), 2, 1)
}

func TestCAIsCreatedBeforeItIsUsed(t *testing.T) {
	c := newCluster(t)
	c.state.Accepted.Document.Database.TLS.Managed = false
	err := errors.Join(c.request(t.Context(), model.Request{Kind: model.RequestRotateCA}), c.rounds(t, "n1", "n2", "n3"))
	if ca := c.state.DatabaseCA; err != nil || ca.Rotating || c.holders(ca.Current) != "n1 n2 n3" {
		t.Errorf("got %v and %+v", err, ca)
	}
}

func TestRotationBeginsAgainIfItsKeyIsLost(t *testing.T) {
	c := newCluster(t)
	rotate := func() error { return c.request(t.Context(), model.Request{Kind: model.RequestRotateCA}) }
	err := errors.Join(c.rounds(t, "n1", "n2", "n3"), rotate(), c.rounds(t, "n1"))
	delete(c.state.Members, "n1")
	err = errors.Join(err, rotate(), c.rounds(t, "n2", "n3"), c.request(t.Context(), model.Request{Kind: model.RequestConfirmCA}))
	if err != nil {
		t.Error(err)
	}
}

func TestShareSecrets(t *testing.T) {
	c := newCluster(t)
	path := func(name string) string { return filepath.Join(c.nodes[name].BackupsDir, dbhooks.EncryptionKeyFile) }
	share := func(name, key, wantErr, wantKeys string) {
		t.Helper()
		err := c.nodes["n1"].ShareSecrets(t.Context(), rpc.Secrets{Backups: []rpc.BackupSecret{{Name: name, Content: []byte(key)}}})
		var keys string
		for _, node := range []string{"n1", "n2", "n3", "w"} {
			content, _ := os.ReadFile(path(node))
			keys += string(content) + ","
		}
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) || keys != wantKeys {
			t.Errorf("got %v and keys %s; want %q and %s", err, keys, wantErr, wantKeys)
		}
	}
	c.passwords["n3"] = "a guess"
	share(dbhooks.EncryptionKeyFile, "a", "different passwords", ",,,,")
	c.passwords["n3"] = "secret"
	share("../agent.yaml", "a", "not a secret", ",,,,")
	share(dbhooks.EncryptionKeyFile, "a", "", "a,a,a,,")
	share(dbhooks.EncryptionKeyFile, "a", "", "a,a,a,,")
	share(dbhooks.EncryptionKeyFile, "b", "", "b,b,b,,")
	if kept, _ := filepath.Glob(path("n2") + ".before-*"); len(kept) != 1 {
		t.Errorf("the replaced key is in %v", kept)
	}
	c.state.Backups, c.state.Accepted.Document.Backups = &model.BackupState{}, &model.BackupPolicy{}
	share(dbhooks.EncryptionKeyFile, "c", "in use", "b,b,b,,")
}

func TestOnlyDataHostsGetTheSecretsOfADatabaseWithRoles(t *testing.T) {
	c := newCluster(t)
	c.state.Topology = &model.Topology{}
	for _, n := range c.nodes {
		n.Needs = func(m model.Member) bool { return m.Name == "n2" || m.Name == "w" }
		n.Password = func() (string, error) { return "", errors.New("there is no password_file") }
	}
	share := func(from, key string) error {
		return c.nodes[from].ShareSecrets(t.Context(), rpc.Secrets{
			Backups: []rpc.BackupSecret{{Name: dbhooks.EncryptionKeyFile, Content: []byte(key)}}})
	}
	if err := share("n1", "a"); err != nil {
		t.Fatal(err)
	}
	if err := share("w", "b"); !errors.Is(err, model.ErrRefused) {
		t.Errorf("the witness got %v", err)
	}
	c.state.Backups, c.state.Accepted.Document.Backups = &model.BackupState{}, &model.BackupPolicy{}
	if err := share("n3", "c"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("replacing the key: got %v", err)
	}
	for name, want := range map[string]string{"n1": "", "n2": "a", "n3": "", "w": ""} {
		if got, _ := os.ReadFile(filepath.Join(c.nodes[name].BackupsDir, dbhooks.EncryptionKeyFile)); string(got) != want {
			t.Errorf("%s has the key %q, want %q", name, got, want)
		}
	}
}

func TestRotationWaitsForTheRestartOfEachService(t *testing.T) {
	c, all := newCluster(t), []string{"n1", "n2", "n3"}
	c.state.Accepted.Document.Database.TLS, c.state.Topology = model.TLSPolicy{}, &model.Topology{TLS: true}
	loaded, other := map[string]*model.TLSStatus{}, t.TempDir()
	c.nodes["n1"].OtherDirs = []string{other}
	for _, name := range all {
		c.nodes[name].Password = func() (string, error) { return "", errors.New("a data host has no password") }
		c.nodes[name].Services = func() []model.ServiceStatus {
			return []model.ServiceStatus{{Slot: "db", Instance: model.Instance{TLS: loaded[name]}}}
		}
	}
	restart := func(names ...string) {
		t.Helper()
		for _, name := range names {
			ca := c.state.DatabaseCA
			c.issuers[name] = model.Fingerprint(ca.Current)
			loaded[name] = &model.TLSStatus{Issuer: c.issuers[name], Trusts: c.issuers[name] + " " + model.Fingerprint(ca.Next)}
		}
		if err := c.rounds(t, all...); err != nil {
			t.Fatal(err)
		}
	}
	ask := func(kind model.RequestKind) error { return c.request(t.Context(), model.Request{Kind: kind}) }
	restart()
	if _, err := dbca.Authority(c.state.DatabaseCA.Current).ReadKey(other); err != nil {
		t.Fatal(err)
	}
	restart(all...)
	if err := errors.Join(ask(model.RequestRotateCA), c.rounds(t, all...)); err != nil {
		t.Fatal(err)
	}
	restart("n1", "n2")
	if err := ask(model.RequestConfirmCA); err == nil || !strings.Contains(err.Error(), "n3") {
		t.Fatalf("got %v, although n3 would reject the new CA", err)
	}
	restart("n3")
	if err := ask(model.RequestConfirmCA); err != nil {
		t.Fatal(err)
	}
	if restart("n1", "n2"); c.state.DatabaseCA.Previous == "" {
		t.Fatal("the CA of n3's certificate is no longer trusted")
	}
	if restart("n3"); c.state.DatabaseCA.Previous != "" {
		t.Fatal("the previous CA is still trusted")
	}
	if _, err := (link{"n2", c.nodes["n1"]}).ExchangeSecrets(t.Context(), rpc.SecretsRequest{
		Authority: c.state.DatabaseCA.Current, Backups: []rpc.BackupSecret{{}},
	}); err == nil || !strings.Contains(err.Error(), "password") {
		t.Errorf("the backups' secrets were offered without a password: %v", err)
	}
}
