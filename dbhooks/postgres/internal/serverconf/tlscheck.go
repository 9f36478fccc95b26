package serverconf

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks/internal/certchain"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/internal/dbca"
)

// PostgreSQL loads TLS settings with which clients cannot connect, and the agent's own connection
// may fall back to plaintext, so the server would look healthy.

// CheckTLSChange fails if the trial's settings would lock out clients that the server of c admits.
// It leaves existing faults alone, so that they block no unrelated rollout.
func (t *Trial) CheckTLSChange(ctx context.Context, c *session.Client, parameters map[string]string) error {
	if !conf.Sets(parameters, "ssl_cert_file", "ssl_ciphers") {
		return nil
	}
	now, err := c.Settings(ctx, []string{"ssl_cert_file", "ssl_ciphers"})
	if err != nil || t.valueOf(ctx, "ssl") != "on" {
		return err
	}
	path := t.valueOf(ctx, "ssl_cert_file")
	replaced := path != now["ssl_cert_file"]
	if !filepath.IsAbs(path) {
		path = filepath.Join(t.data, path)
	}
	chain := certchain.Read(path)
	switch end := certchain.Expiry(chain); {
	case chain == nil: // only the server's unit may be able to read it
	case replaced && (time.Now().After(end) || time.Now().Before(chain[0].NotBefore)):
		return fmt.Errorf("ssl_cert_file: %s is valid only from %s to %s, so verifying clients would reject it; "+
			"replace it, or correct this host's clock", path, chain[0].NotBefore.Format(time.RFC3339), end.Format(time.RFC3339))
	case replaced || t.valueOf(ctx, "ssl_ciphers") != now["ssl_ciphers"]:
		return t.checkCiphers(ctx, chain[0].PublicKeyAlgorithm)
	}
	return nil
}

// valueOf returns "" for an invalid configuration, which other checks report.
func (t *Trial) valueOf(ctx context.Context, name string) string {
	value, _ := t.Show(ctx, name)
	return value
}

// checkCiphers fails if ssl_ciphers certainly has none for a key of the given type. Only OpenSSL
// can expand the list, so nothing is checked on a host without its program.
func (t *Trial) checkCiphers(ctx context.Context, key x509.PublicKeyAlgorithm) error {
	list, err := subprocess.Run(ctx, "openssl", nil, "ciphers", "-v", "--", t.valueOf(ctx, "ssl_ciphers"))
	if err != nil || key != x509.RSA && key != x509.ECDSA || strings.Contains(list, "Au="+key.String()) ||
		t.valueOf(ctx, "ssl_min_protocol_version") == "TLSv1.3" {
		return ctx.Err()
	}
	return fmt.Errorf("ssl_ciphers has no cipher for the certificate's %s key, so clients could not connect with "+
		"TLS 1.2; add one, such as ECDHE-%[1]s-AES256-GCM-SHA384", key)
}

// CheckHandshake fails if the parameters keep a server from presenting Ferryman's certificate.
func (m *Manager) CheckHandshake(ctx context.Context, c *session.Client, parameters map[string]string) error {
	if !conf.Sets(parameters, "ssl_ciphers", "ssl_tls13_ciphers", "ssl_ecdh_curve", "ssl_groups", "ssl_max_protocol_version") {
		return nil
	}
	now, err := c.Settings(ctx, []string{"ssl", "ssl_cert_file"})
	if err != nil || now["ssl"] != "on" || !files.Same(now["ssl_cert_file"], dbca.ServerFile(m.cfg.Dir)) {
		return err
	}
	if offered, err := m.dialer.OffersTLS(ctx); err != nil || offered {
		return err
	}
	return errors.New("the server completes no TLS handshake; its ssl_ parameters must allow TLS 1.2 or later, " +
		"a common curve, and a cipher for an ECDSA key")
}
