package apiserver

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"strings"
	"time"

	"ferryman/internal/host/hostfs"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// KeyringFile is the name of Fleet.Keyring in the server's data directory.
const KeyringFile = "keyring.json"

// keyring lets a restored server recognize its clusters. Its Key is empty on a server that has no
// recovery file.
type keyring struct{ unattended.Keyring }

// clusterRecord is what the server must know of a cluster, and cannot learn from its state.
type clusterRecord struct {
	Token string `json:"token"`
	// Setup is nil unless the cluster's hosts set themselves up.
	Setup *setup `json:"setup,omitempty"`
}

func (s *setups) keyring() (k keyring, err error) {
	if err = hostfs.ReadJSON(s.config.Fleet.Keyring, &k); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return k, err
}

// newToken returns a cluster's token. Those that the key derives sort by the time of their issue.
func (k keyring) newToken(cluster string, now time.Time) string {
	if k.Key == "" {
		return rand.Text() + rand.Text()
	}
	return k.token(cluster, fmt.Sprintf("%016x", now.UnixNano()))
}

func (k keyring) token(cluster, issued string) string {
	return issued + "." + hex.EncodeToString(k.Derive("token", cluster, issued))
}

// recognize reports whether the cluster has had this token, which may be revoked by now. issued is
// empty for a token that is older than the key.
func (k keyring) recognize(cluster, token string) (issued string, ok bool) {
	if issued, _, _ = strings.Cut(token, "."); k.Key != "" && equal(token, k.token(cluster, issued)) {
		return issued, true
	}
	r, err := k.open(cluster, k.Records[cluster])
	return "", err == nil && token != "" && equal(token, r.Token)
}

// escrowKey depends only on the name, so a cluster's replacement gets the same, and a copy another.
func (k keyring) escrowKey(cluster string) []byte {
	return fmt.Appendf(nil, "%x\n", k.Derive("escrow", cluster))
}

func (k keyring) cipher() cipher.AEAD {
	block, _ := aes.NewCipher(k.Derive("record")) // both fail only for other sizes
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// seal encrypts a record, without the secrets that the server soon forgets.
func (k keyring) seal(cluster string, r clusterRecord) string {
	if r.Setup != nil {
		lasting := *r.Setup
		lasting.Secrets, lasting.Tickets, r.Setup = nil, nil, &lasting
	}
	raw, _ := json.Marshal(r) // it is plain data
	return base64.StdEncoding.EncodeToString(k.cipher().Seal(nil, nil, raw, []byte(cluster)))
}

func (k keyring) open(cluster, sealed string) (r clusterRecord, err error) {
	raw, _ := base64.StdEncoding.DecodeString(sealed) // Open rejects what is damaged
	if raw, err = k.cipher().Open(nil, nil, raw, []byte(cluster)); err != nil || k.Key == "" {
		return r, fmt.Errorf("%w: neither the cluster nor the recovery file has a record of it from this api-server", model.ErrInvalid)
	}
	return r, json.Unmarshal(raw, &r)
}

// WithRecords returns k with a record of each cluster that has a token. The directories are
// relative to data. A cluster whose files cannot be read is left out, and named in the error.
func WithRecords(k unattended.Keyring, data fs.FS, dirs Fleet) (unattended.Keyring, error) {
	records := map[string]string{}
	maps.Copy(records, k.Records)
	entries, failures := fs.ReadDir(data, dirs.TokensDir)
	for _, entry := range entries {
		name, ok := clusterOf(entry.Name(), tokenSuffix)
		if !ok {
			continue
		}
		token, tokenErr := fs.ReadFile(data, dirs.TokensDir+"/"+entry.Name())
		r := clusterRecord{Token: strings.TrimSpace(string(token))}
		raw, err := fs.ReadFile(data, (&setups{config: Config{Fleet: dirs}}).path(name))
		if err == nil {
			err = json.Unmarshal(raw, &r.Setup)
		} else if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		if err = errors.Join(tokenErr, err); err != nil {
			failures = errors.Join(failures, fmt.Errorf("cluster %s: %w", name, err))
			continue
		}
		records[name] = keyring{k}.seal(name, r)
	}
	k.Records = records
	return k, failures
}
