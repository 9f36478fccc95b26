package bundle

import (
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"ferryman/agent/config"
	"ferryman/dbhooks"
	"ferryman/internal/text/redact"
)

// secretsOf returns the secrets in cfg and in the files that it names. A secret in an unreadable
// file is redacted only if it matches a pattern.
func secretsOf(cfg config.Config) redact.Secrets {
	var all redact.Secrets
	paths := []string{cfg.Database.PasswordFile, cfg.Source.TokenFile, cfg.JoinTokenFile}
	for _, db := range cfg.Services {
		paths = append(paths, db.PasswordFile)
	}
	if dir := cfg.Backups.SecretsDir; dir != "" {
		for _, name := range []string{dbhooks.EncryptionKeyFile, dbhooks.AccessKeyIDFile, dbhooks.SecretKeyFile} {
			ofOthers, _ := fs.Glob(os.DirFS(dir), "*/"+name) // the pattern is valid
			for _, path := range append(ofOthers, name) {
				paths = append(paths, filepath.Join(dir, path))
			}
		}
	}
	for _, path := range paths {
		raw, _ := os.ReadFile(path)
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
