package pgbackrest

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// The files of the scripts in Tool.Dir. pgBackRest refuses to take a backup unless archive_command
// contains its name.
const (
	pushName     = "pgbackrest-archive-push"
	getName      = "pgbackrest-archive-get"
	settingsName = "archive-settings"
	failedName   = "archive-failed"  // the messages of the last push, if that failed
	droppedName  = "archive-dropped" // the last file that was discarded

	unreachableName = "archive-unreachable" // its time is that of a standby's last failed fetch
)

// RejectedDir, beside Tool.Dir, holds the segments of earlier timelines for which an archive has
// other contents, until an operator deletes them.
const RejectedDir = "ferryman-rejected"

// OwnerPath returns the name of the stanza's owner record in the repository. The record is JSON
// with a member "cluster", indented as by json.MarshalIndent.
func OwnerPath(stanza string) string { return "ferryman/" + stanza + "/owner.json" }

// SecondDir returns the Tool.Dir of the second repository to which the scripts in dir archive.
func SecondDir(dir string) string { return filepath.Join(dir, "second") }

// RetryDelays are the seconds between the attempts to fetch one file during a restore.
var RetryDelays = "1 2 4 8 15"

// The bounds of the free space that unarchived WAL must leave.
const minReserve, maxReserve model.Bytes = 256 << 20, 4 << 30

// Reserve returns the free space that WAL must leave on a file system of the given size.
func Reserve(size model.Bytes) model.Bytes { return min(max(size/20, minReserve), maxReserve) }

// Backlog is the number of unarchived bytes above which WAL is discarded while archiving fails.
type Backlog int64

const (
	// DiskBacklog discards WAL only to keep half of the Reserve free: the agent makes the primary
	// read-only before that. A positive Backlog, and a second repository, keep all of it free.
	DiskBacklog Backlog = 0
	// UnlimitedBacklog never discards WAL.
	UnlimitedBacklog Backlog = -1
)

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// WriteScripts generates the scripts behind ArchiveCommand and RestoreCommand. It must follow
// WriteConfig.
func (t *Tool) WriteScripts(backlog Backlog) error {
	if err := t.write(settingsName, t.scriptSettings(backlog), 0o600); err != nil || t.Second {
		return err
	}
	return errors.Join(t.writeLauncher(pushName, exitPush), t.writeLauncher(getName, exitFetch))
}

// settings are the contents of a settingsName. Its format and those of the spools are stored
// formats: around an upgrade, the scripts can be of another release than the agent.
type settings map[string]string

var settingLine = regexp.MustCompile(`(\w+)='((?:[^']|'\\'')*)'\n`)

// readSettings returns no settings if the file cannot be read.
func readSettings(dir string) settings {
	all := settings{}
	for _, m := range settingLine.FindAllStringSubmatch(readText(dir, settingsName)+"\n", -1) {
		all[m[1]] = strings.ReplaceAll(m[2], `'\''`, "'")
	}
	return all
}

func (s settings) bytes(name string) model.Bytes {
	n, _ := strconv.ParseInt(s[name], 10, 64) // scriptSettings has written a number
	return model.Bytes(n)
}

// scriptSettings returns the text of this repository's settings.
func (t *Tool) scriptSettings(backlog Backlog) (text []byte) {
	r := t.Repository
	cluster, _ := json.Marshal(r.Cluster) // a string always encodes
	least, most := minReserve, maxReserve
	if t.Reserve != nil {
		least, most = t.Reserve(0), t.Reserve(math.MaxInt64)
	}
	// Include the configuration's time: the file keeps its old contents if the secrets are
	// unreadable.
	configured := files.ModTime(filepath.Join(t.Dir, ConfigName))
	identity := sha256.Sum256(fmt.Appendln(nil, r.Repository.String(), r.Cluster, configured.UnixNano()))
	sharedLock := ""
	if t.Second && r.S3 == nil {
		sharedLock = filepath.Join(r.Path, filepath.Dir(OwnerPath(r.Name)), "archive.lock")
	}
	flag := map[bool]string{true: "yes"}
	for _, o := range []option{
		{"identity", hex.EncodeToString(identity[:8])}, {"stanza", r.Name},
		{"program", program()}, {"data", t.Server.Data}, {"shared_lock", sharedLock},
		{"owner_path", OwnerPath(r.Name)}, {"owner", `"cluster": ` + string(cluster)},
		{"reads_any_owner", flag[t.ReadsAnyOwner]}, {"follower", flag[t.Follower]},
		{"backlog", fmt.Sprint(backlog)}, {"queue", fmt.Sprint(int64(t.Tuning.prefetchLimit()))},
		{"min_reserve", fmt.Sprint(int64(least))}, {"max_reserve", fmt.Sprint(int64(most))},
		{"retry_delays", RetryDelays},
	} {
		text = fmt.Appendf(text, "%s=%s\n", o.name, quote(o.value))
	}
	return text
}

// UseOnlySecond makes the ArchiveCommand of dir archive only to the repository in SecondDir.
func UseOnlySecond(dir string) error {
	t := Tool{Dir: dir}
	if err := t.write(settingsName, []byte("stanza=''\n"), 0o600); err != nil {
		return err
	}
	return errors.Join(t.writeLauncher(pushName, exitPush), removeRepository(dir))
}

// Disable makes the ArchiveCommand of dir discard all WAL, and removes the secrets. A server keeps
// calling the command until it restarts with archive_mode off.
func Disable(dir string) error {
	t := Tool{Dir: dir}
	return errors.Join(t.write(pushName, []byte("exit 0 # backups are turned off\n"), 0o600),
		os.RemoveAll(filepath.Join(dir, settingsName)), os.RemoveAll(filepath.Join(dir, ProgramName)),
		removeRepository(dir), os.RemoveAll(SecondDir(dir)))
}

func removeRepository(dir string) (err error) {
	for _, name := range []string{ConfigName, getName, failedName, droppedName, pushSpool, fetchSpool} {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
	}
	return err
}

func scriptWord(dir, name string) string {
	return strings.ReplaceAll(quote(filepath.Join(dir, name)), "%", "%%")
}

// scriptCommand runs a script, or else the shell commands in unusable if the script has no line.
// The shell would run an empty or zeroed file with status 0.
func scriptCommand(dir, name, arguments, unusable string) string {
	return fmt.Sprintf("read -r _ <%s || { %s; }; exec /bin/sh %[1]s %[3]s", scriptWord(dir, name), unusable, arguments)
}

// ArchiveCommand returns the archive_command for the scripts in dir.
func ArchiveCommand(dir string) string { return scriptCommand(dir, pushName, "%p %f", "exit 1") }

// IsArchiveCommand reports whether command runs the script in dir. The program that has started the
// server can be of another release than the agent.
func IsArchiveCommand(command, dir string) bool {
	return command == ArchiveCommand(dir) || command == "/bin/sh "+scriptWord(dir, pushName)+" %p %f"
}

// RestoreCommand returns the restore_command for the scripts in dir, or "" if there are none.
func RestoreCommand(dir string) string {
	if _, err := os.Stat(filepath.Join(dir, getName)); err != nil {
		return ""
	}
	return scriptCommand(dir, getName, "%f %p", "[ -e recovery.signal ] && exit 126; exit 1")
}

// IsRestoreScript reports whether path is the script behind a RestoreCommand.
func IsRestoreScript(path string) bool { return filepath.Base(path) == getName }

var (
	missingOwner = regexp.MustCompile(`missing file '[^']*/owner\.json'`)
	wrongKey     = regexp.MustCompile(`CryptoError|FormatError`)
)

// FailedAt returns when the last push to the repository of dir failed, or the zero time if it
// succeeded.
func FailedAt(dir string) time.Time { return files.ModTime(filepath.Join(dir, failedName)) }

// LastFailure returns why the last push to the repository of dir failed, or "" if it succeeded.
func LastFailure(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, failedName)) // usually absent
	switch {
	case missingOwner.Match(text):
		return "the backup repository is not mounted or has not been created yet"
	case wrongKey.Match(text): // pgBackRest's message can quote what it decrypted
		return "the primary cannot decrypt the backup repository; check the encryption-key file on its host"
	case bytes.Contains(text, []byte("with a different checksum")):
		return Summarize(string(text)) + "; if this persists, another server such as a test copy has " +
			"archived WAL under the same timeline number: turn archiving off there, then run `ferryman switchover`"
	}
	return Summarize(string(text))
}

// FetchIsFailing reports whether the scripts in dir have lately failed to fetch a file for a
// standby, for another reason than its absence.
func FetchIsFailing(dir string) bool {
	info, err := os.Stat(filepath.Join(dir, unreachableName))
	return err == nil && time.Since(info.ModTime()) < 90*time.Second
}

// ForgetFailure makes the next push try the repository, even if the backlog is over the limit.
func ForgetFailure(dir string) error { return os.RemoveAll(filepath.Join(dir, failedName)) }

// RecordDrop records that WAL has just left the queue without reaching the repository.
func RecordDrop(dir string) error {
	return atomicfile.Write(filepath.Join(dir, droppedName), []byte("another archive_command\n"), 0o600)
}

// LastDrop returns when WAL was last discarded, by the scripts in dir or as RecordDrop was told, or
// the zero time.
func LastDrop(dir string) time.Time { return files.ModTime(filepath.Join(dir, droppedName)) }
