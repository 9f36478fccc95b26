package local

import (
	"cmp"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/internal/servercert"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/dbca"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// restartBefore is how long before the expiry of its loaded certificate a node is restarted.
const restartBefore = 365 * 24 * time.Hour

// RenewCertificate is the part of Tend that all roles have.
func (s *Service) RenewCertificate() error {
	info, err := dbhooks.ReadClusterInfo(s.Cfg.Dir)
	return cmp.Or(err, s.Certs.renew(Snapshot{Topology: info.Topology, CA: info.TLS}))
}

// renew issues the node's certificate when that is due, and updates the CAs that it trusts.
func (s *Certificates) renew(v Snapshot) error {
	if !v.Topology.HasTLS() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	text, err := s.renewed(v, dbca.NodeLife)
	if err != nil {
		return err
	}
	// All of NDB's names lead to one file, so that the key and the certificate change at once, and
	// the tools can use them too.
	dir := s.Path(workdir.TLSDir)
	if !s.HasCertificate() {
		if err := cmp.Or(os.MkdirAll(dir, 0o700), atomicfile.SyncDir(s.Cfg.Dir)); err != nil {
			return err
		}
	}
	for _, prefix := range certificateNames {
		for _, suffix := range []string{"cert", "private-key"} {
			err := atomicfile.Symlink(filepath.Base(workdir.CertificateFile), filepath.Join(dir, prefix+suffix))
			if err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
		}
	}
	return s.WriteFile(workdir.CertificateFile, text)
}

func (s *Certificates) renewed(v Snapshot, life time.Duration) ([]byte, error) {
	if v.CA == nil {
		return nil, errors.New("the agents have not created the database CA yet")
	}
	current, _ := os.ReadFile(s.Path(workdir.CertificateFile)) // an unreadable file is replaced
	// NDB reads a node's type and the month of issue from the name. This one suits all types.
	order := dbca.NodeOrder{Signer: dbca.Authority(v.CA.Signer), Trusted: v.CA.Trusted, Life: life,
		Subject: "NDB Node " + time.Now().Format("Jan 2006")}
	return order.Renew(current, s.Cfg.Dir, time.Now())
}

// Require renews the certificate, and fails if the node needs one and has none at all.
func (s *Certificates) Require(v Snapshot) error {
	if err := s.renew(v); err != nil && !s.HasCertificate() {
		return Blocked(fmt.Sprintf("the %s node is waiting for its certificate: %v", s.Role, err))
	}
	return nil
}

// authorities returns the fingerprints of the CAs that a start would load, the signer's first.
func (s *Certificates) authorities() (all []string) {
	for i, c := range servercert.ReadChain(s.Path(workdir.CertificateFile)) {
		if i > 0 {
			all = append(all, model.Fingerprint(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))))
		}
	}
	return all
}

// WhyRestart returns why a running node must load the certificate that Ferryman has issued, or "".
func (s *Certificates) WhyRestart(v Snapshot) string {
	if !v.Topology.HasTLS() {
		return ""
	}
	switch next, end := s.authorities(), v.Launch.CertificateExpiry; {
	case len(next) > 0 && !slices.Equal(next, v.Launch.Authorities):
		return "the database CA is being rotated"
	case time.Until(end) < restartBefore && s.certificateExpiry().After(end):
		return "the certificate that the process has loaded expires on " + end.Format(time.DateOnly)
	}
	return ""
}

// planHandBack gives the node a certificate that lasts as long as the CA.
func (s *Certificates) planHandBack(v Snapshot, p *handback.Plan) error {
	if !v.Topology.HasTLS() {
		return nil
	}
	text, err := s.renewed(v, dbca.LongestLife)
	if err != nil {
		return fmt.Errorf("cannot issue a lasting certificate for the %s node: %w", s.Role, err)
	}
	p.Write(s.Path(workdir.CertificateFile), text, 0o600, "a certificate for the "+s.Role+" node that lasts as long as its CA")
	p.Note("restart the %s node once before %s, when the certificate that it has loaded expires",
		s.Role, v.Launch.CertificateExpiry.Format(time.DateOnly))
	return nil
}
