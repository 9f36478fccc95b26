package apiserver

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"testing"
	"testing/synctest"
	"time"
)

func TestCertificateIsReloaded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, dir: t.TempDir()}
		pair := func(serial int64) (cert, key string) {
			public, private, err := ed25519.GenerateKey(rand.Reader)
			s.check(err)
			template := &x509.Certificate{SerialNumber: big.NewInt(serial)}
			certDER, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
			s.check(err)
			keyDER, err := x509.MarshalPKCS8PrivateKey(private)
			s.check(err)
			return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})),
				string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
		}
		cert, key := pair(1)
		s.write("cert", cert)
		s.write("key", key)
		config, err := LoadTLS(s.path("cert"), s.path("key"), slog.New(slog.DiscardHandler))
		s.check(err)
		expectSerial := func(want int64) {
			t.Helper()
			time.Sleep(time.Second)
			got, err := config.GetCertificate(nil)
			if s.check(err); got.Leaf.SerialNumber.Int64() != want {
				t.Errorf("serving certificate %s, want %d", got.Leaf.SerialNumber, want)
			}
		}
		cert, key = pair(2)
		s.write("cert", cert)
		expectSerial(1)
		s.write("key", key)
		expectSerial(2)
	})
}
