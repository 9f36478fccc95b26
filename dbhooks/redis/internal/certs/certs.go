// Package certs keeps the files of database.tls.managed.
//
// A port serves either TLS or plaintext, so the choice is made for each start and recorded in a
// marker. The agent and the guard go by the marker, which keeps the server reachable whatever the
// cluster wants by now.
package certs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/option"
	"ferryman/internal/dbca"
)

// MarkerName is the file that exists while the server runs with a certificate from Ferryman.
const MarkerName = "ferryman-tls-only"

// Marker returns the path of the marker.
func Marker(dir string) string { return filepath.Join(dir, MarkerName) }

// TrustFile returns the file with the CAs that replicas trust.
func TrustFile(dir string) string { return filepath.Join(dir, "ferryman-ca.pem") }

// ReadMarker reports whether the server was last started with a certificate from Ferryman.
func ReadMarker(cfg dbhooks.Config) (bool, error) {
	if cfg.Dir == "" || cfg.Extra[option.TLSCA] != "" {
		return false, nil
	}
	_, err := os.Lstat(Marker(cfg.Dir))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// AreUsed is ReadMarker for callers that fail anyway if the data directory is unreadable.
func AreUsed(cfg dbhooks.Config) bool {
	used, _ := ReadMarker(cfg)
	return used
}

// AreWanted reports whether the next start should use a certificate from Ferryman. Nothing changes
// while the cluster's wish is unknown.
func AreWanted(cfg dbhooks.Config) bool {
	cluster, _ := dbhooks.ReadClusterInfo(cfg.Dir)
	if cluster.TLS == nil && len(cluster.Members) == 0 {
		return AreUsed(cfg)
	}
	return cluster.TLS != nil && cfg.Extra[option.TLSCA] == ""
}

// CheckMode returns an error if the running server cannot talk to the other members.
func CheckMode(cfg dbhooks.Config) error {
	const remedy = "; restart it, which also disconnects its clients"
	switch used := AreUsed(cfg); {
	case used == AreWanted(cfg):
		return nil
	case used:
		return errors.New("the server was started with TLS, but database.tls.managed is off" + remedy)
	}
	return errors.New("the server was started without TLS, but database.tls.managed is on" + remedy)
}

// SetMarker records whether the server uses a certificate from Ferryman.
func SetMarker(dir string, used bool) error {
	if used {
		return files.Ensure(Marker(dir), nil, 0o600)
	}
	if err := os.Remove(Marker(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// keyWait is how long a first start waits for the agent to create or fetch the CA's key.
const keyWait = 20 * time.Second

// PrepareStart chooses between TLS and plaintext, and renews the certificate. It fails only if the
// server has no certificate at all.
func PrepareStart(ctx context.Context, cfg dbhooks.Config) error {
	if !AreWanted(cfg) {
		return SetMarker(cfg.Dir, false)
	}
	ctx, cancel := context.WithTimeout(ctx, keyWait)
	defer cancel()
	err := dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		err := Renew(cfg, dbca.ServerLife)
		_, untrusted := os.Stat(TrustFile(cfg.Dir))
		switch {
		case untrusted == nil && dbca.ReadServer(cfg.Dir) != nil:
			return true, "", nil // Tend reports a failed renewal
		case errors.Is(err, dbca.ErrNoKey):
			return false, err.Error(), nil
		}
		return false, "", err
	})
	if err != nil {
		return fmt.Errorf("cannot issue the server's certificate: %w; see `ferryman status`", err)
	}
	return SetMarker(cfg.Dir, true)
}

// Renew updates the trusted CAs, and issues the server's certificate if that is due.
func Renew(cfg dbhooks.Config, life time.Duration) error {
	cluster, err := dbhooks.ReadClusterInfo(cfg.Dir)
	if err != nil {
		return err
	}
	managed, now := cluster.TLS, time.Now()
	if managed == nil || managed.Signer == "" {
		return fmt.Errorf("%w: its agent knows of no CA yet", dbca.ErrNoKey)
	}
	if err := files.Ensure(TrustFile(cfg.Dir), []byte(strings.Join(managed.Trusted, "")), 0o644); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(cfg.Address) // the agent's configuration has been validated
	order := dbca.Order{Signer: dbca.Authority(managed.Signer), Names: append([]string{host}, managed.Names...), Life: life}
	have := dbca.ReadServer(cfg.Dir)
	// During a pause the other servers load no new CA, so they would reject a new signer.
	postpone := cluster.Paused && life == dbca.ServerLife && have != nil && have.NotAfter.Sub(now) > life/4
	if postpone || order.IsMetBy(have, now) {
		return nil
	}
	return order.Issue(cfg.Dir, now)
}

// Directives returns the settings that name the files. Setting them again reloads the files.
func Directives(dir string) (all []conf.Directive) {
	for _, d := range [][2]string{
		{"tls-cert-file", dbca.ServerFile(dir)}, {"tls-key-file", dbca.ServerFile(dir)},
		{"tls-ca-cert-file", TrustFile(dir)}, {"tls-ca-cert-dir", ""},
		{"tls-auth-clients", "no"}, // the CA authenticates no client; the password does
	} {
		all = append(all, conf.Directive{Name: d[0], Args: []string{d[1]}})
	}
	return all
}
