package apiserver

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

// LoadTLS returns a configuration that serves the certificate in the given PEM files and picks up
// replacements within a second. While the files do not form a valid pair, as when only one has been
// replaced, the previous certificate stays in use.
func LoadTLS(certFile, keyFile string, log *slog.Logger) (*tls.Config, error) {
	first, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot load the TLS certificate: %w", err)
	}
	var mu sync.Mutex
	current, loaded, failing := &first, time.Now(), false
	get := func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(loaded) < time.Second {
			return current, nil
		}
		next, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err == nil {
			current = &next
		} else if !failing {
			log.Error("cannot reload the TLS certificate; still using the previous one", "error", err)
		}
		loaded, failing = time.Now(), err != nil
		return current, nil
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: get}, nil
}
