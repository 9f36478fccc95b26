package onhost

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/dbhooks"
	"ferryman/internal/text/redact"
)

// BundleWriter collects the files of a debug bundle. Secrets are redacted as files are added.
type BundleWriter struct {
	// FileName is the default name of the tarball.
	FileName string
	// Missing says what could not be collected.
	Missing []error

	at      time.Time
	secrets redact.Secrets
	lines   int // if positive, how many lines to keep from the end of each text
	files   []file
}

type file struct {
	name string
	raw  []byte
}

// text adds raw as a file, with secrets redacted. If err is not nil, it records the file as
// missing.
func (b *BundleWriter) text(name string, raw []byte, err error) {
	if err != nil {
		b.Missing = append(b.Missing, fmt.Errorf("%s: %w", name, err))
		return
	}
	if b.lines > 0 {
		raw = lastLines(raw, b.lines)
	}
	b.files = append(b.files, file{name, []byte(b.secrets.Text(string(raw)))})
}

// data adds the redacted JSON encoding of data.
func (b *BundleWriter) data(name string, data any, err error) {
	var out bytes.Buffer
	if err == nil {
		encoder := json.NewEncoder(&out)
		encoder.SetEscapeHTML(false)
		encoder.SetIndent("", "  ")
		err = encoder.Encode(data)
	}
	if err != nil {
		b.text(name, nil, err)
		return
	}
	b.files = append(b.files, file{name, b.secrets.JSON(out.Bytes())})
}

// maxTail is the number of bytes collected from the end of a log file.
const maxTail = 1 << 20

// tail adds the last maxTail bytes of a log file.
func (b *BundleWriter) tail(name, path string) {
	var raw []byte
	f, err := os.Open(path)
	if err == nil {
		defer f.Close()
		raw, err = readTail(f)
	}
	b.text(name, raw, err)
}

func readTail(f *os.File) ([]byte, error) {
	if info, err := f.Stat(); err == nil && info.Size() > maxTail {
		if _, err := f.Seek(-maxTail, io.SeekEnd); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, maxTail))
}

// Write writes the bundle as a compressed tarball.
func (b *BundleWriter) Write(w io.Writer) error {
	if len(b.Missing) > 0 {
		b.files = append(b.files, file{"missing.txt", []byte(b.secrets.Text(errors.Join(b.Missing...).Error() + "\n"))})
	}
	zip := gzip.NewWriter(w)
	archive := tar.NewWriter(zip)
	for _, f := range b.files {
		h := tar.Header{Typeflag: tar.TypeReg, Name: "ferryman-debug/" + f.name, Mode: 0o600,
			Size: int64(len(f.raw)), ModTime: b.at}
		if err := archive.WriteHeader(&h); err != nil {
			return err
		}
		if _, err := archive.Write(f.raw); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), zip.Close())
}

// secretsOf returns the secrets in cfg and in the files that it names. A secret in an unreadable
// file is redacted only if it matches a pattern.
func secretsOf(cfg config.Config) redact.Secrets {
	var all redact.Secrets
	paths := []string{cfg.Database.PasswordFile, cfg.Source.TokenFile, cfg.JoinTokenFile, cfg.DNS.KeyFile}
	for _, db := range cfg.All() {
		if rotated, err := database.Password(db); err == nil {
			all = append(all, rotated)
		}
	}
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
