package redis

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// pathDirectives lists the directives whose first argument is a path. The server opens these after
// reading its whole configuration, so a relative path is relative to dir.
var pathDirectives = []string{
	"aclfile", "loadmodule", "tls-ca-cert-dir", "tls-ca-cert-file", "tls-cert-file", "tls-client-cert-file",
	"tls-client-key-file", "tls-dh-params-file", "tls-key-file",
}

// withAbsolutePaths returns a copy of lines with relative file paths resolved against dir.
func withAbsolutePaths(lines []directive, dir string) []directive {
	lines = slices.Clone(lines)
	for i, d := range lines {
		if slices.Contains(pathDirectives, d.name) && len(d.args) > 0 && d.args[0] != "" && !filepath.IsAbs(d.args[0]) {
			lines[i].args = slices.Concat([]string{filepath.Join(dir, d.args[0])}, d.args[1:])
		}
	}
	return lines
}

// unsafeLines returns the lines that would lock out the agent and the replicas, or admit anyone.
func (e *Engine) unsafeLines(lines []directive) []Change {
	var wrong []Change
	refuse := func(d directive, why string) {
		wrong = append(wrong, Change{At: d.at, Line: d.String(), Why: why, Refused: true})
	}
	_, port, _ := net.SplitHostPort(e.cfg.Bind())
	if d, ok := lastDirective(lines, "tls-port"); ok && e.cfg.Extra[TLSCA] == "" && d.value() == port {
		refuse(d, "database.address uses the TLS port (tls-port), so the agent and the replicas must "+
			"connect with TLS; set database.tls_ca_file")
	}
	if d, ok := lastDirective(lines, "aclfile"); ok && e.cfg.CurrentPassword() != "" && d.value() != "" && !namesDefault(d.value()) {
		refuse(d, "Redis ignores requirepass when an ACL file is used, and this file does not define the "+
			"user default, which would then need no password; add `user default on >PASSWORD ~* &* "+
			"+@all`, or `user default off` if all clients have their own users")
	}
	return wrong
}

// namesDefault reports whether an ACL file defines the user default. It returns true for an
// unreadable file, which the server reports itself.
func namesDefault(path string) bool {
	raw, err := os.ReadFile(path)
	if err != nil {
		return true
	}
	for line := range strings.Lines(string(raw)) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == "user" && words[1] == "default" {
			return true
		}
	}
	return false
}

// checkTLSPort returns a reason if the parameter tls-port would move the server off its cluster
// address.
func (e *Engine) checkTLSPort(parameters map[string]string) string {
	_, port, _ := net.SplitHostPort(e.cfg.Bind())
	for name, value := range parameters {
		if strings.EqualFold(name, "tls-port") && e.cfg.Extra[TLSCA] != "" && value != port {
			return fmt.Sprintf("parameter %s is managed by Ferryman: %s", name, rules["tls-port"].why)
		}
	}
	return ""
}
