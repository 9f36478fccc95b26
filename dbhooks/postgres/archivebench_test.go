//go:build bench

package postgres_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/internal/testing/s3test"
	"ferryman/model"
)

// TestArchivingBenchmark compares Ferryman's archive command with pgBackRest's asynchronous one.
// One server archives the same backlog with each, to a new repository every time.
func TestArchivingBenchmark(t *testing.T) {
	const segments, rounds, latency, goal = 24, 3, 80 * time.Millisecond, 0.9
	s3 := s3test.Start(t, "")
	c := newBackupCluster(t, map[string]string{"wal_keep_size": "4GB", "max_wal_size": "8GB",
		"pgbackrest.archive-push.process-max": "4", "pgbackrest.archive-push.compress-level": "1"})
	c.bootstrap(newInstance(t, server(t), nil))
	c.prepare()
	n := c.primary
	// This WAL compresses well, as that of ordinary tables does.
	n.ask(`create table sample as select string_agg(md5(i::text) || repeat(i::text, 8), '') as text
		from generate_series(1, 200000) i`)
	var backlog []string
	for range segments {
		n.ask("select pg_logical_emit_message(false, 'test', text) from sample")
		backlog = append(backlog, c.switchSegment())
	}
	c.prepare()
	for name, content := range s3.Secrets() {
		succeed(t, os.WriteFile(filepath.Join(c.repository.SecretsDir, name), []byte(content), 0o600))
	}

	dir, endpoint := n.cfg.Dir+"/pgbackrest", s3.Delayed(latency)
	use := func(command string) {
		n.ask("alter system set archive_command = '" + strings.ReplaceAll(command, "'", "''") + "'")
		n.ask("select pg_reload_conf()")
		n.awaitAnswer(command, "show archive_command")
	}
	runs := 0
	measure := func(command string) (mibPerSecond float64) {
		runs++
		use(pgbackrest.ArchiveCommand(dir))
		c.repository.Repository = model.Repository{Name: "shop", S3: &model.S3Repository{Endpoint: endpoint,
			Region: s3test.Region, Bucket: s3test.Bucket, Prefix: strconv.Itoa(runs), PathStyle: true}}
		n.setCluster(dbhooks.ClusterInfo{Backups: &c.repository})
		c.prepare()
		use(command)
		return float64(segments*16) / n.archiveAgain(c.context(), backlog).Seconds()
	}
	plain := func() string { // a used spool would report the segments as archived
		return fmt.Sprintf("pgbackrest --config=%s/%s --stanza=shop --archive-async --spool-path=%s archive-push %%p",
			dir, pgbackrest.ConfigName, t.TempDir())
	}
	var ours, theirs []float64
	for round := range rounds {
		if round%2 == 1 {
			theirs = append(theirs, measure(plain()))
		}
		ours = append(ours, measure(pgbackrest.ArchiveCommand(dir)))
		if round%2 == 0 {
			theirs = append(theirs, measure(plain()))
		}
	}
	median := func(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }
	ratio := median(ours) / median(theirs)
	t.Logf("MiB/s: Ferryman %.0f, pgBackRest alone %.0f; ratio of the medians %.2f", ours, theirs, ratio)
	if ratio < goal {
		t.Errorf("got a ratio of %.2f, want at least %.2f", ratio, goal)
	}
}

// archiveAgain queues the segments, and returns how long the server takes to archive them.
func (n *instance) archiveAgain(ctx context.Context, segments []string) time.Duration {
	status := n.inData("pg_wal/archive_status") + "/"
	p, err := postmaster.Find(n.inData(""))
	succeed(n.t, err)
	for _, name := range segments {
		succeed(n.t, os.Rename(status+name+".done", status+name+".ready"))
	}
	began := time.Now()
	p.SignalChildren("archiver", syscall.SIGUSR1)
	succeed(n.t, dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		_, err := os.Stat(status + segments[len(segments)-1] + ".done")
		return err == nil, "the backlog is not archived yet", nil
	}))
	return time.Since(began)
}
