// Package workdir reads and writes the engine's files in a service's data directory.
package workdir

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// Dir is a service's data directory, with the configuration of that service.
type Dir struct {
	Product product.Product
	Role    string
	Cfg     dbhooks.Config
}

const OptionsHeader = "# Written by Ferryman before each start.\n"

// The engine's files in the data directory.
const (
	SettingsFile   = files.ParametersName
	LaunchFile     = "ferryman-launch.json"
	RESTConfigFile = "ferryman-rest.json"
	OptionFile     = "ferryman.cnf" // also identifies the process, which names it in its arguments
	// CertificateFile has the certificate that Ferryman has issued, the trusted CAs and the key.
	CertificateFile = TLSDir + "/node.pem"
	TLSDir          = "tls"
)

// HasCertificate reports whether Ferryman has issued a certificate for the node. The node, the
// tools and the agent then use it, also in a cluster that was handed back and adopted again.
func (s *Dir) HasCertificate() bool {
	_, err := os.Stat(s.Path(CertificateFile))
	return err == nil
}

// WriteOptions writes the only option file that the server reads.
func (s *Dir) WriteOptions(mysqld map[string]string) error {
	return s.WriteFile(OptionFile, s.FormatOptions(mysqld))
}

// FormatOptions returns an option file in which the given options of mysqld override config_file.
func (s *Dir) FormatOptions(mysqld map[string]string) []byte {
	text := []byte(OptionsHeader)
	if own := s.Cfg.Extra[option.KeyConfigFile]; own != "" && s.Role != product.RoleManagement {
		text = fmt.Appendf(text, "!include %s\n", own)
	}
	if s.HasCertificate() { // all of NDB's programs read this group
		text = fmt.Appendf(text, "[mysql_cluster]\nndb-tls-search-path=%s\nndb-mgm-tls=strict\n", option.QuoteOption(s.Path(TLSDir)))
	}
	if len(mysqld) > 0 {
		text = append(text, "[mysqld]\n"...)
	}
	for _, name := range slices.Sorted(maps.Keys(mysqld)) {
		text = fmt.Appendf(text, "%s=%s\n", name, option.QuoteOption(mysqld[name]))
	}
	return text
}

// IsOwn reports whether args are those of a command from this engine.
func (s *Dir) IsOwn(args []string) bool {
	return slices.Contains(args, s.DefaultsFlag()) || slices.Contains(args, s.Path(RESTConfigFile))
}

func (s *Dir) DefaultsFlag() string { return "--defaults-file=" + s.Path(OptionFile) }

// ReadRecord leaves v unchanged if the file does not exist.
func (s *Dir) ReadRecord(name string, v any) error { return files.ReadJSON(s.Path(name), v) }

func (s *Dir) WriteRecord(name string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.WriteFile(name, append(raw, '\n'))
}

// WriteFile replaces a file in the data directory, unless it is unchanged.
func (s *Dir) WriteFile(name string, content []byte) error {
	return files.Ensure(s.Path(name), content, 0o600)
}

func (s *Dir) CommonTraits(ops ...model.Op) model.Traits {
	return model.Traits{
		Tiers: s.Product.Tiers(), Roles: s.Product.Roles(), MaxDownPerGroup: 1,
		Ops: append(ops, model.OpConfigure, model.OpPreflight),
	}
}

func (s *Dir) Path(name string) string { return filepath.Join(s.Cfg.Dir, name) }

func (s *Dir) Unsupported(op model.Op) error {
	return fmt.Errorf("%s on a %s node: %w", op, s.Role, model.ErrUnsupported)
}

// Notes returns the warnings in a record, which an operator deletes after acting on them.
func (s *Dir) Notes(name string) (all []string) {
	if err := s.ReadRecord(name, &all); err != nil {
		return []string{err.Error()}
	}
	for i := range all {
		all[i] += ", then delete " + s.Path(name)
	}
	return all
}
