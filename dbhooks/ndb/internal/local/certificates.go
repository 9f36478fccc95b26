package local

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks/internal/servercert"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Certificates checks the TLS certificate of a service, and issues it if Ferryman manages it.
type Certificates struct {
	*workdir.Dir

	mu sync.Mutex // for renew
}

// certificateNames are the prefixes of the files in which NDB's nodes look for their certificates
// and keys, by role.
var certificateNames = map[string]string{
	product.RoleManagement: "ndb-mgm-server-", product.RoleData: "ndb-data-node-", product.RoleSQL: "ndb-api-",
}

// CheckTLS fails if the parameters begin to require TLS, and this service or its agent could not
// comply. NDB distributes the requirement before any node has tried it.
func (s *Certificates) CheckTLS(v Snapshot, parameters map[string]string) error {
	if v.Topology.HasTLS() || s.HasCertificate() {
		return nil
	}
	begins := func(role, name string) bool {
		return option.IsOn(parameters, role, name) && !option.IsOn(v.Stored.Parameters, role, name)
	}
	if begins(product.RoleManagement, "RequireTls") && s.Cfg.Extra[option.KeyTLSCA] == "" {
		return fmt.Errorf("RequireTls would lock this agent out of the management nodes; set %s, %s and %s "+
			"for its services, and restart it", option.KeyTLSCA, option.KeyTLSCert, option.KeyTLSKey)
	}
	if !s.needsCertificateFile(parameters, begins) {
		return nil
	}
	switch file, err := os.Stat(s.certificateFile()); {
	case err != nil:
		return fmt.Errorf("the parameters require TLS, but the %s node has no certificate (%w); create it "+
			"with ndb_sign_keys", s.Role, err)
	case v.Running() && !v.Launch.At.IsZero() && file.ModTime().After(v.Launch.At):
		return fmt.Errorf("the parameters require TLS, but the %s node was started before it had its "+
			"certificate, and would be locked out; first raise database.restartGeneration alone", s.Role)
	}
	return s.Check(parameters)
}

// needsCertificateFile reports whether a parameter that is on makes certificateFile essential.
func (s *Certificates) needsCertificateFile(parameters map[string]string, on func(role, name string) bool) bool {
	needed := on(product.RoleManagement, "RequireTls") || on(product.RoleData, "RequireTls") || on(s.Role, "RequireCertificate")
	return s.HasCertificate() || needed && certificateNames[s.Role] != "" && !s.mayHaveOwnSearchPath(parameters)
}

// certificateFile returns the node's certificate, from Ferryman or in the default search path. It
// may not exist.
func (s *Certificates) certificateFile() string { return s.tlsFile("cert") }

func (s *Certificates) tlsFile(suffix string) string {
	dir := filepath.Join(os.Getenv("HOME"), "ndb-tls")
	if s.HasCertificate() { // Ferryman also gives one to a REST server, which ignores it
		return filepath.Join(s.Path(workdir.TLSDir), cmp.Or(certificateNames[s.Role], certificateNames[product.RoleSQL])+suffix)
	}
	return filepath.Join(dir, certificateNames[s.Role]+suffix)
}

// certificateExpiry returns when the certificate that the next start would load expires, or zero.
// NDB takes the CAs from the same file.
func (s *Certificates) certificateExpiry() time.Time {
	return servercert.Expiry(servercert.ReadChain(s.certificateFile()))
}

// Check fails if the node needs a certificate, and its files are unusable. A running
// node keeps its connections, but could not make new ones after a restart.
func (s *Certificates) Check(parameters map[string]string) error {
	if !s.needsCertificateFile(parameters, func(role, name string) bool { return option.IsOn(parameters, role, name) }) {
		return nil
	}
	if end := s.certificateExpiry(); !end.IsZero() && time.Now().After(end) {
		return fmt.Errorf("the certificate %s, or its CA, expired on %s; before you renew it, see docs/ndb/operations.md",
			s.certificateFile(), end.Format(time.DateOnly))
	}
	return checkKeyPair(s.certificateFile(), s.tlsFile("private-key"))
}

// checkKeyPair fails if a certificate exists, and the node, which runs as the agent's user,
// certainly could not use it. NDB accepts some keys that Go cannot parse.
func checkKeyPair(certificate, key string) error {
	_, err := tls.LoadX509KeyPair(certificate, key)
	switch {
	case errors.Is(err, os.ErrPermission), errors.Is(err, os.ErrNotExist) && workdir.Exists(certificate):
		return fmt.Errorf("TLS is required, but a file is unreadable (%w); restore it, with the database's user as its owner", err)
	case err != nil && strings.Contains(err.Error(), "does not match public key"): // crypto/tls has no type for it
		return fmt.Errorf("the key %s does not belong to %s; install both files together", key, certificate)
	}
	return nil
}

// Status returns the first expiry among the certificates that the node has loaded and would
// load, and the agent's client certificate. It returns nil if there is nothing to report.
func (s *Certificates) Status(v Snapshot) *model.TLSStatus {
	client := servercert.Expiry(servercert.ReadChain(s.Cfg.Extra[option.KeyTLSCert]), servercert.ReadChain(s.Cfg.Extra[option.KeyTLSCA])...)
	end := servercert.Earlier(s.certificateExpiry(), client)
	authorities := v.Launch.Authorities
	if v.Running() {
		end = servercert.Earlier(end, v.Launch.CertificateExpiry)
	} else {
		authorities = s.authorities()
	}
	listens := s.Role == product.RoleData || s.Role == product.RoleManagement
	unverified := listens && v.Running() && !option.RequiresTLS(v.Topology, v.Launch.Parameters, s.Role)
	if end.IsZero() && !unverified {
		return nil
	}
	trusts := strings.Join(authorities, " ")
	issuer, _, _ := strings.Cut(trusts, " ")
	return &model.TLSStatus{Ends: end, Unverified: unverified, Issuer: issuer, Trusts: trusts}
}

// mayHaveOwnSearchPath reports whether the node's options could name another directory.
func (s *Certificates) mayHaveOwnSearchPath(parameters map[string]string) bool {
	for name := range model.ParametersOf(parameters, s.Role) {
		if strings.HasSuffix(strings.ReplaceAll(name, "_", "-"), "ndb-tls-search-path") {
			return true
		}
	}
	return s.Role != product.RoleManagement && s.Cfg.Extra[option.KeyConfigFile] != ""
}
