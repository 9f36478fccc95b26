package pgbackrest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/child"
	"ferryman/model"
)

// Error is a failure that pgBackRest reported.
type Error struct {
	Command string
	Code    int // the exit status
	Message string
}

func (e *Error) Error() string {
	return fmt.Sprintf("pgbackrest %s failed with error %d: %s", e.Command, e.Code, e.Message)
}

// damageCodes are the errors for a wrong checksum, a truncated stream, a missing file and a failed
// decryption. They mean damage only after the repository's key has been accepted.
var damageCodes = []int{26, 29, 55, 95}

// asDamage makes err match dbhooks.ErrDamagedBackup if it describes a bad object.
func asDamage(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && slices.Contains(damageCodes, e.Code) {
		return fmt.Errorf("%w: %w", dbhooks.ErrDamagedBackup, err)
	}
	return err
}

// command prepares a pgBackRest process with the generated configuration and the stanza. The
// process and its children are killed when ctx is done.
func (t *Tool) command(ctx context.Context, args ...string) *child.Cmd {
	args = append([]string{"--config=" + filepath.Join(t.Dir, ConfigName), "--stanza=" + t.Repository.Name}, args...)
	cmd := child.Tool(ctx, 5*time.Second, program(), args...)
	cmd.Env, cmd.Dir = t.Env, "/"
	return cmd
}

// run runs a command and copies its standard output to out, which may be nil.
func (t *Tool) run(ctx context.Context, out io.Writer, name string, args ...string) error {
	var messages child.Tail
	cmd := t.command(ctx, append([]string{name}, args...)...)
	cmd.Stdout, cmd.Stderr = out, &messages
	if err := cmd.Start(); err != nil {
		return errors.Join(context.Cause(ctx), notInstalled(err))
	}
	if t.Started != nil && slices.Contains([]string{"backup", "restore", "expire", "verify"}, name) {
		t.Started(cmd.Process.Pid)
	}
	return describeExit(ctx, name, cmd.Wait(), &messages)
}

func describeExit(ctx context.Context, name string, err error, messages *child.Tail) error {
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("pgbackrest %s was interrupted: %w", name, context.Cause(ctx))
	case exited && exit.ExitCode() > 0:
		return &Error{name, exit.ExitCode(), Summarize(messages.String())}
	}
	return fmt.Errorf("pgbackrest %s: %w", name, err)
}

func notInstalled(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: pgBackRest is not installed; install the pgbackrest package on every "+
			"database host", model.ErrInvalid)
	}
	return err
}

var (
	messagePrefix = regexp.MustCompile(`(?m)^(P\d+ )? *(ERROR|WARN): (\[\d+\]: )?`)
	// A failed HTTP request is followed by its headers and the response's body.
	requestDump = regexp.MustCompile(`(?s)\*\*\* (Path/Query|URI/Query) \*\*\*.*`)
	s3Code      = regexp.MustCompile(`<Code>(\w+)</Code>`)
)

// Summarize returns pgBackRest's messages as one line of limited length. It leaves out the details
// of HTTP requests, whose responses can quote the access key.
func Summarize(messages string) string {
	const limit = 600
	text := requestDump.ReplaceAllStringFunc(messages, func(dump string) string {
		if m := s3Code.FindStringSubmatch(dump); m != nil {
			return m[1]
		}
		return ""
	})
	text = strings.Join(strings.Fields(messagePrefix.ReplaceAllString(text, "")), " ")
	if len(text) > limit { // warnings come first, and the error last
		text = strings.ToValidUTF8(text[:limit/2]+" … "+text[len(text)-limit/2:], "")
	}
	return text
}

// minorVersion returns x of the installed version 2.x.
func minorVersion(ctx context.Context) (int, error) {
	out, err := exec.CommandContext(ctx, program(), "version").Output()
	if err != nil {
		return 0, notInstalled(err)
	}
	m := regexp.MustCompile(`^pgBackRest (\d+)\.(\d+)`).FindSubmatch(out)
	if m == nil {
		return 0, fmt.Errorf("pgbackrest version printed %q", bytes.TrimSpace(out))
	}
	major, _ := strconv.Atoi(string(m[1]))
	minor, _ := strconv.Atoi(string(m[2]))
	return (major-2)*1000 + minor, nil
}

// CheckVersion fails unless the installed pgBackRest can serve the repository and the given major
// version of PostgreSQL, which may be zero.
func CheckVersion(ctx context.Context, r model.Repository, postgres int) error {
	minor, err := minorVersion(ctx)
	if err != nil {
		return err
	}
	return checkMinor(minor, r, postgres)
}

func checkMinor(minor int, r model.Repository, postgres int) error {
	need, purpose := 45, "Ferryman"
	if n := map[int]int{16: 47, 17: 54, 18: 55, 19: 60}[min(postgres, 19)]; n > need {
		need, purpose = n, "PostgreSQL "+strconv.Itoa(postgres)
	}
	if r.S3 != nil && strings.HasPrefix(r.S3.Endpoint, "http:") && need < 58 {
		need, purpose = 58, "an S3 endpoint without TLS"
	}
	if r.S3 != nil && strings.Contains(r.S3.Bucket, ".") {
		if !r.S3.PathStyle {
			return fmt.Errorf("%w: pgBackRest accepts the dots in bucket name %s only with s3.pathStyle; "+
				"set that key, or use another bucket", model.ErrInvalid, r.S3.Bucket)
		}
		if need < 58 {
			need, purpose = 58, "a bucket name with dots"
		}
	}
	if minor < need {
		return fmt.Errorf("%w: pgBackRest 2.%d is installed, but %s needs 2.%d or later; upgrade it on "+
			"every database host", model.ErrInvalid, minor, purpose, need)
	}
	return nil
}

// TryArchiving archives a segment of the stopped server in data to a new repository in dir. That
// fails if the installed pgBackRest does not know the server's version.
func TryArchiving(ctx context.Context, data, segment, dir string) error {
	t := Tool{Dir: dir, LockDir: dir, Env: []string{}, Server: Server{Data: data}, Repository: dbhooks.Repository{
		Repository: model.Repository{Name: "trial", Path: filepath.Join(dir, "repository"), Unencrypted: true}}}
	config, err := t.config(dbhooks.BackupSecrets{})
	if err = cmp.Or(err, os.MkdirAll(dir, 0o700), t.write(ConfigName, config, 0o600)); err != nil {
		return err
	}
	if err := t.CreateStanza(ctx, true); err != nil {
		return err
	}
	return t.Push(ctx, segment)
}

// CreateStanza creates the stanza for the local database.
func (t *Tool) CreateStanza(ctx context.Context, standby bool) error {
	return t.run(ctx, nil, "stanza-create", online(!standby)...)
}

// UpgradeStanza adds the local database, which pg_upgrade has made, to the stanza.
func (t *Tool) UpgradeStanza(ctx context.Context, standby bool) error {
	return t.run(ctx, nil, "stanza-upgrade", online(!standby)...)
}

// online returns the options that make pgBackRest ask a primary, or read pg_control instead.
func online(primary bool) []string {
	if primary {
		return nil
	}
	return []string{"--no-online"}
}

// Push archives a WAL file.
func (t *Tool) Push(ctx context.Context, path string) error {
	return t.run(ctx, nil, "archive-push", path)
}

// Backup takes a backup and waits until its WAL is archived. primary is nil on the primary itself.
func (t *Tool) Backup(ctx context.Context, full bool, primary *Primary) (label string, err error) {
	var args []string
	if primary != nil {
		var cancel context.CancelCauseFunc
		ctx, cancel = context.WithCancelCause(ctx)
		defer cancel(nil)
		stop, err := t.startTunnel(ctx, primary, cancel)
		if err != nil {
			return "", err
		}
		defer stop()
		args = append(args, "--backup-standby", "--pg2-host=primary", "--pg2-path="+primary.Data,
			"--cmd-ssh="+filepath.Join(t.Dir, tunnelName))
	}
	return t.backup(ctx, full, args...)
}

func (t *Tool) backup(ctx context.Context, full bool, args ...string) (label string, err error) {
	kind := "--type=incr"
	if full {
		kind = "--type=full"
	}
	minor, err := minorVersion(ctx)
	if err != nil {
		return "", err
	} else if t.usesBlocksByDefault(minor) {
		args = append(args, "--repo1-block")
	}
	zone, err := t.labelZone(ctx)
	if err != nil {
		return "", err
	}
	zoned := *t
	zoned.Env = append(slices.Clip(t.Env), "TZ="+zone)
	var log child.Tail
	if err := zoned.run(ctx, &log, "backup", append(args, kind, "--log-level-console=info")...); err != nil {
		return "", err
	}
	m := regexp.MustCompile(`new backup label = (\S+)`).FindStringSubmatch(log.String())
	if m == nil {
		return "", errors.New("pgbackrest backup succeeded, but did not print the backup's label")
	}
	return m[1], nil
}

// usesBlocksByDefault reports whether backups store only the changed parts of files, although the
// user has not asked for that. Every host of PostgreSQL 16 has a pgBackRest that can read them, but
// restores of such backups had faults before 2.51.
func (t *Tool) usesBlocksByDefault(minor int) bool {
	return t.Server.Major >= 16 && minor >= 51 && !t.Tuning.sets("backup", "repo1-block")
}

// failsOnBadPagesSince is the first version 2.x with the option checksum-page-error.
const failsOnBadPagesSince = 60

// Restore copies a backup into the directory Server.Data, and each tablespace into the directory
// given for its OID. With delta, it keeps the files that are correct, and removes all others. The
// caller must replace the recovery settings that it writes.
func (t *Tool) Restore(ctx context.Context, label string, tablespaces map[string]string, delta bool) error {
	args := []string{"--set=" + label, "--type=standby", "--target-timeline=current"}
	if delta {
		args = append(args, "--delta")
	}
	// By default, one page that was bad on the server fails the restore of all others. A
	// verification still reports that page.
	minor, err := minorVersion(ctx)
	if err != nil {
		return err
	} else if minor >= failsOnBadPagesSince {
		args = append(args, "--no-checksum-page-error")
	}
	if t.AllCores && !t.Tuning.sets("restore", "process-max") {
		args = append(args, "--process-max="+strconv.Itoa(min(max(runtime.NumCPU(), processes()), mostProcesses)))
	}
	for oid, dir := range tablespaces {
		args = append(args, "--tablespace-map="+oid+"="+dir)
	}
	err = asDamage(t.run(ctx, nil, "restore", args...))
	if errors.Is(err, dbhooks.ErrDamagedBackup) { // files are also missing if the storage has gone
		stanza, unreadable := t.Info(ctx)
		if !slices.ContainsFunc(stanza.Backups, func(b Backup) bool { return b.Label == label }) {
			return errors.Join(fmt.Errorf("backup %s became unavailable while it was read; check the "+
				"repository's storage", label), unreadable)
		}
	}
	return err
}

// verifiesOneSetSince is the first version 2.x whose verify command has the option set.
const verifiesOneSetSince = 55

// Verify compares the stored files of a backup, and the archived WAL, with their checksums.
func (t *Tool) Verify(ctx context.Context, label string) error {
	minor, err := minorVersion(ctx)
	if err != nil {
		return err
	}
	args := []string{"--output=text", "--verbose"}
	if minor >= verifiesOneSetSince {
		args = append(args, "--set="+label)
	}
	var out bytes.Buffer
	if err := t.run(ctx, &out, "verify", args...); err != nil {
		return err
	}
	return parseVerification(out.String(), label)
}

// ErrBadWAL means that Verify has found a fault somewhere in the archive, but none in the backup.
var ErrBadWAL = errors.New("pgbackrest verify found WAL that is damaged or cannot be read")

var (
	verifiedWAL = regexp.MustCompile(`archiveId: \S+, total WAL checked: (\d+), total valid WAL: (\d+)`)
	// badFiles matches the counts of faults that lie with the files, rather than with reading them.
	badFiles = regexp.MustCompile(`(missing|checksum invalid|size invalid): [1-9]`)
)

// parseVerification reads the report of the verify command, which exits with status 0 even if it
// finds damage. It ignores the other backups.
func parseVerification(report, label string) error {
	own := regexp.MustCompile(`backup: ` + regexp.QuoteMeta(label) + `, status: ([^,]+),.*(\n +missing: .*)?`).FindStringSubmatch(report)
	switch {
	case own == nil:
		return fmt.Errorf("pgbackrest verify did not check backup %s: %s", label, Summarize(report))
	case own[1] != "valid" && badFiles.MatchString(own[0]):
		return fmt.Errorf("%w: %s", dbhooks.ErrDamagedBackup, Summarize(own[0]))
	case own[1] != "valid":
		return fmt.Errorf("pgbackrest verify could not read all files: %s", Summarize(own[0]))
	}
	// The last archive is that of the current database.
	if all := verifiedWAL.FindAllStringSubmatch(report, -1); len(all) > 0 && all[len(all)-1][1] != all[len(all)-1][2] {
		return fmt.Errorf("%w (%s), so the times after it may not be restorable; this failure ends when that WAL has expired",
			ErrBadWAL, all[len(all)-1][0])
	}
	return nil
}

// KeepAll is a number of full backups with which Expire removes no WAL.
const KeepAll = 9999999

// Expire removes a full backup with its dependents, and the WAL from before the newest keep full
// backups.
func (t *Tool) Expire(ctx context.Context, label string, keep int) error {
	return t.run(ctx, nil, "expire", "--set="+label, "--repo1-retention-archive-type=full",
		"--repo1-retention-archive="+strconv.Itoa(keep))
}
