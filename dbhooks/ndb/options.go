package ndb

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// isServerOption reports whether a parameter of the sql role belongs in my.cnf. The others, whose
// names are capitalized, belong in the [mysqld default] section of config.ini.
func isServerOption(name string) bool { return name != "" && (name[0] < 'A' || name[0] > 'Z') }

// reservedOptions follow from the topology or from agent.yaml, or would remove the passwords.
var reservedOptions = []string{
	"basedir", "bind-address", "daemonize", "datadir", "grant-tables", "init-file", "initialize",
	"initialize-insecure", "ndb-cluster-connection-pool", "ndb-cluster-connection-pool-nodeids",
	"ndb-connectstring", "ndb-mgmd-host", "ndb-nodeid", "ndbcluster", "networking", "pid-file", "port",
	"socket", "user",
}

// plainOption returns one name for all spellings of an option.
func plainOption(name string) string {
	return strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(name), "_", "-"), "loose-")
}

func checkServerOption(name string) error {
	plain := plainOption(name)
	for _, prefix := range []string{"skip-", "disable-", "enable-"} {
		plain = strings.TrimPrefix(plain, prefix)
	}
	if slices.Contains(reservedOptions, plain) {
		return fmt.Errorf("%s cannot be set, because Ferryman manages that option", name)
	}
	return nil
}

// writeOptions writes the only option file that the server reads.
func (s *service) writeOptions(mysqld map[string]string) error {
	return s.writeFile(optionFile, s.formatOptions(mysqld))
}

const optionsHeader = "# Written by Ferryman before each start.\n"

// formatOptions returns an option file in which the given options of mysqld override config_file.
func (s *service) formatOptions(mysqld map[string]string) []byte {
	text := []byte(optionsHeader)
	if own := s.cfg.Extra[keyConfigFile]; own != "" && s.role != RoleManagement {
		text = fmt.Appendf(text, "!include %s\n", own)
	}
	if len(mysqld) > 0 {
		text = append(text, "[mysqld]\n"...)
	}
	for _, name := range slices.Sorted(maps.Keys(mysqld)) {
		text = fmt.Appendf(text, "%s=%s\n", name, quoteOption(mysqld[name]))
	}
	return text
}

// quoteOption quotes a value for an option file.
func quoteOption(value string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value) + `"`
}
