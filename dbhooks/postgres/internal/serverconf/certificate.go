package serverconf

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/servercert"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/internal/dbca"
)

// renewalFailure is the latest failure to issue the server's certificate.
type renewalFailure struct {
	err error
	// retry is set if the attempt is expensive.
	retry      time.Time
	parameters map[string]string // other ones end the wait
}

// RenewalError returns why the server's certificate could not be issued or renewed, or nil.
func (m *Manager) RenewalError() error { return m.renewal.Load().err }

// renewCertificate issues the server's certificate if that is due. A failure never keeps the server
// from starting: it uses the certificate that it has, or the host's own settings.
func (m *Manager) renewCertificate(ctx context.Context, life time.Duration) {
	managed, now := m.dialer.ManagedTLS(), time.Now()
	if info, err := os.Stat(dbca.ServerFile(m.cfg.Dir)); err == nil && info.Mode().Perm() != 0o600 {
		_ = os.Chmod(dbca.ServerFile(m.cfg.Dir), 0o600) // the server would refuse it, and say why
	}
	if managed == nil {
		m.renewal.Store(renewalFailure{})
		return
	}
	parameters, _ := m.data.Parameters() // checkTLSWouldLoad reports an error
	if last := m.renewal.Load(); now.Before(last.retry) && maps.Equal(parameters, last.parameters) {
		return
	}
	// A certificate from an earlier time would replace the operator's at once, before a rollout
	// has changed the ciphers.
	hasOwn := replacesCertificate(parameters)
	if hasOwn && dbca.ReadServer(m.cfg.Dir) != nil {
		if _, err := m.checkTLSWouldLoad(ctx, true); errors.Is(err, errNoCipher) {
			_ = os.Remove(dbca.ServerFile(m.cfg.Dir)) // the next call tries again
		}
	}
	_ = servercert.SaveTrusted(m.cfg.Dir, managed) // it is needed only if database.tls.managed is turned off
	var failure renewalFailure
	failure.err = servercert.Renew(m.cfg, managed, life, func(have *x509.Certificate) (bool, error) {
		if _, err := dbca.Authority(managed.Signer).ReadKey(m.cfg.Dir); err != nil || have != nil {
			return err == nil, err
		}
		checked, err := m.checkTLSWouldLoad(ctx, hasOwn || len(managed.Verifiable) == 0)
		if err != nil {
			failure.retry, failure.parameters = now.Add(RecheckInterval), parameters
			return false, fmt.Errorf("TLS would not work: %w", err)
		}
		return checked, nil
	})
	m.renewal.Store(failure)
}

// RenewExistingCertificate renews the certificate that the server has, if that is due. It issues no
// first one, so it changes no setting.
func (m *Manager) RenewExistingCertificate(ctx context.Context) {
	if dbca.ReadServer(m.cfg.Dir) != nil {
		m.renewCertificate(ctx, dbca.ServerLife)
	}
}

// AwaitCAKey gives the agent a moment to fetch the key for a first certificate. libpq does not try
// the next host after a server has failed verification.
func (m *Manager) AwaitCAKey(ctx context.Context) {
	managed := m.dialer.ManagedTLS()
	if managed == nil || len(managed.Verifiable) == 0 || dbca.ReadServer(m.cfg.Dir) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_ = dbhooks.Poll(ctx, func(context.Context) (bool, string, error) { // replication matters more
		_, err := dbca.Authority(managed.Signer).ReadKey(m.cfg.Dir)
		return err == nil, "", nil
	})
}

// checkTLSWouldLoad returns an error if ssl = on could keep the server from starting: it was built
// without TLS, or would load files that it does not load now. If clients can still do without
// Ferryman's certificate, which optional says, it must also suit the ciphers.
func (m *Manager) checkTLSWouldLoad(ctx context.Context, optional bool) (checked bool, err error) {
	parameters, err := m.data.Parameters()
	if err != nil {
		return false, err
	}
	t, err := m.NewTrial("", parameters)
	if t == nil {
		return false, err
	}
	defer t.Close()
	settings, err := t.tlsSettings(ctx)
	if err == nil && optional {
		err = settings.checkCiphers(ctx, x509.ECDSA)
	}
	if err = cmp.Or(ctx.Err(), err); err != nil || settings["ssl"] == "on" {
		return true, err
	}
	for _, name := range []string{"ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"} {
		if path, err := t.Show(ctx, name, conf.Set("ssl", "on")); err != nil {
			return false, errors.New(ConfigErrors(err.Error()))
		} else if path != "" {
			return false, fmt.Errorf("%s is set although ssl is off, so its file may not load; unset it", name)
		}
	}
	return true, nil
}

// replacesCertificate reports whether the parameters name a certificate or turn TLS off.
func replacesCertificate(parameters map[string]string) bool {
	for name, value := range parameters {
		name = strings.ToLower(name)
		if name == "ssl_cert_file" || name == "ssl_key_file" || name == "ssl" && !conf.IsTrue(value) {
			return true
		}
	}
	return false
}

// certificateSettings returns the settings for a certificate that Ferryman has issued, if any, and
// a comment that changes with it. Without database.tls.managed, the certificate stays until the
// parameters replace it, because clients may verify it.
func (m *Manager) certificateSettings(parameters map[string]string) (all []conf.Setting, comment string) {
	if replacesCertificate(parameters) && m.dialer.ManagedTLS() == nil {
		return nil, ""
	}
	certificate, path := dbca.ReadServer(m.cfg.Dir), dbca.ServerFile(m.cfg.Dir)
	if certificate == nil {
		return nil, ""
	}
	return []conf.Setting{conf.Set("ssl", "on"), conf.Set("ssl_cert_file", path), conf.Set("ssl_key_file", path)},
		fmt.Sprintf("# The certificate's serial number is %X.\n", certificate.SerialNumber)
}
