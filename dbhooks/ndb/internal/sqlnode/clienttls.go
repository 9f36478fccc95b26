package sqlnode

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/internal/servercert"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/internal/dbca"
	"ferryman/model"
)

// ClientTLS keeps the certificate that mysqld presents to its clients. A cluster without the
// database CA has the one that mysqld generates.
type ClientTLS struct {
	*Server

	mu     sync.Mutex
	loaded *x509.Certificate // the last that this agent has had mysqld load
}

func hasClientCertificate(t *model.Topology) bool { return t.HasTLS() && t.SecuresClients }

// options returns mysqld's default options.
func (s *ClientTLS) options(t *model.Topology) (text string) {
	if t != nil && t.SecuresClients {
		text = "require-secure-transport=ON\n"
	}
	if hasClientCertificate(t) {
		// mysqld reloads only a certificate that it can verify itself.
		text += fmt.Sprintf("ssl-cert=%[1]s\nssl-key=%[1]s\nssl-ca=%[2]s\n",
			option.QuoteOption(dbca.ServerFile(s.Cfg.Dir)), option.QuoteOption(dbca.TrustFile(s.Cfg.Dir)))
	}
	return text
}

// renew issues the certificate when that is due.
func (s *ClientTLS) renew(v local.Snapshot, life time.Duration) error {
	switch {
	case !hasClientCertificate(v.Topology):
		return nil
	case v.CA == nil:
		return errors.New("the agents have not created the database CA yet")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := servercert.SaveTrusted(s.Cfg.Dir, v.CA); err != nil {
		return err
	}
	return servercert.Renew(s.Cfg, v.CA, life, func(*x509.Certificate) (bool, error) { return true, nil })
}

// require renews the certificate before a start, and fails only if there is none at all.
func (s *ClientTLS) require(v local.Snapshot) error {
	if err := s.renew(v, dbca.ServerLife); err != nil && dbca.ReadServer(s.Cfg.Dir) == nil {
		return local.Blocked("the SQL node is waiting for the certificate for its clients: " + err.Error())
	}
	return nil
}

// Tend renews the certificate, and has a running server load it. Sessions are not affected.
func (s *ClientTLS) Tend(ctx context.Context) error {
	v, err := s.StatusSnapshot()
	if err != nil || !v.Running() || !hasClientCertificate(v.Topology) {
		return err
	}
	if err := s.renew(v, dbca.ServerLife); err != nil {
		return fmt.Errorf("cannot renew the certificate for the SQL node's clients: %w", err)
	}
	return s.reload(ctx)
}

func (s *ClientTLS) reload(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	current := dbca.ReadServer(s.Cfg.Dir)
	if current.Equal(s.loaded) {
		return nil
	}
	db, err := s.DB()
	if err == nil {
		_, err = db.ExecContext(ctx, "ALTER INSTANCE RELOAD TLS")
	}
	if err != nil {
		return fmt.Errorf("the SQL node cannot load its new certificate: %w", err)
	}
	s.loaded = current
	return nil
}

// planHandBack gives the server a certificate that lasts as long as the CA.
func (s *ClientTLS) planHandBack(v local.Snapshot, p *handback.Plan) {
	if !hasClientCertificate(v.Topology) {
		return
	}
	p.Do("renew the certificate for the SQL node's clients until its CA expires", func(ctx context.Context) error {
		if err := s.renew(v, dbca.LongestLife); err != nil || !v.Running() {
			return err
		}
		return s.reload(ctx)
	})
	p.Note(dbca.LongestLifeCaveat)
}
