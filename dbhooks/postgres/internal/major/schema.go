package major

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/private"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
)

// pg_upgrade --check passes schemas that the real run then fails on, so the primary loads its
// schema into an empty cluster of the old version, and really upgrades that.

// rehearsal is the result of upgrading a schema.
type rehearsal struct {
	of       string // the digest of the schema and the programs
	took     time.Duration
	untested []string
}

func (t *trial) upgradeSchema(ctx context.Context) error {
	if len(t.found.Blockers) > 0 { // most of them would only be found again
		return nil
	}
	dump := filepath.Join(t.spare("link").Data(), "schema.sql")
	digest, err := t.dumpSchema(ctx, dump)
	if err != nil {
		return err
	}
	if digest += fmt.Sprint(t.plan.ID, t.plan.From, t.plan.To); digest != t.rehearsed.of {
		if err := t.upgradeDump(ctx, dump, digest); err != nil || len(t.found.Blockers) > 0 {
			return err
		}
	}
	t.found.Downtime = t.downtime(t.rehearsed.took)
	t.found.Notices = append(t.found.Notices, report.List("the rehearsal could not recreate some objects, and has not "+
		"tested them (%s)", t.rehearsed.untested)...)
	return nil
}

// dumpSchema writes the schema of all databases to path, and returns its digest. It omits
// tablespaces and subscriptions, through which a test copy could affect the real system.
func (t *trial) dumpSchema(ctx context.Context, path string) (digest string, err error) {
	host, port, err := session.SplitAddress(t.dialer.LocalAddress(), t.cfg.Bind())
	if err != nil {
		return "", err
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "localhost"
	}
	env := append(t.dialer.LoginEnvironment(), "PGOPTIONS="+private.SessionOptions)
	_, err = subprocess.Run(ctx, tool(t.plan.From, "pg_dumpall"), env, "--host="+host, "--port="+port,
		"--username="+t.dialer.User(), "--no-password", "--schema-only", "--no-tablespaces", "--no-subscriptions",
		"--no-role-passwords", "--no-sync", "--lock-wait-timeout=30000", "--file="+path)
	if err != nil {
		return "", fmt.Errorf("cannot read the schema: %w", err)
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum, lines := sha256.New(), bufio.NewReader(f)
	for err == nil {
		var line string
		// Each dump has a new random key in these commands.
		if line, err = lines.ReadString('\n'); !strings.HasPrefix(line, `\restrict `) && !strings.HasPrefix(line, `\unrestrict `) {
			_, _ = io.WriteString(sum, line) // a hash never fails
		}
	}
	if !errors.Is(err, io.EOF) {
		return "", err
	}
	return fmt.Sprintf("%x", sum.Sum(nil)), nil
}

var loadError = regexp.MustCompile(`(?m)ERROR:  (.*)$`)

func (t *trial) upgradeDump(ctx context.Context, dump, digest string) error {
	next := rehearsal{of: digest}
	trial := t.plan
	trial.Here, trial.New = t.spare("schema"), t.spare("upgraded")
	err := t.withEmptyServer(ctx, trial.From, trial.Here, func(server *private.Server) error {
		var output subprocess.Transcript
		err := subprocess.RunLong(ctx, &output, tool(trial.From, "psql"), server.Environment(t.Role),
			"--no-psqlrc", "--quiet", "--output="+os.DevNull, "--file="+dump, "--dbname="+session.MainDatabase)
		for _, m := range loadError.FindAllStringSubmatch(output.String(), -1) {
			if m[1] != fmt.Sprintf("role %q already exists", t.Role) && !slices.Contains(next.untested, m[1]) {
				next.untested = append(next.untested, m[1])
			}
		}
		return err
	})
	if err == nil {
		err = t.initdb(ctx, trial.To, trial.New)
	}
	if err != nil {
		return err
	}
	began := time.Now()
	if err := runUpgrade(ctx, trial); err != nil && ctx.Err() == nil {
		t.block("%v; change or drop that object, or choose another version", err)
		return nil
	}
	if next.took = time.Since(began); ctx.Err() == nil {
		t.rehearsed = next
	}
	return ctx.Err()
}
