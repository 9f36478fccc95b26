package unattended

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"ferryman/model"
)

const (
	// PathReattach is below a cluster's URL. The administrator PUTs a Reattachment there.
	PathReattach = "/reattach"
	// RecordFile is beside a host's agent.yaml. It has what the server must know of the cluster,
	// encrypted with the recovery key.
	RecordFile = "api-server-record"
	// ProblemUnattached is the code of the server's problem that names a cluster to reattach.
	ProblemUnattached = "unattached"
)

// Recovery is what a new host needs in order to take the server's place. It does not become
// outdated when clusters are created or changed.
type Recovery struct {
	Names       []string `json:"names"`
	Port        uint16   `json:"port"`
	Provisioner string   `json:"provisioner"`
	// Packages are the names of Ferryman's packages that the server offers to new hosts.
	Packages []string `json:"packages,omitempty"`
	CAKey    string   `json:"caKey"`
	Keyring  Keyring  `json:"keyring"`
}

// Keyring is the part of a Recovery that the running server uses.
type Keyring struct {
	// Key derives the tokens of new clusters, and encrypts their records.
	Key string `json:"key"`
	// Records are by cluster. They serve the clusters that are older than Key.
	Records map[string]string `json:"records,omitempty"`
	// Restored reports that the server replaces a lost one, whose hosts it may not know.
	Restored bool `json:"restored,omitempty"`
}

// Derive returns a secret that only the holders of Key know.
func (k Keyring) Derive(purpose ...string) []byte {
	mac := hmac.New(sha256.New, []byte(k.Key))
	mac.Write([]byte(strings.Join(purpose, "\n")))
	return mac.Sum(nil)
}

// EnrollmentToken returns the bearer token that enrolls an administrator.
func (k Keyring) EnrollmentToken() string { return hex.EncodeToString(k.Derive("enrollment")) }

// Reattachment is what a cluster has told its operator, for a restored server.
type Reattachment struct {
	Desired string `json:"desired"`
	// Record is the content of a member's RecordFile, if it has one.
	Record string `json:"record,omitempty"`
	Term   uint64 `json:"term,omitempty"`
	// Joined are the hosts that have joined, if the leader remembers the lost server's account.
	Joined []model.CreatedHost `json:"joined,omitempty"`
	// UsedNames are all host names that the cluster knows.
	UsedNames []string `json:"usedNames,omitempty"`
	// Operators are the keys that the cluster accepts.
	Operators []model.OperatorKey `json:"operators,omitempty"`
}
