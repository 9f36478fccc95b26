package model

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"
)

// FormatDatabaseCA is the first state format in which Ferryman issues the databases' certificates.
const FormatDatabaseCA = 5

// FormatDefaultTLS is the first state format in which a new database gets TLS unless its desired
// state declines that.
const FormatDefaultTLS = 8

// The transitions that set and clear Accepted.DefaultTLS before the cluster has a database.
const (
	TransitionDefaultTLS   TransitionKind = "default-tls"
	TransitionNoDefaultTLS TransitionKind = "no-default-tls"
)

// The requests about the database CA. They require FormatDatabaseCA.
const (
	RequestAddCA     RequestKind = "add-ca"     // an agent has created the CA that the cluster lacks
	RequestCertified RequestKind = "certified"  // an agent describes its Node
	RequestRotateCA  RequestKind = "rotate-ca"  // create a next CA, which signs nothing yet
	RequestConfirmCA RequestKind = "confirm-ca" // clients trust the next CA, so it may sign
)

// TLSPolicy is the desired state of the databases' certificates. It requires FormatDatabaseCA.
type TLSPolicy struct {
	// Managed has Ferryman issue and renew the certificates, and the replicas verify them.
	Managed bool `json:"managed,omitempty"`
	// Declined marks a Managed of false as explicit. It is kept from FormatDefaultTLS on, and is
	// not part of the digest.
	Declined bool `json:"-"`
	// Names are further host names and IP addresses that every certificate is valid for.
	Names []string `json:"names,omitempty"`
	// Port is a second port for TLS, for an engine whose address would otherwise serve only TLS.
	Port int `json:"port,omitempty"`
	// Only closes the port of each server's address, which leaves Port.
	Only bool `json:"only,omitempty"`
}

// TLSPolicy returns database.tls as it is in effect. Use it instead of the accepted document's,
// which lacks the default.
func (s State) TLSPolicy() TLSPolicy {
	if s.Accepted == nil {
		return TLSPolicy{}
	}
	return s.TLSPolicyWith(s.Accepted.Document)
}

// TLSPolicyWith returns the TLSPolicy that s would have with the desired state d.
func (s State) TLSPolicyWith(d Document) TLSPolicy {
	p := d.Database.TLS
	p.Managed = p.Managed || s.HasDefaultTLS() && !d.Database.DeclinesTLS()
	return p
}

// HasDefaultTLS returns Accepted.DefaultTLS.
func (s State) HasDefaultTLS() bool { return s.Accepted != nil && s.Accepted.DefaultTLS }

// MayGetDefaultTLS reports whether the cluster has no database yet, and leaves TLS to Ferryman.
func (s State) MayGetDefaultTLS() bool {
	return s.Format >= FormatDefaultTLS && !s.Initialised && s.Accepted != nil &&
		!s.TLSPolicy().Managed && !s.Accepted.Document.Database.DeclinesTLS()
}

// CreatesWithTLS reports whether a database that is created from d gets managed certificates, if
// its engine supports them. A restored one gets them unasked only if the original had them.
func (d Document) CreatesWithTLS() bool {
	return d.Database.TLS.Managed || !d.Database.DeclinesTLS() && (d.Backups == nil || d.Backups.Bootstrap == nil)
}

// DeclinesTLS reports whether db does without database.tls.managed, in so many words or by
// parameters for the operator's own certificates.
func (db Database) DeclinesTLS() bool {
	for name := range db.Parameters {
		if IsTLSParameter(name) {
			return true
		}
	}
	return db.TLS.Declined
}

// IsTLSParameter reports whether database.tls.managed sets the parameter, in any engine.
func IsTLSParameter(name string) bool {
	return slices.Contains([]string{"ssl", "ssl_cert_file", "ssl_key_file", "tls-port", "tls-replication", "tls-auth-clients",
		"tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-ca-cert-dir"}, strings.ToLower(name))
}

// ConfiguresTLS reports whether db has parameters that database.tls.managed would replace.
func (db Database) ConfiguresTLS() bool {
	for name := range db.Parameters {
		if strings.EqualFold(name, "ssl") || strings.EqualFold(name, "ssl_cert_file") {
			return true
		}
	}
	return false
}

// IssuesCertificates reports whether the databases get their certificates from the database CA.
func (s State) IssuesCertificates() bool { return s.TLSPolicy().Managed || s.Topology.HasTLS() }

// DatabaseCA is the public part of the certificate authority for the databases. Its keys are only
// on the database hosts. It has no part in the agents' membership.
type DatabaseCA struct {
	// Current signs. Next will sign once an operator has confirmed that clients trust it. Previous
	// is kept while a server may still present a certificate from it. All are in PEM format.
	Current  string `json:"current"`
	Next     string `json:"next,omitempty"`
	Previous string `json:"previous,omitempty"`
	// Rotating reports that an operator has asked for Next.
	Rotating bool                     `json:"rotating,omitempty"`
	Nodes    map[NodeID]CertifiedNode `json:"nodes,omitempty"`
}

// CertifiedNode is what an agent last saw of its database's certificate.
type CertifiedNode struct {
	// Issuer is the Fingerprint of the CA whose certificate the server presents for Address. It is
	// empty if the server would fail verification.
	Issuer  string `json:"issuer,omitempty"`
	Address string `json:"address,omitempty"`
	// Holds is the Fingerprint of the newest CA whose key the host has.
	Holds string `json:"holds,omitempty"`
	// Plaintext reports that a replica does not use its source's TLSPolicy.Port.
	Plaintext bool `json:"plaintext,omitempty"`
}

// CARequest accompanies RequestAddCA and RequestCertified.
type CARequest struct {
	Certificate string        `json:"certificate,omitempty"`
	Node        CertifiedNode `json:"node,omitzero"`
}

// Fingerprint identifies a certificate in PEM format.
func Fingerprint(certificate string) string {
	sum := sha256.Sum256([]byte(certificate))
	return hex.EncodeToString(sum[:8])
}

// IsWanted reports whether an agent should create a CA. ca may be nil.
func (ca *DatabaseCA) IsWanted() bool { return ca == nil || ca.Rotating && ca.Next == "" }

// Trusted returns the certificates that clients and replicas should trust. ca may be nil.
func (ca *DatabaseCA) Trusted() []string {
	if ca == nil {
		return nil
	}
	return slices.DeleteFunc([]string{ca.Previous, ca.Current, ca.Next}, func(pem string) bool { return pem == "" })
}

// Verifiable returns the sorted addresses of the servers that pass verification. ca may be nil.
func (ca *DatabaseCA) Verifiable() (addresses []string) {
	for _, certificate := range ca.Trusted() {
		for _, n := range ca.Nodes {
			if n.Issuer == Fingerprint(certificate) {
				addresses = append(addresses, n.Address)
			}
		}
	}
	slices.Sort(addresses)
	return addresses
}

// TLSStatus describes the encryption of a running server's connections.
type TLSStatus struct {
	// Ends is when the server's certificate expires. It is zero if the server offers no TLS.
	Ends time.Time `json:"ends,omitzero"`
	// Issuer is as in CertifiedNode.
	Issuer string `json:"issuer,omitempty"`
	// Trusts has the Fingerprints of the CAs whose certificates the server accepts from its peers,
	// separated by spaces, if it loads those only when it starts.
	Trusts string `json:"trusts,omitempty"`
	// Names are the host names in the certificate, separated by spaces.
	Names string `json:"names,omitempty"`
	// Addresses are its IP addresses, likewise. Port and Only say how far TLSPolicy's keys of those
	// names are in effect. Older agents omit all three.
	Addresses string `json:"addresses,omitempty"`
	Port      string `json:"port,omitempty"`
	Only      bool   `json:"only,omitempty"`
	// Unverified reports that a replica does not verify the certificate of its source, or that a
	// data or management node does not require TLS.
	Unverified bool `json:"unverified,omitempty"`
	// Plaintext lists the access rules that admit other hosts without the TLS that the server
	// offers, and Remedy says how to change them.
	Plaintext string `json:"plaintext,omitempty"`
	Remedy    string `json:"remedy,omitempty"`
}
