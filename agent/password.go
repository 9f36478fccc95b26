package agent

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"unicode"

	"ferryman"
	"ferryman/agent/text"
)

// maxPassword is more than any password is long, in bytes.
const maxPassword = 512

// readPassword reads the database's password from a file of one line. An error
// never holds any of it.
func readPassword(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("database.password_file: %w", err)
	}
	defer file.Close()
	raw, err := io.ReadAll(io.LimitReader(file, maxPassword+1))
	if err != nil {
		return "", fmt.Errorf("database.password_file: %w", err)
	}
	decoded, err := text.Decode(raw)
	password := strings.TrimRight(string(decoded), "\r\n")
	// It ends up in the databases' own files of lines.
	if err != nil || password == "" || len(raw) > maxPassword || strings.ContainsFunc(password, func(r rune) bool { return unicode.IsControl(r) && r != '\t' }) {
		return "", fmt.Errorf("%w: database.password_file: %s does not hold a password: one line without control characters, at most %d bytes", ferryman.ErrInvalid, path, maxPassword)
	}
	return password, nil
}

// passwordReader returns a dbhooks.Config.ReadPassword for path, which held last when it was read.
// The file is briefly empty or missing while an operator replaces it.
func passwordReader(path, last string) func() (string, error) {
	var mu sync.Mutex
	return func() (string, error) {
		mu.Lock()
		defer mu.Unlock()
		password, err := readPassword(path)
		if err == nil {
			last = password
		}
		return last, err
	}
}
