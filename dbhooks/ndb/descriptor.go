package ndb

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// The roles, in the order in which they start and are upgraded.
const (
	RoleManagement = product.RoleManagement
	RoleData       = product.RoleData
	RoleSQL        = product.RoleSQL
	RoleREST       = product.RoleREST
)

// Descriptor describes the engine for MySQL NDB Cluster to the agent.
func Descriptor() engine.Descriptor { return describe(product.NDB) }

// RonDBDescriptor describes the engine for RonDB to the agent.
func RonDBDescriptor() engine.Descriptor { return describe(product.RonDB) }

func describe(p product.Product) engine.Descriptor {
	return engine.Descriptor{
		Name:  p.Name,
		Title: p.Title,
		New: func(_ context.Context, cfg dbhooks.Config, _ string) (dbhooks.Engine, error) {
			return newEngine(p, cfg)
		},
		Roles:          p.Roles(),
		CheckParameter: checkParameter,
		CheckRole:      option.CheckRole,
		CheckRoles: func(s model.State, next model.Database) []error {
			return append(checkRESTRole(p, s, next), checkGrowth(p, s, next)...)
		},
		SecuresNodes:     func(db model.Database, format uint32) bool { return securesNodes(p, db, format) },
		BackupsNeedProof: p.RonDB,
		BackupRole:       RoleData,
		Installed:        func(string) []engine.Installation { return installations(p) },
		LogFiles:         logFiles,
		Keys: []string{
			option.KeyConfigFile, "password_file", option.KeyConnect,
			option.KeyTLSCA, option.KeyTLSCert, option.KeyTLSKey, option.KeyTLSServerName,
		},
		Validate: func(s engine.Service, c engine.Checker) { validate(p, s, c) },
	}
}

// securesNodes reports whether all roles of a new cluster run a release that has TLS, and the
// parameters leave TLS to Ferryman.
func securesNodes(p product.Product, db model.Database, format uint32) bool {
	firstWithTLS := "8.3.0"
	if p.RonDB {
		firstWithTLS = "24.10.0"
	}
	for role := range db.Roles {
		_, chosen := configini.Params(model.ParametersOf(db.Target().Parameters, role)).Get(option.RequireTLS)
		if chosen || product.CompareVersions(db.Target().For(role).Version, firstWithTLS) < 0 {
			return false
		}
	}
	return !p.RonDB || format >= model.FormatRonDB
}

// logFiles returns a management node's cluster log and a data node's error log. Everything else is
// in the servers' output.
func logFiles(s engine.Service) (paths []string) {
	for _, pattern := range []string{"ndb_*_cluster.log", "ndb_*_error.log"} {
		found, _ := filepath.Glob(filepath.Join(s.Dir, pattern)) // an odd directory has no matches
		paths = append(paths, found...)
	}
	return paths
}

func newEngine(p product.Product, cfg dbhooks.Config) (dbhooks.Engine, error) {
	s := local.New(p, cfg)
	switch {
	case s.Role == RoleManagement:
		return newManagementNode(s), nil
	case s.Role == RoleData:
		return newDataNode(s), nil
	case s.Role == RoleSQL:
		return newSQLNode(s), nil
	case s.Role == RoleREST && p.RonDB:
		return &restServer{Service: s}, nil
	}
	return nil, fmt.Errorf("%w: a service of engine %s needs one of these tiers: %s",
		model.ErrInvalid, p.Name, strings.Join(p.Tiers(), ", "))
}

func validate(p product.Product, s engine.Service, c engine.Checker) {
	role := s.Settings[option.KeyTier]
	if !slices.Contains(p.Tiers(), role) {
		c.Errorf(option.KeyTier, "%q: the tier must be one of %s", role, strings.Join(p.Tiers(), ", "))
		return
	}
	for _, key := range []struct {
		name  string
		roles []string
	}{
		{"username", []string{RoleSQL}},
		{"password_file", []string{RoleSQL}},
		{option.KeyConnect, []string{RoleData, RoleSQL}},
		{option.KeyConfigFile, []string{RoleManagement, RoleData, RoleSQL}},
		{"listen", []string{RoleManagement, RoleSQL, RoleREST}},
	} {
		if s.Settings[key.name] != "" && !slices.Contains(key.roles, role) {
			c.Errorf(key.name, "this key does not apply to tier %s; remove it", role)
		}
	}
	if role == RoleSQL && s.Settings["password_file"] == "" {
		c.Errorf("password_file", "this key is required for tier sql, so that the administrator's "+
			"account has a password")
	}
}

// checkParameter rejects the parameters that Ferryman sets itself, and text that would change the
// structure of a generated file.
func checkParameter(role, name, value string) error {
	valid := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_-.", r)
	}
	switch {
	case name == "" || strings.ContainsFunc(name, func(r rune) bool { return !valid(r) }):
		return fmt.Errorf("%q is not a parameter name; only letters, digits and _.- are allowed", name)
	case strings.ContainsAny(value, "\r\n\x00"):
		return fmt.Errorf("the value of %s must be a single line", name)
	case role == RoleREST:
		return checkRESTParameter(name)
	case role == RoleSQL && option.IsPoolParameter(name):
		return option.CheckPoolSize(name, value)
	case role == RoleSQL && option.IsServerOption(name):
		return option.CheckServerOption(name)
	case configini.Reserved(name) || strings.EqualFold(name, "Dedicated"):
		return fmt.Errorf("%s cannot be set, because Ferryman derives it from the cluster's layout", name)
	}
	return nil
}

// installations returns a service of each role, in the units that Ferryman's own package provides.
func installations(p product.Product) (all []engine.Installation) {
	ports := map[string]int{RoleManagement: 1186, RoleData: 11860, RoleSQL: 3306, RoleREST: 4406}
	for _, role := range p.Tiers() {
		all = append(all, engine.Installation{
			Tier: role, Unit: "ferryman-ndb@" + role + ".service", User: "mysql", Port: ports[role],
			Settings: map[string]string{"data_dir": "/var/lib/ndb/" + role}, NeedsPassword: role == RoleSQL,
		})
	}
	return all
}

// ReleaseVersion returns the version of the unpacked release in home.
func ReleaseVersion(ctx context.Context, home string) (string, error) {
	return (&binaries.Locator{Dir: &workdir.Dir{Role: RoleManagement}}).ReleaseVersion(ctx, home)
}

// CompareVersions orders versions such as 9.7.2 by their numbers.
func CompareVersions(a, b string) int { return product.CompareVersions(a, b) }
