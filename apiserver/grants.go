package apiserver

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/model"
)

// roster is the stored list of who has which role.
type roster struct {
	Grants []remote.Grant `json:"grants,omitempty"`
	// SharedTokens reports that the server has run 0.7.0, whose invitations contain its tokens.
	SharedTokens bool `json:"sharedTokens,omitempty"`
	// Import asks the server to grant each cluster to the keys that it accepts.
	Import bool `json:"import,omitempty"`
}

// add gives g its role. A viewer's new token replaces the old one.
func (l *roster) add(g remote.Grant) error {
	same := func(other remote.Grant) bool {
		return other.Cluster == g.Cluster && other.Key == g.Key && (g.Key != "" || other.Name == g.Name)
	}
	if l.isRevoked(g) {
		return fmt.Errorf("%w: the key of %s has been revoked, which is permanent", model.ErrConflict, g.OperatorKey().Signer())
	}
	switch i := slices.IndexFunc(l.Grants, same); {
	case i < 0:
		l.Grants = append(l.Grants, g)
	case g.Role == remote.RoleViewer: // a key keeps its name, by which it is revoked
		l.Grants[i] = g
	}
	return nil
}

// isRevoked reports whether g's key was revoked on its cluster, or as an administrator's.
func (l *roster) isRevoked(g remote.Grant) bool {
	return slices.ContainsFunc(l.Grants, func(other remote.Grant) bool {
		return other.Revoked && other.Key == g.Key && (other.Cluster == g.Cluster || other.Role == remote.RoleAdministrator)
	})
}

// addOperators grants a cluster to those of the keys that are not revoked.
func (l *roster) addOperators(cluster string, keys []model.OperatorKey) {
	for _, key := range keys {
		if key.Check() == nil && !key.In(l.administrators()) {
			_ = l.add(operatorGrant(cluster, key)) // it fails only for a revoked key
		}
	}
}

func operatorGrant(cluster string, key model.OperatorKey) remote.Grant {
	return remote.Grant{Name: key.Name(), Role: remote.RoleOperator, Cluster: cluster, Key: key.Public()}
}

func (l *roster) administrators() (keys []model.OperatorKey) {
	for _, g := range l.Grants {
		if g.Role == remote.RoleAdministrator && !g.Revoked {
			keys = append(keys, g.OperatorKey())
		}
	}
	return keys
}

// choose returns the test for the grants that v ends on a cluster, or on all if that is empty. It
// follows a key to the clusters that know it under another name. Operators choose those names, so
// they never select an administrator's key, or the caller's own.
func (l *roster) choose(v remote.Revocation, cluster, own string, accepted []remote.Grant) (func(remote.Grant) bool, error) {
	inScope := func(g remote.Grant) bool { return cluster == "" || g.Cluster == cluster }
	var chosen []remote.Grant
	var spared error
	for _, g := range slices.Concat(l.Grants, accepted) {
		switch {
		case !inScope(g) || !v.Matches(g):
		case g.Key != "" && g.Key == own:
			spared = fmt.Errorf("%w: %s is your own key; have another operator revoke it", model.ErrConflict, g.OperatorKey().Signer())
		case g.Role == remote.RoleOperator && g.OperatorKey().In(l.administrators()):
			spared = fmt.Errorf("%w: %s is an administrator, whom only another can revoke, with --everywhere",
				model.ErrConflict, g.OperatorKey().Signer())
		default:
			chosen = append(chosen, g)
		}
	}
	if len(chosen) > 0 {
		spared = nil
	}
	return func(g remote.Grant) bool {
		return inScope(g) && slices.ContainsFunc(chosen, func(c remote.Grant) bool { return c == g || c.Key != "" && c.Key == g.Key })
	}, spared
}

// revoke ends the grants that match, and returns them. Those of keys are kept as revoked.
func (l *roster) revoke(matches func(remote.Grant) bool) (ended []remote.Grant) {
	for i := range l.Grants {
		if g := &l.Grants[i]; matches(*g) {
			g.Revoked = true
			ended = append(ended, *g)
		}
	}
	l.Grants = slices.DeleteFunc(l.Grants, func(g remote.Grant) bool { return g.Revoked && g.Key == "" })
	return ended
}

// forget drops a cluster's grants, so that no later cluster with its name inherits them.
func (l *roster) forget(cluster string) {
	l.Grants = slices.DeleteFunc(l.Grants, func(g remote.Grant) bool { return g.Cluster == cluster })
}

// rosterFile stores the roster. It is read for each request, as the tokens are, because root may
// replace it.
type rosterFile struct {
	path string // if it is empty, the roster is only in memory

	mu  sync.Mutex
	raw []byte // the content, while there is no file
}

// RosterFile is the name of the roster beside a store that is named fleet.db.
const RosterFile = "fleet" + rosterSuffix

const rosterSuffix = ".access.json"

// rosterPath returns the path of the file beside the store, or "".
func (c Config) rosterPath() string {
	if c.Store == "" {
		return ""
	}
	return strings.TrimSuffix(c.Store, ".db") + rosterSuffix
}

// openRoster must run before the server creates its other files. If those exist without a roster,
// an older version has written them.
func openRoster(c Config) *rosterFile {
	exists := func(path string) bool {
		_, err := os.Stat(path)
		return err == nil
	}
	f := &rosterFile{path: c.rosterPath()}
	f.raw, _ = json.Marshal(roster{SharedTokens: c.AdminTokenFile != "" && f.path != "" && (exists(c.Store) || exists(c.Fleet.StateDir))})
	return f
}

// save writes the first roster, unless there is one.
func (f *rosterFile) save() error {
	if _, err := os.Lstat(f.path); f.path == "" || err == nil {
		return nil
	}
	return atomicfile.Write(f.path, f.raw, 0o600)
}

// update applies change, saves the result if it differs, and returns it.
func (f *rosterFile) update(change func(*roster) error, options ...atomicfile.Option) (l roster, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	raw, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		raw, err = f.raw, nil
	}
	if err = cmp.Or(err, json.Unmarshal(raw, &l)); err != nil {
		return roster{}, fmt.Errorf("cannot read the roles in %s: %w", f.path, err)
	}
	before := digestOf(l)
	if err := change(&l); err != nil || digestOf(l) == before {
		return l, err
	}
	if raw, _ = json.MarshalIndent(l, "", "  "); f.path == "" { // it is plain data
		f.raw = raw
	} else if err := atomicfile.Write(f.path, raw, 0o600, options...); err != nil {
		return l, fmt.Errorf("cannot save the roles: %w", err)
	}
	return l, nil
}
