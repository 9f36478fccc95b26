package secrets

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/dbhooks"
	"ferryman/model"
)

// rotating is a cluster whose primary is n1.
type rotating struct {
	*cluster
	rotators map[string]*Rotator
	down     string
	role     string // the password that the database accepts
}

func newRotating(t *testing.T) *rotating {
	c := &rotating{cluster: newCluster(t), rotators: map[string]*Rotator{}, role: "secret"}
	c.state.Primary = model.Primary{Node: "n1", Epoch: 1}
	for name, k := range c.nodes {
		k.Service = func() model.ServiceStatus { return model.ServiceStatus{Instance: model.Instance{Writable: true}} }
		k.Dial = func(to, _ string) (rpc.SecretsExchanger, error) {
			if to == c.down {
				return nil, model.ErrUnavailable
			}
			return link{name, c.nodes[to]}, nil
		}
		c.rotators[name] = &Rotator{Keeper: k,
			SetPassword: func(password string) error { c.passwords[name] = password; return nil },
			Activate:    func(context.Context) error { c.role = c.passwords[name]; return nil },
			TestS3Key: func(_ context.Context, dir string) error {
				if key, _ := os.ReadFile(filepath.Join(dir, dbhooks.SecretKeyFile)); string(key) != "good" {
					return errors.New("access denied")
				}
				return nil
			}}
	}
	return c
}

func (c *rotating) follow(t *testing.T, names ...string) (err error) {
	for _, name := range slices.Repeat(names, 3) {
		err = c.rotators[name].Follow(t.Context(), c.state)
	}
	return err
}

func (c *rotating) rotate(t *testing.T, id string) (password string) {
	t.Helper()
	password = strings.Repeat(id, 16)
	if err := c.rotators["n2"].RotateSecret(t.Context(), rpc.NewSecret{Secret: model.SecretPassword, ID: id, Password: password}); err != nil {
		t.Fatal(err)
	}
	return password
}

func TestRoleChangesAfterAllReachableHosts(t *testing.T) {
	c := newRotating(t)
	password := c.rotate(t, "a")
	if err := c.follow(t, "n2", "n1"); err != nil || c.role != "secret" {
		t.Fatalf("got %v and the password %s before n3 has it", err, c.role)
	}
	if err := c.follow(t, "n3", "n1"); err != nil || c.role != password || !c.state.Rotations[model.SecretPassword].Active {
		t.Fatalf("got %v and the password %s", err, c.role)
	}
	c.role, c.state.Primary = "secret", model.Primary{Node: "n3", Epoch: 2}
	if err := c.follow(t, "n3"); err != nil || c.role != password {
		t.Errorf("a new primary that missed the change: got %v and the password %s", err, c.role)
	}
	c.passwords["n3"], c.state.Primary.Epoch = "edited by hand", 3
	if err := c.follow(t, "n3"); err != nil || c.role != password {
		t.Errorf("after an edit of the file: got %v and the password %s", err, c.role)
	}
}

func TestHostThatWasDownCatchesUp(t *testing.T) {
	c := newRotating(t)
	c.down = "n3"
	for _, id := range []string{"a", "b"} {
		if password := c.rotate(t, id); c.follow(t, "n2", "n1") != nil || c.role != password {
			t.Fatalf("the role has the password %s, want %s", c.role, password)
		}
	}
	c.down, c.passwords["n3"] = "", "a guess"
	if err := c.follow(t, "n3"); !errors.Is(err, model.ErrRefused) {
		t.Errorf("without a former password: got %v", err)
	}
	if err := c.follow(t, "w"); err == nil || c.passwords["w"] != "secret" {
		t.Errorf("the witness got %v and the password %s", err, c.passwords["w"])
	}
	c.passwords["n3"] = "secret"
	if err := c.follow(t, "n3"); err != nil || c.passwords["n3"] != c.role {
		t.Errorf("got %v and the password %s", err, c.passwords["n3"])
	}
	c.passwords["n3"] = "secret"
	want := model.SecretRequest{Secret: model.SecretPassword, ID: "b"}
	if _, err := c.nodes["n3"].call(t.Context(), c.state.Members["n1"], rpc.SecretsRequest{Wanted: want}); err == nil {
		t.Error("a former password still works for a host that has caught up")
	}
}

func TestPrimaryRepeatsARotationThatARecoveryHasLost(t *testing.T) {
	for escrowed, isRestored := range map[string]bool{"": false, "secret": false, strings.Repeat("a", 16): true} {
		c := newRotating(t)
		c.rotators["n1"].Escrowed = func(context.Context, model.State) (string, error) { return escrowed, nil }
		c.state.Recovered = &model.Recovery{At: time.Now()}
		c.state.Rotations = map[model.Secret]model.Rotation{model.SecretPassword: {ID: "lost", Holders: []model.NodeID{"gone"}}}
		if err := c.follow(t, "n1", "n2", "n3", "n1"); err != nil || c.role == "secret" || (c.role == escrowed) != isRestored ||
			c.passwords["n2"] != c.role {
			t.Errorf("with %q in the repository: got %v and the password %q", escrowed, err, c.role)
		}
	}
}

func TestOnlyAWorkingS3KeyIsStored(t *testing.T) {
	c := newRotating(t)
	offer := func(name, content string) error {
		return c.rotators["n1"].RotateSecret(t.Context(), rpc.NewSecret{Secret: model.SecretS3Key, ID: content,
			Files: []rpc.BackupSecret{{Name: dbhooks.SecretKeyFile, Content: []byte("good")}, {Name: name, Content: []byte(content)}}})
	}
	if offer(dbhooks.SecretKeyFile, "bad") == nil || offer(dbhooks.EncryptionKeyFile, "another") == nil || len(c.state.Rotations) > 0 {
		t.Fatal("a wrong S3 key or an encryption key was accepted")
	}
	if err := errors.Join(offer(dbhooks.AccessKeyIDFile, "id"), c.follow(t, "n1", "n2", "n3")); err != nil {
		t.Fatal(err)
	}
	if key, err := os.ReadFile(filepath.Join(c.nodes["n3"].BackupsDir, dbhooks.SecretKeyFile)); string(key) != "good" {
		t.Errorf("n3 has %q, %v", key, err)
	}
}

func TestPasswordStaysInAStandbyOrOlderCluster(t *testing.T) {
	for want, change := range map[string]func(*model.State){
		"standby":     func(s *model.State) { s.Standby = &model.StandbyState{} },
		"older agent": func(s *model.State) { s.Format = model.FormatSafeDefaults - 1 },
	} {
		c := newRotating(t)
		change(&c.state)
		err := c.rotators["n1"].RotateSecret(t.Context(), rpc.NewSecret{Secret: model.SecretPassword, ID: "a", Password: strings.Repeat("a", 16)})
		if !errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a refusal that mentions %q", err, want)
		}
	}
}
