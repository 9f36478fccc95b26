package drift

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/servercert"
	"ferryman/dbhooks/redis/internal/certs"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/internal/dbca"
	"ferryman/model"
)

const (
	handshakeTimeout = 2 * time.Second
	tlsCheckEvery    = 15 * time.Second
)

// tlsVerdict is what is known about the server's encryption.
type tlsVerdict struct {
	inputs   string           // nothing is examined until they change
	loaded   string           // the stamp of the files that the server has loaded
	status   *model.TLSStatus // Unverified is set whatever the role
	warnings []string
}

// DescribeTLS adds the server's encryption to out, which has its role.
func (w *Watcher) DescribeTLS(out *model.Instance) {
	if !out.Initialised && w.cfg.Extra[conf.OptionTLSCA] == "" {
		if used, err := certs.ReadMarker(w.cfg); err == nil {
			out.StartedWithTLS = &used
		}
	}
	v := w.tls.Load()
	for _, warning := range v.warnings {
		out.WarnAbout("database.tls", warning)
	}
	if v.status != nil {
		out.TLS = new(*v.status)
		out.TLS.Unverified = out.TLS.Unverified && out.Following != ""
	}
}

// ExpireTLS makes the next Tend examine the server's encryption.
func (w *Watcher) ExpireTLS() { w.tls.Update(func(v *tlsVerdict) { v.inputs = "" }) }

// tendTLS renews and reloads the certificate, and finds out which one the server presents. That
// takes a connection, so it is done only after a change, and every tlsCheckEvery.
func (w *Watcher) tendTLS(ctx context.Context, last model.Instance) error {
	dir, v := w.cfg.Dir, w.tls.Load()
	inputs := fmt.Sprint(last.PID, last.Streaming, last.Following, time.Now().Truncate(tlsCheckEvery).Unix(),
		files.Stamp(filepath.Join(dir, dbhooks.ClusterInfoFile), certs.Marker(dir), filepath.Join(dir, certs.SecondPortName),
			dbca.TrustFile(dir), dbca.ServerFile(dir)))
	if inputs == v.inputs {
		return nil
	}
	cluster, err := dbhooks.ReadClusterInfo(dir)
	if err != nil {
		return err
	}
	v.warnings = nil
	second := certs.WantedSecondPort(w.cfg, cluster)
	switch {
	case cluster.TLS != nil && w.cfg.Extra[conf.OptionTLSCA] != "":
		v.warnings = []string{"database.tls.managed has no effect on this node, because its agent has " +
			"database.tls_ca_file; stop the cluster, and only then remove one of the two"}
	case cluster.TLS != nil && certs.AreUsed(w.cfg), second.Port != "":
		// The agent reports a missing key. A new CA must be loaded even then.
		if err = certs.Renew(w.cfg, dbca.ServerLife); err != nil && !errors.Is(err, dbca.ErrNoKey) {
			v.warnings = []string{fmt.Sprintf("the server's certificate cannot be renewed: %v; fix that before it expires", err)}
		}
		if second.Port != "" && !certs.HasFiles(dir) {
			break
		}
		if failed := w.reloadCertificates(ctx, last, &v); failed != nil {
			err = failed
			if last.Version != "" {
				v.warnings = append(v.warnings, fmt.Sprintf("the server has not loaded its current certificates: %v", err))
			}
		}
	}
	// Without members, the cluster's wish is unknown, and the ports stay as they are.
	if !w.dialer.UsesTLS() && len(cluster.Members) > 0 && (second.Port == "" || v.loaded != "") {
		if failed := w.tendSecondPort(ctx, second); failed != nil {
			v.warnings = append(v.warnings, fmt.Sprintf("database.tls.port is not in effect: %v", failed))
		}
	}
	if status, failed := w.observeTLS(ctx, cluster.TLS); failed == nil {
		open := w.dialer.SecondPort()
		status.Port, status.Only = open.Port, open.Only
		v.status = &status
	} else if !w.dialer.UsesTLS() && (second.Port == "" || session.IsNotListening(failed)) {
		v.status = &model.TLSStatus{Unverified: true}
	} else if v.status == nil || v.loaded != w.tls.Load().loaded {
		inputs = "" // the cluster waits for the result
	}
	if wrong := certs.CheckMode(w.cfg); wrong != nil {
		v.warnings = append(v.warnings, wrong.Error())
	}
	if v.inputs = inputs; err != nil {
		v.inputs = ""
	}
	w.tls.Store(v)
	return err
}

// reloadCertificates loads changed files, and undoes any CONFIG SET that would lock out verifying
// clients or the replicas.
func (w *Watcher) reloadCertificates(ctx context.Context, last model.Instance, v *tlsVerdict) error {
	stamp := files.Stamp(dbca.TrustFile(w.cfg.Dir), dbca.ServerFile(w.cfg.Dir))
	db, err := w.server.Session(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	running, err := db.ConfigGet(ctx, "*").Result()
	if err != nil {
		return err
	}
	if port := running["port"]; port != "0" && w.dialer.UsesTLS() { // closing it could cut off a client
		v.warnings = append(v.warnings, fmt.Sprintf("the server also accepts plaintext, on port %s, until its next "+
			"restart; `CONFIG SET port 0` closes that", port))
	}
	if port := running["tls-port"]; port != "" && port != "0" && !certs.AreLoaded(w.cfg) &&
		running["tls-cert-file"] != dbca.ServerFile(w.cfg.Dir) {
		return fmt.Errorf("it serves another certificate on tls-port %s, whose clients would be cut off; remove that "+
			"setting, or unset database.tls", port)
	}
	// On a primary that was started during a pause, this could crash the server.
	if running["tls-replication"] == "no" && last.Following != "" && w.dialer.UsesTLS() {
		if err := db.ConfigSet(ctx, "tls-replication", "yes").Err(); err != nil {
			return err
		}
	}
	if stamp == v.loaded && !slices.ContainsFunc(certs.Directives(w.cfg.Dir), func(d conf.Directive) bool {
		return running[d.Name] != d.Value()
	}) {
		return nil
	}
	if err = db.ReloadCertificates(ctx, w.cfg.Dir); err == nil {
		v.loaded = stamp
	}
	return err
}

func (w *Watcher) observeTLS(ctx context.Context, managed *dbhooks.ManagedTLS) (status model.TLSStatus, err error) {
	second := managed != nil && managed.Port != 0
	if !w.dialer.UsesTLS() && (managed == nil || second && w.dialer.SecondPort().Port == "") {
		return model.TLSStatus{Unverified: true}, nil
	}
	bounded, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	chain, err := w.dialer.ServerChain(bounded)
	if err != nil {
		return status, err
	}
	status = servercert.Describe(chain, w.cfg.Address, managed, w.cfg.Extra[conf.OptionTLSCert], w.cfg.Extra[conf.OptionTLSCA])
	if status.Issuer != "" && !w.dialer.UsesTLS() && !second { // the marker was deleted under the server
		return status, certs.SetMarker(w.cfg.Dir, true)
	}
	// A replica that uses TLS always verifies its primary's certificate.
	if c := w.server.ShareConnection(ctx); c != nil {
		defer c.Close()
		set, _ := c.ConfigGet(ctx, "tls-replication").Result()
		status.Unverified = set["tls-replication"] == "no"
	}
	return status, nil
}
