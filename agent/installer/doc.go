// Package installer separates the privileges for installing OS packages. The agent makes a request,
// and a unit that runs as root decides independently whether to perform it.
//
// The agent is not trusted, since it may be compromised. Its request is the name of the unit that
// it starts, ferryman-install@<verb>-<id>.service, where id is a hash of the release's binding.
// Root looks the package up in a copy of the desired state that the agent supplies. With trusted
// keys, that copy must be signed and no older than any that root has verified before. Without keys,
// the package must be on root's allowlist. The result goes to a world-readable file. The numbers of
// queued requests and stored results are bounded.
package installer

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"regexp"
	"time"

	"ferryman/model"
)

// Paths shared by the agent and the installer.
const (
	// RunDir is where the agent writes its requests. Root owns the parent, so the directory cannot
	// be replaced.
	RunDir = "/run/ferryman"
	// StateDir holds root's trust record, package cache and request results.
	StateDir = "/var/lib/ferryman-install"
	// List is the allowlist that applies when no keys are trusted: a name or shell pattern per
	// line.
	List = "/etc/ferryman/packages"
)

// KeepDir returns the package cache directory under a state directory.
func KeepDir(state string) string { return filepath.Join(state, "kept") }

// Verb is the operation of a request.
type Verb string

// The operations. Stage changes only the package cache.
const (
	Stage  Verb = "stage"
	Switch Verb = "switch"
)

// Request is a request from the agent to the installer.
type Request struct {
	Verb Verb
	id   string
}

// NewRequest returns the request for a release that is a package.
func NewRequest(verb Verb, key string, p model.Package) Request {
	return Request{verb, idOf(model.Binding(key, model.Release{Package: &p}))}
}

// idOf hashes a binding, which makes it short enough for a unit name and avoids escaping.
func idOf(binding string) string {
	sum := sha256.Sum256([]byte(binding))
	return hex.EncodeToString(sum[:])
}

var instance = regexp.MustCompile(`^(stage|switch)-([0-9a-f]{64})$`)

// ParseRequest parses the instance name of a unit.
func ParseRequest(text string) (Request, error) {
	m := instance.FindStringSubmatch(text)
	if m == nil {
		return Request{}, fmt.Errorf("%w: %.100q is not a valid installer request", model.ErrInvalid, text)
	}
	return Request{Verb(m[1]), m[2]}, nil
}

// String returns the instance name of the unit.
func (r Request) String() string { return string(r.Verb) + "-" + r.id }

// Unit returns the name of the unit that performs the request for the default instance.
func (r Request) Unit() string { return "ferryman-install@" + r.String() + ".service" }

func (r Request) document(run string) string {
	return filepath.Join(run, "install-"+r.String()+".json")
}
func (r Request) result(state string) string {
	return filepath.Join(state, "results", r.String()+".json")
}

// result is the outcome of a request.
type result struct {
	Error string `json:"error,omitempty"` // empty on success
	// NotReady is set if Error is an install.NotReady.
	NotReady bool      `json:"notReady,omitempty"`
	At       time.Time `json:"at"`
}
