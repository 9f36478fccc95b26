package ndb

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks/internal/certchain"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/model"
)

// certificateNames are the prefixes of the files in which NDB's nodes look for their certificates
// and keys, by role. Each falls back to ndb-node-.
var certificateNames = map[string]string{
	RoleManagement: "ndb-mgm-server-", RoleData: "ndb-data-node-", RoleSQL: "ndb-api-",
}

// checkTLS fails if the parameters begin to require TLS, and this service or its agent could not
// comply. NDB distributes the requirement before any node has tried it.
func (s *service) checkTLS(v snapshot, parameters map[string]string) error {
	begins := func(role, name string) bool {
		return isOn(parameters, role, name) && !isOn(v.stored.Parameters, role, name)
	}
	if begins(RoleManagement, "RequireTls") && s.cfg.Extra[keyTLSCA] == "" {
		return fmt.Errorf("RequireTls would lock this agent out of the management nodes; set %s, %s and %s "+
			"for its services, and restart it", keyTLSCA, keyTLSCert, keyTLSKey)
	}
	if !s.needsCertificateFile(parameters, begins) {
		return nil
	}
	switch file, err := os.Stat(s.certificateFile()); {
	case err != nil:
		return fmt.Errorf("the parameters require TLS, but the %s node has no certificate (%w); create it "+
			"with ndb_sign_keys", s.role, err)
	case v.running() && !v.launch.At.IsZero() && file.ModTime().After(v.launch.At):
		return fmt.Errorf("the parameters require TLS, but the %s node was started before it had its "+
			"certificate, and would be locked out; first raise database.restartGeneration alone", s.role)
	}
	return s.checkCertificate(parameters)
}

// needsCertificateFile reports whether a parameter that is on makes certificateFile essential.
func (s *service) needsCertificateFile(parameters map[string]string, on func(role, name string) bool) bool {
	needed := on(RoleManagement, "RequireTls") || on(RoleData, "RequireTls") || on(s.role, "RequireCertificate")
	return needed && certificateNames[s.role] != "" && !s.mayHaveOwnSearchPath(parameters)
}

// certificateFile returns the node's certificate in the default search path. It may not exist.
func (s *service) certificateFile() string { return s.tlsFile("cert") }

func (s *service) tlsFile(suffix string) string {
	dir := filepath.Join(os.Getenv("HOME"), "ndb-tls")
	own, common := filepath.Join(dir, certificateNames[s.role]+suffix), filepath.Join(dir, "ndb-node-"+suffix)
	if !exists(own) && exists(common) {
		return common
	}
	return own
}

// certificateExpiry returns when the certificate that the next start would load expires, or zero.
// NDB takes the CAs from the same file.
func (s *service) certificateExpiry() time.Time {
	return certchain.Expiry(certchain.Read(s.certificateFile()))
}

// checkCertificate fails if the node needs a certificate, and its files are unusable. A running
// node keeps its connections, but could not make new ones after a restart.
func (s *service) checkCertificate(parameters map[string]string) error {
	if !s.needsCertificateFile(parameters, func(role, name string) bool { return isOn(parameters, role, name) }) {
		return nil
	}
	if end := s.certificateExpiry(); !end.IsZero() && time.Now().After(end) {
		return fmt.Errorf("the certificate %s, or its CA, expired on %s; before you renew it, see docs/ndb/security.md",
			s.certificateFile(), end.Format(time.DateOnly))
	}
	return checkKeyPair(s.certificateFile(), s.tlsFile("private-key"))
}

// checkKeyPair fails if a certificate exists, and the node, which runs as the agent's user,
// certainly could not use it. NDB accepts some keys that Go cannot parse.
func checkKeyPair(certificate, key string) error {
	_, err := tls.LoadX509KeyPair(certificate, key)
	switch {
	case errors.Is(err, os.ErrPermission), errors.Is(err, os.ErrNotExist) && exists(certificate):
		return fmt.Errorf("TLS is required, but a file is unreadable (%w); restore it, with the database's user as its owner", err)
	case err != nil && strings.Contains(err.Error(), "does not match public key"): // crypto/tls has no type for it
		return fmt.Errorf("the key %s does not belong to %s; install both files together", key, certificate)
	}
	return nil
}

// tlsStatus returns the first expiry among the certificates that the node has loaded and would
// load, and the agent's client certificate. It returns nil if there is nothing to report.
func (s *service) tlsStatus(v snapshot) *model.TLSStatus {
	client := certchain.Expiry(certchain.Read(s.cfg.Extra[keyTLSCert]), certchain.Read(s.cfg.Extra[keyTLSCA])...)
	end := certchain.Earlier(s.certificateExpiry(), client)
	if v.running() {
		end = certchain.Earlier(end, v.launch.CertificateExpiry)
	}
	unverified := s.role == RoleData && v.running() && !isOn(v.launch.Parameters, RoleData, "RequireTls")
	if end.IsZero() && !unverified {
		return nil
	}
	return &model.TLSStatus{Ends: end, Unverified: unverified}
}

func isOn(parameters map[string]string, role, name string) bool {
	text, _ := configini.Params(model.ParametersOf(parameters, role)).Get(name)
	on, _ := configini.ParseBool(text) // checkConfig reports invalid values
	return on
}

// mayHaveOwnSearchPath reports whether the node's options could name another directory.
func (s *service) mayHaveOwnSearchPath(parameters map[string]string) bool {
	for name := range model.ParametersOf(parameters, s.role) {
		if strings.HasSuffix(strings.ReplaceAll(name, "_", "-"), "ndb-tls-search-path") {
			return true
		}
	}
	return s.role != RoleManagement && s.cfg.Extra[keyConfigFile] != ""
}
