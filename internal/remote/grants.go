package remote

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"ferryman/model"
)

// Role is what a person may do at an api-server.
type Role string

// The roles. Each includes those before it.
const (
	RoleViewer        Role = "viewer"        // reads a cluster's reports
	RoleOperator      Role = "operator"      // does everything on a cluster
	RoleAdministrator Role = "administrator" // creates clusters, and operates all
)

// Includes reports whether r allows all that other does. The empty role allows nothing.
func (r Role) Includes(other Role) bool {
	rank := map[Role]int{RoleViewer: 1, RoleOperator: 2, RoleAdministrator: 3}
	return rank[r] >= rank[other]
}

// Grant gives a person a role.
type Grant struct {
	Name string `json:"name"`
	Role Role   `json:"role"`
	// Cluster is empty for an administrator.
	Cluster string `json:"cluster,omitempty"`
	// Key is as model.OperatorKey.Public. A viewer has a TokenDigest instead.
	Key         string `json:"key,omitempty"`
	TokenDigest string `json:"tokenDigest,omitempty"`
	// By names who has made the grant, unless the server has.
	By string `json:"by,omitempty"`
	// Revoked marks a key that never gets this role again.
	Revoked bool `json:"revoked,omitempty"`
}

// IsName reports whether a person may have that name.
func IsName(name string) bool {
	return model.OperatorKey(name+":"+strings.Repeat("A", 43)).Check() == nil
}

// OperatorKey returns the name with the key.
func (g Grant) OperatorKey() model.OperatorKey { return model.OperatorKey(g.Name + ":" + g.Key) }

// Digest returns the SHA-256 digest of a token or a request's body.
func Digest(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// Revocation ends the grants with the Key or, if that is empty, with the Name.
type Revocation struct {
	Name string `json:"name,omitempty"`
	Key  string `json:"key,omitempty"`
}

// Matches reports whether r ends g.
func (r Revocation) Matches(g Grant) bool {
	if r.Key != "" {
		return g.Key == r.Key
	}
	return g.Name == r.Name
}

// Enrollment makes a key an administrator's.
type Enrollment struct {
	Key model.OperatorKey `json:"key"`
	// Migrate also replaces the tokens, if the invitations of 0.7.0 have shared them.
	Migrate bool `json:"migrate,omitempty"`
}

// Tokens are those that an Enrollment has replaced, if any.
type Tokens struct {
	Admin  string `json:"adminToken,omitempty"`
	Viewer string `json:"viewerToken,omitempty"`
}
