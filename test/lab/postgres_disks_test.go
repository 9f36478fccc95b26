//go:build lab

package lab

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Scenarios of TestPostgreSQLOnHosts: full and hung disks.

// primaryOnVolume runs move to put a directory of the host on a separate volume, and then makes the
// host the primary. Each host can have one volume.
func (s postgresCluster) primaryOnVolume(t *testing.T, rec *harness.Recorder, host, move string) model.Report {
	t.Helper()
	if r := s.awaitHealthy(t); harness.PrimaryHost(r) == host {
		s.switchOver(t, rec, harness.Replicas(r)[0])
		s.awaitHealthy(t)
	}
	s.run(t, host, "systemctl stop ferryman; systemctl stop ferryman-guard "+instance)
	s.lab(t, "volume", host, "2G")
	s.run(t, host, move+"; ferryman setup; systemctl start ferryman")
	s.awaitSQL(t, host, "select pg_is_in_recovery()")
	s.awaitHealthy(t)
	s.switchOver(t, rec, host)
	return s.awaitHealthy(t)
}

// fillWALDisk fills the primary's WAL disk. The cluster must fail over and report the cause, and
// the node must rejoin once space is freed.
func (s postgresCluster) fillWALDisk(t *testing.T, rec *harness.Recorder) {
	host := labHosts[0]
	before := s.primaryOnVolume(t, rec, host,
		"chown postgres /volume; mv "+pgData+"/pg_wal /volume; ln -s /volume/pg_wal "+pgData)
	at := time.Now()
	makeRoom := s.runUndoable(t, host,
		"fallocate -l $(($(df --output=avail -k /volume | tail -1) - 24576))K /volume/ballast", "rm /volume/ballast")
	harness.Fast.Until(t, "the server runs out of space for WAL", func() error {
		if out := s.sql(host, switchSegments(1)[0]); strings.Contains(out, "|") {
			return errors.New("the query still returns " + out)
		}
		return nil
	})
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitOutput(t, host, "status", "disk is full")
	makeRoom()
	s.awaitRejoin(t, host, after)
}

// freezeDisk makes every write to the primary's disk hang. The server still answers queries, and
// its blocked processes cannot be killed.
func (s postgresCluster) freezeDisk(t *testing.T, rec *harness.Recorder) {
	host := labHosts[1]
	before := s.primaryOnVolume(t, rec, host, "mv "+pgHome+" /volume; mkdir "+pgHome+"; mount --bind /volume/15 "+pgHome)
	at := time.Now()
	s.lab(t, "freeze", host)
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s replaced %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.lab(t, "heal")
	s.awaitRejoin(t, host, after)
}
