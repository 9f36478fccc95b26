package bundle

import (
	"bytes"
	"encoding/json"
	"net/url"
	"os"
	"regexp"
	"strings"

	"ferryman/agent/config"
)

const redactedText = "(redacted)"

var (
	// secretKeys are fragments of key names whose values are redacted: database parameters such as
	// requirepass, the hashes of join tokens, and the signed payload, which is an encoded copy of
	// the desired state.
	secretKeys = []string{"pass", "secret", "token", "auth", "credential", "hash", "payload"}
	// userInfo matches the user name and password in a URL. query matches the query string, which
	// may contain a signature.
	userInfo = regexp.MustCompile(`([a-z][a-z0-9+.-]*://)[^/?#\s"']*@`)
	query    = regexp.MustCompile(`([a-z][a-z0-9+.-]*://[^\s"'?]*)\?[^\s"']*`)
	// said matches a secret in a line of text by the keyword that precedes it.
	said = regexp.MustCompile(`(?i)((?:(?:password|passwd|secret)["']?[=:]\s*|(?:token|credential)["']?=|` +
		`requirepass\s+|masterauth\s+|authorization:\s*bearer\s+)["']?)[^\s"',;]+`)
	// unitEnvironment matches an Environment= setting in a unit file, including continuation lines
	// and the comments between them.
	unitEnvironment = regexp.MustCompile(`(?m)^(\s*Environment\s*=)(?:.*\\\n(?:[ \t]*[#;].*\n)*)*.+`)
	// pemKey matches a PEM private key, and joinToken matches a join token.
	pemKey    = regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----`)
	joinToken = regexp.MustCompile(`fm1\.[0-9a-f]{16}\.[A-Za-z0-9_.-]+`)
)

// secrets are strings that must be redacted wherever they occur.
type secrets []string

// secretsOf returns the secrets in cfg and in the files that it names. A secret in an unreadable
// file is redacted only if it matches one of the patterns.
func secretsOf(cfg config.Config) secrets {
	var all secrets
	paths := []string{cfg.Database.PasswordFile, cfg.Source.TokenFile, cfg.JoinTokenFile}
	for _, db := range cfg.Services {
		paths = append(paths, db.PasswordFile)
	}
	for _, path := range paths {
		if path == "" {
			continue
		}
		raw, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		if s := strings.TrimSpace(string(raw)); s != "" {
			all = append(all, s)
		}
	}
	if u, err := url.Parse(cfg.Source.URL); err == nil {
		if s, ok := u.User.Password(); ok && s != "" {
			all = append(all, s)
		}
	}
	return all
}

// hide redacts the secrets in text, including their JSON- and URL-escaped forms, and anything else
// that looks like a secret.
func (s secrets) hide(text string) string {
	for _, secret := range s {
		for _, form := range []string{secret, quoted(secret, true), quoted(secret, false),
			url.QueryEscape(secret), url.PathEscape(secret)} {
			text = strings.ReplaceAll(text, form, redactedText)
		}
	}
	text = joinToken.ReplaceAllString(pemKey.ReplaceAllString(hideInURLs(text), redactedText), redactedText)
	return said.ReplaceAllString(unitEnvironment.ReplaceAllString(text, "${1}"+redactedText), "${1}"+redactedText)
}

// hideInURLs redacts the credentials and the query string of every URL in text.
func hideInURLs(text string) string {
	return query.ReplaceAllString(userInfo.ReplaceAllString(text, "${1}"+redactedText+"@"), "${1}?"+redactedText)
}

// quoted returns the JSON encoding of s without the surrounding quotes.
func quoted(s string, html bool) string {
	var out strings.Builder
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(html)
	if err := e.Encode(s); err != nil {
		return s // encoding a string cannot fail
	}
	return strings.TrimSuffix(strings.TrimPrefix(out.String(), `"`), "\"\n")
}

// redacted returns the JSON encoding of data, with values that look like secrets redacted.
func redacted(data any) ([]byte, error) {
	plain, err := json.Marshal(data)
	if err != nil {
		return nil, err
	}
	decode := json.NewDecoder(bytes.NewReader(plain))
	decode.UseNumber() // float64 cannot represent every Raft log index
	var v any
	if err := decode.Decode(&v); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	encode := json.NewEncoder(&out)
	encode.SetEscapeHTML(false)
	encode.SetIndent("", "  ")
	err = encode.Encode(redact(v))
	return out.Bytes(), err
}

func redact(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for key, value := range v {
			if text, ok := value.(string); ok && text != "" && isSecretKey(key) {
				v[key] = redactedText
				continue
			}
			v[key] = redact(value)
		}
	case []any:
		for i := range v {
			v[i] = redact(v[i])
		}
	case string:
		return hideInURLs(v)
	}
	return v
}

func isSecretKey(key string) bool {
	key = strings.ToLower(key)
	for _, s := range secretKeys {
		if strings.Contains(key, s) {
			return true
		}
	}
	return false
}
