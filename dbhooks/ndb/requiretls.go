package ndb

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/model"
)

// certificateNames are the files in which NDB's nodes look for their certificates, by role. Each
// falls back to ndb-node-cert.
var certificateNames = map[string]string{
	RoleManagement: "ndb-mgm-server-cert", RoleData: "ndb-data-node-cert", RoleSQL: "ndb-api-cert",
}

// checkTLS fails if the parameters begin to require TLS, and this service or its agent could not
// comply. NDB distributes the requirement before any node has tried it.
func (s *service) checkTLS(v snapshot, parameters map[string]string) error {
	begins := func(role, name string) bool {
		return isOn(parameters, role, name) && !isOn(v.stored.Parameters, role, name)
	}
	management := begins(RoleManagement, "RequireTls")
	if management && s.cfg.Extra[keyTLSCA] == "" {
		return fmt.Errorf("RequireTls would lock this agent out of the management nodes; set %s, %s and %s "+
			"for its services, and restart it", keyTLSCA, keyTLSCert, keyTLSKey)
	}
	needed := management || begins(RoleData, "RequireTls") || begins(s.role, "RequireCertificate")
	if !needed || certificateNames[s.role] == "" || s.mayHaveOwnSearchPath(parameters) {
		return nil
	}
	dir := filepath.Join(os.Getenv("HOME"), "ndb-tls")
	file, err := os.Stat(filepath.Join(dir, certificateNames[s.role]))
	if err != nil {
		file, _ = os.Stat(filepath.Join(dir, "ndb-node-cert"))
	}
	switch {
	case file == nil:
		return fmt.Errorf("the parameters require TLS, but the %s node has no certificate (%w); create it "+
			"with ndb_sign_keys", s.role, err)
	case v.running() && !v.launch.At.IsZero() && file.ModTime().After(v.launch.At):
		return fmt.Errorf("the parameters require TLS, but the %s node was started before it had its "+
			"certificate, and would be locked out; first raise database.restartGeneration alone", s.role)
	}
	return nil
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
