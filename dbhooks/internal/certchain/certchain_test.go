package certchain

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestExpiry(t *testing.T) {
	type chain = []*x509.Certificate
	issued := func(subject, issuer string, end int64) *x509.Certificate {
		return &x509.Certificate{RawSubject: []byte(subject), SubjectKeyId: []byte(subject),
			RawIssuer: []byte(issuer), AuthorityKeyId: []byte(issuer), NotAfter: time.Unix(end, 0)}
	}
	leaf, middle, rekeyed := issued("db", "middle", 50), issued("middle", "root", 60), issued("root", "root", 90)
	rekeyed.SubjectKeyId = []byte("another key")
	for name, tt := range map[string]struct {
		chain, roots chain
		want         int64
	}{
		"no TLS":              {nil, chain{middle}, time.Time{}.Unix()},
		"leaf":                {chain{leaf, middle}, nil, 50},
		"intermediate":        {chain{leaf, issued("middle", "root", 40)}, nil, 40},
		"root":                {chain{leaf, middle}, chain{issued("root", "root", 30)}, 30},
		"unrelated CA":        {chain{leaf, middle}, chain{issued("other", "other", 10)}, 50},
		"renewed root":        {chain{leaf, middle}, chain{issued("root", "root", 30), issued("root", "root", 90)}, 50},
		"root with a new key": {chain{leaf, middle}, chain{issued("root", "root", 30), rekeyed}, 30},
		"cycle":               {chain{leaf, middle, issued("root", "middle", 20)}, nil, 20},
	} {
		if got := Expiry(tt.chain, tt.roots...).Unix(); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}
