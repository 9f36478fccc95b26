package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/url"
	"path/filepath"
	"time"

	"ferryman/internal/host/atomicfile"
)

// The lifetime of a CA certificate, and the time by which every certificate is backdated to
// tolerate clock skew.
const (
	caLife    = 20 * 365 * 24 * time.Hour
	clockSkew = time.Hour
)

// CA is a cluster's certificate authority, including its private key.
type CA struct {
	cluster string
	cert    *x509.Certificate
	key     crypto.Signer
}

// CreateCA creates an ECDSA P-256 certificate authority for a cluster.
func CreateCA(clusterID string) (*CA, error) {
	if !ValidName(clusterID) {
		return nil, fmt.Errorf("create CA: %w", invalidName("cluster id", clusterID))
	}
	key, err := newKey()
	if err != nil {
		return nil, fmt.Errorf("cannot create CA of cluster %s: %w", clusterID, err)
	}
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber:          serial(),
		Subject:               pkix.Name{CommonName: "Ferryman CA " + clusterID},
		URIs:                  []*url.URL{caURI(clusterID)},
		NotBefore:             now.Add(-clockSkew),
		NotAfter:              now.Add(caLife),
		IsCA:                  true,
		MaxPathLenZero:        true, // no intermediate CAs
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("cannot create CA of cluster %s: %w", clusterID, err)
	}
	return newCA(der, key)
}

// ParseCA parses a CA's certificate and private key from PEM. It rejects a key that does not match
// the certificate.
func ParseCA(certPEM, keyPEM []byte) (*CA, error) {
	der, err := onePEM(certPEM, typeCertificate)
	if err != nil {
		return nil, fmt.Errorf("CA certificate: %w", err)
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	return newCA(der, key)
}

func newCA(der []byte, key crypto.Signer) (*CA, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("CA certificate: %w", err)
	}
	cluster, err := caCluster(cert)
	if err != nil {
		return nil, err
	}
	if !samePublicKey(cert.PublicKey, key.Public()) {
		return nil, fmt.Errorf("the CA key does not match the CA certificate of cluster %s", cluster)
	}
	return &CA{cluster: cluster, cert: cert, key: key}, nil
}

// LoadCA reads ca.crt and ca.key from dir. On a node without the CA key, the error matches
// fs.ErrNotExist.
func LoadCA(dir string) (*CA, error) {
	keyPEM, err := readKey(filepath.Join(dir, caKeyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("this node does not have the CA key and cannot sign certificates; "+
			"run the command on a node that has it: %w", err)
	}
	if err != nil {
		return nil, err
	}
	certPEM, err := readPublic(filepath.Join(dir, caFile))
	if err != nil {
		return nil, err
	}
	ca, err := ParseCA(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("load CA from %s: %w", dir, err)
	}
	return ca, nil
}

// Save writes ca.crt and ca.key (mode 0600) to dir, creating it if necessary. It refuses to
// overwrite a different CA, whose cluster could then no longer issue certificates.
func (ca *CA) Save(dir string) error {
	old, err := LoadCA(dir)
	if err == nil && !old.cert.Equal(ca.cert) {
		return fmt.Errorf("cannot save the CA of cluster %s: directory %s already contains the CA "+
			"of cluster %s; move the existing CA files away first", ca.cluster, dir, old.cluster)
	}
	keyPEM, err := ca.KeyPEM()
	if err != nil {
		return fmt.Errorf("cannot save CA of cluster %s: %w", ca.cluster, err)
	}
	if err := makeDir(dir); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, caKeyFile), keyPEM, 0o600); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, caFile), ca.CertPEM(), 0o644)
}

// Cluster returns the ID of the CA's cluster.
func (ca *CA) Cluster() string { return ca.cluster }

// CertPEM returns the CA certificate.
func (ca *CA) CertPEM() []byte { return encodePEM(typeCertificate, ca.cert.Raw) }

// KeyPEM returns the CA's private key.
func (ca *CA) KeyPEM() ([]byte, error) { return keyPEM(ca.key) }

// Pin returns the SHA-256 of the CA certificate, by which a joining node recognizes it.
func (ca *CA) Pin() [sha256.Size]byte { return sha256.Sum256(ca.cert.Raw) }

// Issue returns a PEM certificate for the named node. It is valid from an hour ago until ttl from
// now, but not beyond the CA's expiry. The hosts (DNS names or IP addresses) are only for external
// tools; nodes identify each other by URI.
func (ca *CA) Issue(name string, hosts []string, public crypto.PublicKey, ttl time.Duration) ([]byte, error) {
	peer := Peer{Cluster: ca.cluster, Name: name}
	if err := peer.valid(); err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	if ttl <= 0 {
		return nil, fmt.Errorf("cannot issue a certificate for %s: lifetime %v must be positive", peer, ttl)
	}
	template := nodeTemplate(peer, ttl)
	if template.NotAfter.After(ca.cert.NotAfter) {
		template.NotAfter = ca.cert.NotAfter
	}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, public, ca.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s: %w", peer, err)
	}
	return encodePEM(typeCertificate, der), nil
}

// nodeTemplate returns the content of a node certificate.
func nodeTemplate(peer Peer, ttl time.Duration) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{
		SerialNumber: serial(),
		Subject:      pkix.Name{CommonName: peer.Name},
		URIs:         []*url.URL{peer.URI()},
		NotBefore:    now.Add(-clockSkew),
		NotAfter:     now.Add(ttl),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}
}

// SignSelf returns a self-signed certificate for a PEM key, for a node that its cluster identifies
// by key.
func SignSelf(peer Peer, keyPEM []byte, ttl time.Duration) ([]byte, error) {
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", peer, err)
	}
	return selfSigned(peer, key, ttl)
}

// KeyOf returns the fingerprint of the key in a PEM certificate request.
func KeyOf(requestPEM []byte) (string, error) {
	der, err := onePEM(requestPEM, typeRequest)
	if err != nil {
		return "", fmt.Errorf("certificate request: %w", err)
	}
	req, err := x509.ParseCertificateRequest(der)
	if err == nil {
		err = req.CheckSignature()
	}
	if err != nil {
		return "", fmt.Errorf("certificate request: %w", err)
	}
	return fingerprint(req.RawSubjectPublicKeyInfo), nil
}

// selfSigned returns a self-signed PEM certificate for a node.
func selfSigned(peer Peer, key crypto.Signer, ttl time.Duration) ([]byte, error) {
	if err := peer.valid(); err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", peer, err)
	}
	template := nodeTemplate(peer, ttl)
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", peer, err)
	}
	return encodePEM(typeCertificate, der), nil
}

// Sign issues a certificate for the key in a PEM certificate request, after verifying the request's
// signature. Nothing else is taken from the request; the caller chooses the name.
func (ca *CA) Sign(name string, requestPEM []byte, ttl time.Duration) ([]byte, error) {
	der, err := onePEM(requestPEM, typeRequest)
	if err != nil {
		return nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	req, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	if err := req.CheckSignature(); err != nil {
		return nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	return ca.Issue(name, nil, req.PublicKey, ttl)
}

// NewRequest generates an ECDSA P-256 key and a certificate request for it, both in PEM. The key
// must not leave this node.
func NewRequest(name string) (requestPEM, key []byte, err error) {
	k, err := newKey()
	if err != nil {
		return nil, nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, k)
	if err != nil {
		return nil, nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	if key, err = keyPEM(k); err != nil {
		return nil, nil, fmt.Errorf("certificate request of %q: %w", name, err)
	}
	return encodePEM(typeRequest, der), key, nil
}

func newKey() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

func serial() *big.Int {
	b := make([]byte, 16)
	rand.Read(b) // never fails
	b[0] &= 0x7f // RFC 5280 4.1.2.2: positive
	b[0] |= 0x40 // and never zero
	return new(big.Int).SetBytes(b)
}

func samePublicKey(a, b crypto.PublicKey) bool {
	k, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && k.Equal(b)
}

const (
	typeCertificate = "CERTIFICATE"
	typeRequest     = "CERTIFICATE REQUEST"
	typeKey         = "PRIVATE KEY"
)

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func onePEM(b []byte, kind string) ([]byte, error) {
	block, _ := pem.Decode(b)
	if block == nil || block.Type != kind {
		return nil, fmt.Errorf("no PEM block of type %q", kind)
	}
	return block.Bytes, nil
}

// allPEM parses one or more PEM certificates.
func allPEM(b []byte) (certs []*x509.Certificate, err error) {
	for len(b) > 0 {
		var block *pem.Block
		if block, b = pem.Decode(b); block == nil {
			break
		}
		if block.Type != typeCertificate {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 {
		return nil, fmt.Errorf("no PEM block of type %q", typeCertificate)
	}
	return certs, nil
}

func keyPEM(k crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		return nil, err
	}
	return encodePEM(typeKey, der), nil
}

func parseKey(b []byte) (crypto.Signer, error) {
	der, err := onePEM(b, typeKey)
	if err != nil {
		return nil, err
	}
	k, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}
	s, ok := k.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("a private key of type %T cannot be used for signing", k)
	}
	return s, nil
}
