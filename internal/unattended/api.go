// Package unattended has what the api-server, its agents and a booting host exchange so that the
// host sets itself up.
//
// The server puts a ticket into the host's user data. The host presents the ticket with a random
// claim, after which the ticket works only with that claim. It receives its configuration, installs
// the database, and asks again. Only then does a member create the join token, so a slow boot or a
// restarted member does no harm.
package unattended

import (
	"fmt"
	"regexp"
	"time"

	"ferryman/model"
)

// The routes below a cluster's URL.
const (
	PathSetup       = "/setup"        // for a person: PUT an Order, GET its Progress, or DELETE
	PathTicket      = "/ticket"       // for a new host: POST a Claim, and get a Host
	PathJoinRequest = "/join_request" // for a member: POST a Poll, and get a JoinRequest
	PathJoinToken   = "/join_token"   // for a member: POST a JoinToken
)

// Hold is how long the server may wait before it answers PathTicket or PathJoinRequest.
const Hold = 30 * time.Second

// Login is what an administrator needs in order to reach the server.
type Login struct {
	Server string `json:"server"`
	// CA has the certificates that verify the server. If it is empty, the system's CAs do.
	CA    string `json:"ca,omitempty"`
	Token string `json:"token"`
	// Recovery is set in the output of `ferryman api-server setup`, which is the recovery file.
	Recovery *Recovery `json:"recovery,omitempty"`
}

// Settings are the same for all hosts of a cluster.
type Settings struct {
	// URL and CA are the cluster's source.url, and the content of its source.ca_file.
	URL string `json:"url"`
	CA  string `json:"ca,omitempty"`
	// Package names the database's package. If it is empty, the first host chooses.
	Package  string   `json:"package,omitempty"`
	Networks []string `json:"networks,omitempty"`
	// Files are written below the directory of agent.yaml, for the agent to read.
	Files map[string][]byte `json:"files,omitempty"`
}

// Secrets are for the hosts with which a cluster begins. Later hosts get theirs from a member, so
// the server forgets them once the cluster is complete.
type Secrets struct {
	Password string `json:"password"`
	// Backups has the files of backups.secrets_dir.
	Backups map[string][]byte `json:"backups,omitempty"`
	// Source has those of SourceSecrets.
	Source map[string][]byte `json:"source,omitempty"`
}

// Order asks the server to create a cluster. Repeating the request changes nothing.
type Order struct {
	Desired  string   `json:"desired"`
	Settings Settings `json:"settings"`
	Secrets  Secrets  `json:"secrets"`
	// Replaces is the ID of the lost cluster whose name this one takes.
	Replaces string `json:"replaces,omitempty"`
	// Versions are those of the packages, by name, with which a copy's source runs.
	Versions map[string]string `json:"versions,omitempty"`
}

var hostLabel = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?$`)

// CheckClusterName returns an error unless name can begin the names of hosts (RFC 1123).
func CheckClusterName(name string) error {
	if !hostLabel.MatchString(name) {
		return fmt.Errorf("%w: the hosts are named after the cluster, but %q is not a valid host name; use only "+
			"letters, digits and inner hyphens", model.ErrInvalid, name)
	}
	return nil
}

// Progress describes a cluster that may be in creation. It is empty if there is no such cluster.
type Progress struct {
	// ID is empty until the cluster has reported. Former is the ID of the cluster that it replaces.
	ID      string `json:"id,omitempty"`
	Former  string `json:"former,omitempty"`
	Desired string `json:"desired,omitempty"`
	// Incomplete reports that the cluster has never had its database and all its nodes.
	Incomplete bool `json:"incomplete,omitempty"`
	// Hosts says, by name, what each new host is doing.
	Hosts map[string]string `json:"hosts,omitempty"`
	// Failure says why the first host was given up.
	Failure string `json:"failure,omitempty"`
	// Interrupted reports that the cause was a restart of the server, so repeat the Order.
	Interrupted bool `json:"interrupted,omitempty"`
	// Kept are the hosts that the provisioner listed before the cluster was created.
	Kept []string `json:"kept,omitempty"`
	// Operators are the keys that the cluster accepts, according to its last report.
	Operators []model.OperatorKey `json:"operators,omitempty"`
	// Administrators are the server's. A new cluster must accept their keys.
	Administrators []model.OperatorKey `json:"administrators,omitempty"`
	// OtherPassword is that of the first host's Claim.
	OtherPassword bool `json:"otherPassword,omitempty"`
	// Package and Networks are those of the cluster's new hosts.
	Package  string   `json:"package,omitempty"`
	Networks []string `json:"networks,omitempty"`
	// BackupsCA has the certificates for S3 with which the cluster was created.
	BackupsCA string `json:"backupsCA,omitempty"`
	// Created reports that `clusters create` has created the cluster.
	Created bool `json:"created,omitempty"`
	// Deleting reports that the server has begun to remove the cluster's hosts.
	Deleting bool `json:"deleting,omitempty"`
}

// Deletion asks the server to delete a cluster, or to continue that.
type Deletion struct {
	// ID is Progress.ID, so that no later cluster with the same name is deleted.
	ID string `json:"id"`
}

// Remains is the response to a Deletion, which is complete once Removing is empty.
type Remains struct {
	Removing []string `json:"removing,omitempty"`
	// Left are the listed hosts with the cluster's name that the server does not remove.
	Left []string `json:"left,omitempty"`
}

// Claim is a new host's request. The ticket is its bearer token.
type Claim struct {
	// Secret is random, and the same in all requests of one host.
	Secret string `json:"secret"`
	// Problem reports why the host's attempt has failed.
	Problem string `json:"problem,omitempty"`
	// Lasting reports that only another Order can solve that problem.
	Lasting bool `json:"lasting,omitempty"`
	// Ready reports that the database is installed.
	Ready bool `json:"ready,omitempty"`
	// OtherPassword reports that the backups have another password than Secrets, which is kept.
	OtherPassword bool `json:"otherPassword,omitempty"`
	// With Ready, the first host names its database's package, and may replace the desired state
	// with one that is sized for it.
	Package string `json:"package,omitempty"`
	Desired string `json:"desired,omitempty"`
}

// Host is the response to a Claim.
type Host struct {
	Settings
	Cluster string   `json:"cluster"`
	Name    string   `json:"name"`
	Zone    string   `json:"zone,omitempty"`
	Roles   []string `json:"roles,omitempty"`
	// First reports that the host bootstraps the cluster.
	First bool `json:"first,omitempty"`
	// Desired is the desired state, and Database the package that the cluster runs now. Either
	// part of Database may be unknown.
	Desired  string        `json:"desired"`
	Database model.Package `json:"database,omitzero"`
	// Versions has those of the primary's other packages, by name.
	Versions map[string]string `json:"versions,omitempty"`
	// Token is the cluster's token for the server.
	Token   string   `json:"token"`
	Secrets *Secrets `json:"secrets,omitempty"`
	// Join is set in response to Claim.Ready, except for the first host.
	Join JoinToken `json:"join,omitzero"`
}

// Poll is a member's offer to create a join token.
type Poll struct {
	// HasBackupSecrets reports that the member runs a service that uses the backups' repository.
	HasBackupSecrets bool `json:"hasBackupSecrets,omitempty"`
}

// JoinRequest names a host that is waiting for a join token. It is empty if none is.
type JoinRequest struct {
	Name string `json:"name,omitempty"`
}

// JoinToken admits the host with that name, which must present it to the member at Address.
type JoinToken struct {
	Name    string `json:"name"`
	Token   string `json:"token"`
	Address string `json:"address"`
}
