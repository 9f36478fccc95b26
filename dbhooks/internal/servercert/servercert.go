// Package servercert renews the certificate that a server has from the database CA, and describes
// the certificate that a server presents. When to load a new one is left to each engine.
package servercert

import (
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/internal/dbca"
	"ferryman/model"
)

// SaveTrusted writes the file with the CAs that the server trusts.
func SaveTrusted(dir string, managed *dbhooks.ManagedTLS) error {
	return files.Ensure(dbca.TrustFile(dir), []byte(strings.Join(managed.Trusted, "")), 0o644)
}

// Renew issues the server's certificate if that is due and mayIssue agrees. mayIssue gets the
// current certificate, or nil if there is none.
func Renew(cfg dbhooks.Config, managed *dbhooks.ManagedTLS, life time.Duration,
	mayIssue func(have *x509.Certificate) (bool, error)) error {
	order := dbca.NewOrder(managed.Signer, cfg.Address, managed.Names, life)
	have, now := dbca.ReadServer(cfg.Dir), time.Now()
	if order.IsMetBy(have, now) {
		return nil
	}
	if may, err := mayIssue(have); !may || err != nil {
		return err
	}
	return order.Issue(cfg.Dir, now)
}

// Describe returns the expiry, names and issuer of the chain that the server at address presents.
// The expiry also covers the client certificate that is used with it. managed may be nil, and
// either path may be empty.
func Describe(chain []*x509.Certificate, address string, managed *dbhooks.ManagedTLS,
	clientFile, caFile string) model.TLSStatus {
	status := model.TLSStatus{Ends: FirstExpiry(chain, clientFile, caFile)}
	if len(chain) > 0 {
		status.Names = strings.Join(chain[0].DNSNames, " ")
		status.Addresses = strings.Trim(fmt.Sprint(chain[0].IPAddresses), "[]")
	}
	if host, _, _ := net.SplitHostPort(address); len(chain) > 0 && managed != nil {
		status.Issuer = dbca.Issuer(chain[0], host, managed.Trusted, time.Now())
	}
	return status
}
