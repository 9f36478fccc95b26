package backupstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestClaimingARepositoryDependsOnItsOwner(t *testing.T) {
	other, successor := Owner{Cluster: "b"}, Owner{Cluster: "b", Replaced: "a"}
	for name, c := range map[string]struct {
		claim                               Claim
		owner                               Owner
		refused, reclaims, demote, replaced bool
	}{
		"no owner":                      {},
		"cluster is already the owner":  {claim: Claim{Reclaim: "b"}, owner: Owner{Cluster: "a"}},
		"another owner":                 {owner: other, refused: true},
		"takeover":                      {claim: Claim{TakeOver: true, Reclaim: "b"}, owner: other},
		"reclaim":                       {claim: Claim{Reclaim: "b"}, owner: other, reclaims: true},
		"reclaim without an owner":      {claim: Claim{Reclaim: "b"}, reclaims: true},
		"reclaim names the wrong owner": {claim: Claim{Reclaim: "c"}, owner: other, refused: true},
		"possibly replaced":             {claim: Claim{CanDemote: true}, owner: other, refused: true, demote: true},
		"replaced":                      {claim: Claim{CanDemote: true}, owner: successor, refused: true, demote: true, replaced: true},
		"replaced, without demotion":    {owner: successor, refused: true},
	} {
		c.claim.Cluster = "a"
		err := c.claim.Check(c.owner)
		_, replaced := errors.AsType[ReplacedError](err)
		demote := err != nil && strings.Contains(err.Error(), "standby.demote")
		if reclaims := c.claim.Reclaims(c.owner); errors.Is(err, ErrNotOwner) != c.refused ||
			reclaims != c.reclaims || demote != c.demote || replaced != c.replaced {
			t.Errorf("%s: got %v, reclaims = %t; want %+v", name, err, reclaims, c)
		}
	}
}

// Released agents and the archive scripts read this format.
func TestOwnerRecordFormat(t *testing.T) {
	store := Dir{Root: t.TempDir()}
	record := ownerRecord{Cluster: "a", Engine: "db"}
	if err := WriteOwner(t.Context(), store, "", record, true); err != nil {
		t.Fatal(err)
	}
	if err := WriteOwner(t.Context(), store, "", record, true); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second first owner: got %v, want %v", err, fs.ErrExist)
	}
	const want = "{\n  \"cluster\": \"a\",\n  \"engine\": \"db\"\n}\n"
	file := filepath.Join(store.Root, "owner.json")
	if got, err := os.ReadFile(file); string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	for _, text := range []string{"", "{}", "null", `{"cluster": 1}`} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadOwner[ownerRecord](t.Context(), store, ""); !errors.Is(err, ErrDamaged) {
			t.Errorf("%q: got %v, want %v", text, err, ErrDamaged)
		}
	}
}
