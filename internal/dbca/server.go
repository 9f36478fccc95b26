package dbca

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ferryman/internal/host/atomicfile"
)

// A server's certificate is renewed when half of its life is left, which allows for clocks that are
// ahead and for a host that cannot renew for a while.
const (
	ServerLife = year
	// LongestLife makes a certificate last as long as its CA.
	LongestLife = 2 * authorityLife
)

// ServerFile returns the file with the server's certificate and key. One file is replaced at once.
func ServerFile(dir string) string { return filepath.Join(dir, "ferryman-server.pem") }

// TrustFile returns the file with the CAs that a server trusts as a replica.
func TrustFile(dir string) string { return filepath.Join(dir, "ferryman-ca.pem") }

// ReadServer returns the certificate in ServerFile, or nil if a server could not load that.
func ReadServer(dir string) *x509.Certificate {
	text, _ := os.ReadFile(ServerFile(dir)) // a file that cannot be read is replaced
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil
	}
	return pair.Leaf
}

// Order describes the certificate that a server should have.
type Order struct {
	Signer Authority
	// Names are host names and IP addresses. The first is the subject.
	Names []string
	Life  time.Duration
}

// NewOrder returns the order for the server at address, which is a valid host:port.
func NewOrder(signer, address string, names []string, life time.Duration) Order {
	host, _, _ := net.SplitHostPort(address)
	return Order{Signer: Authority(signer), Names: append([]string{host}, names...), Life: life}
}

// template returns the certificate to be signed.
func (o Order) template(ca *x509.Certificate, now time.Time) *x509.Certificate {
	const maxCommonName = 64
	// Neither date depends on a clock that is far behind, as some are after a boot.
	end := slices.MaxFunc([]time.Time{now, ca.NotBefore.Add(backdating)}, time.Time.Compare).Add(o.Life)
	t := &x509.Certificate{
		Subject:   pkix.Name{CommonName: o.Names[0][:min(len(o.Names[0]), maxCommonName)]},
		NotBefore: ca.NotBefore, NotAfter: slices.MinFunc([]time.Time{end, ca.NotAfter}, time.Time.Compare),
		KeyUsage: x509.KeyUsageDigitalSignature,
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(o.Names))) {
		ip := net.ParseIP(name)
		if ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		}
		// Before version 15, libpq looks for an address among the names.
		if ip == nil || ip.To4() != nil || name == o.Names[0] {
			t.DNSNames = append(t.DNSNames, name)
		}
	}
	return t
}

// IsMetBy reports whether a server can keep its certificate, which may be nil.
func (o Order) IsMetBy(have *x509.Certificate, now time.Time) bool {
	ca, err := o.Signer.Parse()
	if have == nil || err != nil {
		return false
	}
	want := o.template(ca, now)
	return bytes.Equal(have.AuthorityKeyId, ca.SubjectKeyId) && slices.Equal(have.DNSNames, want.DNSNames) &&
		slices.EqualFunc(have.IPAddresses, want.IPAddresses, net.IP.Equal) && want.NotAfter.Sub(have.NotAfter) < ServerLife/2
}

// Issue replaces ServerFile.
func (o Order) Issue(dir string, now time.Time) error {
	key, err := o.Signer.ReadKey(dir)
	if err != nil {
		return err
	}
	signer, err := tls.X509KeyPair([]byte(o.Signer), key)
	if err != nil {
		return err
	}
	certificate, key, err := sign(o.template(signer.Leaf, now), &signer)
	if err != nil {
		return err
	}
	return atomicfile.Write(ServerFile(dir), append(certificate, key...), 0o600)
}
