package dbca

import (
	"crypto/x509"
	"errors"
	"testing"
	"time"
)

var created = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

func issued(t *testing.T, at time.Time) (string, Order) {
	t.Helper()
	dir := t.TempDir()
	ca, err := Create(dir, "orders", created)
	order := Order{Signer: ca, Names: []string{"fd00::1", "n1", "10.0.0.1", "*.example.com"}, Life: ServerLife}
	if err = errors.Join(err, order.Issue(dir, at)); err != nil {
		t.Fatal(err)
	}
	return dir, order
}

func TestVerification(t *testing.T) {
	const month = year / 12
	for _, tt := range []struct {
		name, host      string
		issued, checked time.Duration // since the CA's creation
		valid           bool
	}{
		{"by name", "n1", 0, 0, true},
		{"by address", "10.0.0.1", 0, 0, true},
		{"by IPv6 address", "fd00::1", 0, 0, true},
		{"by wildcard", "db.example.com", 0, 0, true},
		{"another host", "n2", 0, 0, false},
		{"the client's clock is behind", "n1", 0, -6 * month, true},
		{"the issuer's clock was far behind", "n1", -50 * year, month, true},
		{"the issuer's clock was far ahead", "n1", 10 * year, month, true},
		{"expired", "n1", 0, 13 * month, false},
	} {
		dir, order := issued(t, created.Add(tt.issued))
		got := Issuer(ReadServer(dir), tt.host, []string{string(order.Signer)}, created.Add(tt.checked))
		if (got != "") != tt.valid {
			t.Errorf("%s: got issuer %q", tt.name, got)
		}
	}
}

func TestRenewal(t *testing.T) {
	_, other := issued(t, created)
	for _, tt := range []struct {
		name        string
		issued, now time.Duration
		change      func(*Order)
		kept        bool
	}{
		{"new", 0, 0, nil, true},
		{"under half of its life", 0, year/2 - time.Hour, nil, true},
		{"over half of its life", 0, year/2 + time.Hour, nil, false},
		{"the clock was reset", 0, -50 * year, nil, true},
		{"the CA ends first", authorityLife - time.Hour, authorityLife - time.Minute, nil, true},
		{"another name", 0, 0, func(o *Order) { o.Names = append(o.Names, "vip") }, false},
		{"another CA", 0, 0, func(o *Order) { o.Signer = other.Signer }, false},
		{"a hand-back", 0, 0, func(o *Order) { o.Life = LongestLife }, false},
	} {
		dir, order := issued(t, created.Add(tt.issued))
		if tt.change != nil {
			tt.change(&order)
		}
		if got := order.IsMetBy(ReadServer(dir), created.Add(tt.now)); got != tt.kept {
			t.Errorf("%s: the certificate is kept: %t", tt.name, got)
		}
	}
}

func TestCertificateAuthenticatesNoClient(t *testing.T) {
	dir, order := issued(t, created)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(order.Signer))
	options := x509.VerifyOptions{Roots: roots, CurrentTime: created, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if _, err := ReadServer(dir).Verify(options); err == nil {
		t.Error("it does")
	}
}

func TestAnotherKeyIsRefused(t *testing.T) {
	dir, order := issued(t, created)
	_, other := issued(t, created)
	key, err := order.Signer.ReadKey(dir)
	if err != nil || other.Signer.SaveKey(dir, key) == nil {
		t.Errorf("it was saved, or could not be read: %v", err)
	}
	if err := other.Issue(dir, created); !errors.Is(err, ErrNoKey) {
		t.Errorf("got %v, want ErrNoKey", err)
	}
}
