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

// Scenes of TestPostgreSQLOnHosts: disks that are full, or hang.

// primaryOnVolume moves a directory of a standby to a volume of its own, where it stays, and makes
// that one the primary. Each host has room for one volume.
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

// fillWALDisk has the primary write until there is no room for WAL. A standby takes its place, the
// status says why, and it comes back once there is room.
func (s postgresCluster) fillWALDisk(t *testing.T, rec *harness.Recorder) {
	host := labHosts[0]
	before := s.primaryOnVolume(t, rec, host,
		"chown postgres /volume; mv "+pgData+"/pg_wal /volume; ln -s /volume/pg_wal "+pgData)
	at := time.Now()
	makeRoom := s.runUndoable(t, host,
		"fallocate -l $(($(df --output=avail -k /volume | tail -1) - 24576))K /volume/ballast", "rm /volume/ballast")
	harness.Fast.Until(t, "the server has no room for a segment", func() error {
		if out := s.sql(host, switchSegments(1)[0]); strings.Contains(out, "|") {
			return errors.New("it is at " + out)
		}
		return nil
	})
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitOutput(t, host, "status", "disk is full")
	makeRoom()
	s.awaitRejoin(t, host, after)
}

// freezeDisk has every write to the primary's disk hang. Its server still answers queries, and no
// signal ends those of its processes that wait for the disk.
func (s postgresCluster) freezeDisk(t *testing.T, rec *harness.Recorder) {
	host := labHosts[1]
	before := s.primaryOnVolume(t, rec, host, "mv "+pgHome+" /volume; mkdir "+pgHome+"; mount --bind /volume/15 "+pgHome)
	at := time.Now()
	s.lab(t, "freeze", host)
	after := s.awaitConfirmedFailover(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.lab(t, "heal")
	s.awaitRejoin(t, host, after)
}
