package redact

import (
	"net/url"
	"regexp"
	"strings"
)

// Secrets are known secrets of one host. Its methods are for files that go to third parties. They
// remove these secrets wherever they occur, and in doubt remove more than Text and JSON do.
type Secrets []string

var (
	// broadRules also match some ordinary sentences.
	broadRules = []rule{
		// A unit file's setting, with its continuation lines and the comments between them.
		newRule("environment", `(?m)^(\s*Environment\s*=)(?:.*\\\n(?:[ \t]*[#;].*\n)*)*.+`, "${1}"+Mark),
		newRule("pass secret auth", `(?i)((?:(?:password|passwd|secret)["']?[=:]\s*|(?:requirepass|masterauth)\s+)`+
			`["']?)[^\s"',;]+`, "${1}"+Mark),
		newRule("password", `(?i)(\bpassword\s+)'(?:[^'\n]|'')*'`, "${1}"+Mark), // in SQL
	}
	broadKey = regexp.MustCompile(`(?i)pass|secret|token|auth|credential|hash|payload`)
)

// Text returns a log or another text file without secrets.
func (s Secrets) Text(text string) string {
	for _, secret := range s {
		for _, encoded := range []string{quote(secret, true), quote(secret, false)} {
			text = strings.ReplaceAll(text, encoded[1:len(encoded)-1], Mark)
		}
		for _, form := range []string{secret, url.QueryEscape(secret), url.PathEscape(secret)} {
			text = strings.ReplaceAll(text, form, Mark)
		}
	}
	return apply(broadRules, Text(text))
}

// JSON returns a JSON document without secrets.
func (s Secrets) JSON(raw []byte) []byte {
	return mapStrings(raw, func(at place, value string) string {
		if value != "" && broadKey.MatchString(at.key) {
			return Mark
		}
		return field(at, s.Text(value))
	})
}
