// Package scram computes what PostgreSQL stores for a password. A statement that sets a password
// sends only that, because the server may log it.
package scram

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
)

// defaultIterations is PostgreSQL's default.
const defaultIterations = 4096

// New returns a verifier of an ASCII password, with a random salt.
func New(password string) (string, error) {
	return Verifier(password, []byte(rand.Text()), defaultIterations)
}

// Verifier returns the verifier of an ASCII password (RFC 5803).
func Verifier(password string, salt []byte, iterations int) (string, error) {
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	stored, encode := sha256.Sum256(key("Client Key")), base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode(salt), encode(stored[:]), encode(key("Server Key"))), err
}
