package identity

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"ferryman/internal/text"
)

// ErrBadToken means that the input is not a complete join token.
var ErrBadToken = errors.New("invalid join token")

const tokenVersion = "fm1"

// Token lets one new node join. It contains an ID, a secret, and the fingerprint of the cluster's
// CA, with which the node authenticates the cluster before it reveals the secret.
//
// The printed form is fm1.<id>.<secret>.<pin>. Anyone who has it can join the cluster, so treat it
// as a password until it is used or expires.
type Token struct {
	ID     string            // not secret; names the token in events and lists
	secret [32]byte          // random
	Pin    [sha256.Size]byte // SHA-256 of the CA certificate
}

// NewToken generates a token for the CA's cluster.
func NewToken(ca *CA) Token { return newToken(ca.Pin()) }

// NewToken generates a token for this node's cluster.
func (id *Identity) NewToken() Token { return newToken(sha256.Sum256(id.current().authorities[0].Raw)) }

func newToken(pin [sha256.Size]byte) Token {
	id := make([]byte, 8)
	rand.Read(id) // never fails
	t := Token{ID: hex.EncodeToString(id), Pin: pin}
	rand.Read(t.secret[:])
	return t
}

// Encode returns the complete token, including its secret. String shows only the ID.
func (t Token) Encode() string {
	b64 := base64.RawURLEncoding
	return strings.Join([]string{tokenVersion, t.ID, b64.EncodeToString(t.secret[:]), b64.EncodeToString(t.Pin[:])}, ".")
}

// String returns the token without its secret.
func (t Token) String() string { return tokenVersion + "." + t.ID + ".…" }

// GoString returns the token without its secret.
func (t Token) GoString() string { return t.String() }

// Hash returns the hexadecimal hash of the secret that the cluster stores. The secret has 256
// random bits, so plain SHA-256 suffices.
func (t Token) Hash() string {
	h := sha256.Sum256(t.secret[:])
	return hex.EncodeToString(h[:])
}

// ParseToken parses a printed token. Its errors never include any part of the input.
func ParseToken(s string) (Token, error) {
	if decoded, err := text.Decode([]byte(s)); err == nil {
		s = string(decoded)
	}
	parts := strings.Split(strings.TrimSpace(s), ".")
	if len(parts) != 4 {
		return Token{}, fmt.Errorf("%w: the join token has %d dot-separated parts, but must have the "+
			"form %s.<id>.<secret>.<pin>; check that it was copied completely", ErrBadToken, len(parts), tokenVersion)
	}
	if parts[0] != tokenVersion {
		return Token{}, fmt.Errorf("%w: the join token does not begin with %s", ErrBadToken, tokenVersion)
	}
	t := Token{ID: parts[1]}
	if b, err := hex.DecodeString(t.ID); err != nil || len(b) != 8 || t.ID != hex.EncodeToString(b) {
		return Token{}, fmt.Errorf("%w: the join token's second part is not a valid ID", ErrBadToken)
	}
	if !decode32(parts[2], &t.secret) {
		return Token{}, fmt.Errorf("%w: the join token's third part is not a valid secret; check that "+
			"it was copied completely", ErrBadToken)
	}
	if !decode32(parts[3], &t.Pin) {
		return Token{}, fmt.Errorf("%w: the join token's last part is not a valid fingerprint; check "+
			"that it was copied completely",
			ErrBadToken)
	}
	return t, nil
}

func decode32(s string, to *[32]byte) bool {
	b, err := base64.RawURLEncoding.Strict().DecodeString(s)
	if err != nil || len(b) != len(to) {
		return false
	}
	copy(to[:], b)
	return true
}

// Proof returns a proof of knowledge of the token with this hash. The proof is bound to one TLS
// connection, so it cannot be relayed, and to one side, so it cannot be reflected.
func Proof(hash, side string, on tls.ConnectionState) ([]byte, error) {
	bound, err := on.ExportKeyingMaterial("EXPORTER-ferryman-join", nil, sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("cannot authenticate with the join token: %w", err)
	}
	mac := hmac.New(sha256.New, []byte(hash))
	mac.Write([]byte(side))
	mac.Write(bound)
	return mac.Sum(nil), nil
}

// Proves reports whether a proof was made by the given side of this connection.
func Proves(proof []byte, hash, side string, on tls.ConnectionState) bool {
	want, err := Proof(hash, side, on)
	return err == nil && hmac.Equal(proof, want)
}

// The sides of an enrollment.
const (
	Newcomer = "newcomer"
	Member   = "member"
)

// The sides of an invitation, which precedes the enrollment.
const (
	Guest = "guest"
	Host  = "host"
)

// SecretsKey returns the Proof key for fetching secrets. It cannot be derived from the stored Hash.
func (t Token) SecretsKey() string {
	mac := hmac.New(sha256.New, t.secret[:])
	mac.Write([]byte("secrets"))
	return hex.EncodeToString(mac.Sum(nil))
}

// MeetConfig returns a TLS configuration for enrollment that accepts any server. The server must
// then prove that it knows the token.
func (t Token) MeetConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}
}
