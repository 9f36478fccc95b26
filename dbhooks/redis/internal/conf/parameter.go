package conf

import (
	"path/filepath"
	"slices"
	"strings"
)

// multiArgument lists the directives that take several arguments. A parameter gives them as one
// string, as CONFIG SET does.
var multiArgument = []string{
	"bind", "client-output-buffer-limit", "latency-tracking-info-percentiles", "oom-score-adj-values", "save",
	"shutdown-on-sigint", "shutdown-on-sigterm",
}

// Parameter converts a parameter of the desired state to a directive. Quotes mean the same as in
// redis.conf.
func Parameter(name, value string) Directive {
	d := Directive{Name: strings.ToLower(name), Args: []string{value}}
	words, err := splitArgs(value)
	if err != nil {
		words = strings.Fields(value)
	}
	switch {
	case len(words) > 0 && slices.Contains(multiArgument, d.Name), len(words) == 1 && strings.ContainsRune(`"'`, rune(value[0])):
		d.Args = words
	case slices.Contains(multiArgument, d.Name):
		d.Args = []string{""}
	}
	return d
}

// SettingsOf returns the parameters as CONFIG SET takes them. It omits appendonly, which the engine
// enables separately once the server has data.
func SettingsOf(parameters map[string]string) map[string]string {
	wanted := map[string]string{}
	for name, value := range parameters {
		if d := Parameter(name, value); d.Name != "appendonly" {
			wanted[d.Name] = d.Value()
		}
	}
	return wanted
}

// PathDirectives lists the directives whose first argument is a path. The server opens these after
// reading its whole configuration, so a relative path is relative to dir.
var PathDirectives = []string{
	"aclfile", "loadmodule", "tls-ca-cert-dir", "tls-ca-cert-file", "tls-cert-file", "tls-client-cert-file",
	"tls-client-key-file", "tls-dh-params-file", "tls-key-file",
}

// WithAbsolutePaths returns a copy of lines with relative file paths resolved against dir.
func WithAbsolutePaths(lines []Directive, dir string) []Directive {
	lines = slices.Clone(lines)
	for i, d := range lines {
		if slices.Contains(PathDirectives, d.Name) && len(d.Args) > 0 && d.Args[0] != "" && !filepath.IsAbs(d.Args[0]) {
			lines[i].Args = slices.Concat([]string{filepath.Join(dir, d.Args[0])}, d.Args[1:])
		}
	}
	return lines
}
