package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"ferryman/internal/host/atomicfile"
)

// The files in a node's certificate directory.
const (
	caFile    = "ca.crt"
	caKeyFile = "ca.key" // only on nodes that may sign
	certFile  = "node.crt"
	keyFile   = "node.key"
)

// Exists reports whether dir contains a node certificate. A node without one must enroll first.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, certFile))
	return err == nil
}

// WriteNode writes the CA certificate, the node certificate and the node key (mode 0600), all in
// PEM, after checking that they match. The node certificate is written last, so [Exists] stays
// false after a crash in between.
func WriteNode(dir string, caPEM, certPEM, keyPEM []byte) error {
	if _, err := parseMaterial(caPEM, certPEM, keyPEM); err != nil {
		return fmt.Errorf("write certificates to %s: %w", dir, err)
	}
	if err := makeDir(dir); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, keyFile), keyPEM, 0o600); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, caFile), caPEM, 0o644); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, certFile), certPEM, 0o644)
}

// makeDir creates a private directory. An existing one keeps its mode.
func makeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot create the certificate directory: %w", err)
	}
	return nil
}

func readPublic(path string) ([]byte, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, unreadable(path, err)
	}
	return b, nil
}

// readKey reads a private key and rejects one that other users can access.
func readKey(path string) ([]byte, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, unreadable(path, err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, unreadable(path, err)
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return nil, fmt.Errorf("private key %s has mode %04o and is accessible to other users; "+
			"run chmod 0600 %s, and replace the key if this host is shared", path, mode, path)
	}
	return b, nil
}

// unreadable adds the file's mode and owner and the process's user to a permission error.
func unreadable(path string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("read certificates: %w", err)
	}
	info, statErr := os.Stat(path)
	if statErr != nil {
		return fmt.Errorf("cannot read certificates: this process (uid %d) cannot access directory %s: %w",
			os.Geteuid(), filepath.Dir(path), err)
	}
	return fmt.Errorf("cannot read certificates: %s has mode %04o%s, but this process runs as uid %d: %w",
		path, info.Mode().Perm(), owner(info), os.Geteuid(), err)
}

func owner(info fs.FileInfo) string {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return fmt.Sprintf(" and owner %d:%d", st.Uid, st.Gid)
	}
	return ""
}
