package pgbackrest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/model"
)

// Tuning holds the user's options, by "OPTION" or "COMMAND.OPTION".
type Tuning map[string]string

var tunedCommands = []string{"archive-get", "archive-push", "backup", "restore"}

const prefetchOption = "archive-get-queue-max"

// tunable lists the commands for each option that a user may set. None of these options changes
// where files are stored, what is kept, or what is checked.
var tunable = map[string][]string{
	"process-max": tunedCommands, "buffer-size": tunedCommands, "io-timeout": tunedCommands,
	"compress-type": {"archive-push", "backup"}, "compress-level": {"archive-push", "backup"},
	"repo1-storage-upload-chunk-size": {"archive-push", "backup"},
	"repo1-block":                     {"backup"}, "repo1-bundle-size": {"backup"}, "repo1-bundle-limit": {"backup"},
	prefetchOption: {"archive-get"}, "archive-timeout": {"backup"},
}

// TuningOf returns the options among the parameters of a desired state.
func TuningOf(parameters map[string]string) Tuning {
	t := Tuning{}
	for name, value := range parameters {
		if key, found := strings.CutPrefix(name, conf.TuningPrefix); found {
			t[key] = value
		}
	}
	return t
}

func splitKey(key string) (command, name string) {
	if command, name, found := strings.Cut(key, "."); found {
		return command, name
	}
	return "", key
}

// options returns the valid options for one command, or for all if command is empty.
func (t Tuning) options(command string) (all []option) {
	for _, key := range slices.Sorted(maps.Keys(t)) {
		if of, name := splitKey(key); of == command && checkOption(key, t[key]) == nil {
			all = append(all, option{name, t[key]})
		}
	}
	return all
}

// sets reports whether the user has set an option for a command.
func (t Tuning) sets(command, name string) bool { return t[name] != "" || t[command+"."+name] != "" }

// prefetchLimit returns how much WAL the fetch script reads ahead.
func (t Tuning) prefetchLimit() (limit model.Bytes) {
	if limit.UnmarshalText([]byte(cmp.Or(t["archive-get."+prefetchOption], t[prefetchOption]))) != nil {
		return 256 << 20
	}
	return limit
}

// CheckRules fails if an option is unsupported or invalid, whatever pgBackRest's version.
func (t Tuning) CheckRules() error {
	for _, key := range slices.Sorted(maps.Keys(t)) {
		if err := checkOption(key, t[key]); err != nil {
			return fmt.Errorf("parameter %s%s %w", conf.TuningPrefix, key, err)
		}
	}
	return nil
}

const mostProcesses = 64

var plainValue = regexp.MustCompile(`^[-\w]+$`)

// checkOption also refuses values that pgBackRest accepts, but with which archiving would fail.
func checkOption(key, value string) error {
	const shortestTimeout, longestQueue = 5, 16 << 30
	command, name := splitKey(key)
	number, notNumber := strconv.Atoi(value)
	var size model.Bytes
	switch {
	case tunable[name] == nil:
		return fmt.Errorf("is not a supported option; use one of %s", strings.Join(slices.Sorted(maps.Keys(tunable)), ", "))
	case name != key && !slices.Contains(tunable[name], command):
		return fmt.Errorf("names a command without this option; use one of %s", strings.Join(tunable[name], ", "))
	case !plainValue.MatchString(value):
		return fmt.Errorf("must be one word or number, not %q", value)
	case name == "process-max" && (notNumber != nil || number < 1 || number > mostProcesses):
		return fmt.Errorf("must be a number from 1 to %d", mostProcesses)
	case strings.HasSuffix(name, "-timeout") && (notNumber != nil || number < shortestTimeout):
		return fmt.Errorf("must be a number of seconds, at least %d", shortestTimeout)
	case name == prefetchOption && (size.UnmarshalText([]byte(value)) != nil || size > longestQueue):
		return fmt.Errorf("must be a size such as 1GiB, at most %s", model.Bytes(longestQueue))
	case name == "repo1-storage-upload-chunk-size" && (size.UnmarshalText([]byte(value)) != nil ||
		size < 5<<20 || size > 1<<30):
		return fmt.Errorf("must be a size from %s, which S3 requires, to %s", model.Bytes(5<<20), model.Bytes(1<<30))
	}
	return nil
}

// CheckInstalled returns why this host cannot use the options. It accesses no repository.
func (t Tuning) CheckInstalled(ctx context.Context) error {
	if _, err := exec.LookPath("lz4"); err != nil && slices.Contains(slices.Collect(maps.Values(t)), "lz4") {
		return fmt.Errorf("compress-type lz4 needs the lz4 program; install it on every database host: %w", err)
	}
	dir, err := os.MkdirTemp("", "ferryman-pgbackrest-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	tool := Tool{Dir: dir, Tuning: t, Env: []string{}, Repository: dbhooks.Repository{
		Repository: model.Repository{Name: "trial", Path: dir, Unencrypted: true}}}
	config, err := tool.config(dbhooks.BackupSecrets{})
	if err = cmp.Or(err, tool.write(ConfigName, config, 0o600)); err != nil {
		return err
	}
	for _, command := range tunedCommands {
		// The help for a command parses its configuration. An unknown option causes only a warning.
		// Depending on the version, messages go to standard error or precede the help's title.
		out, err := tool.command(ctx, "help", command).CombinedOutput()
		switch messages, _, _ := strings.Cut("\n"+string(out), "\npgBackRest "); {
		case strings.Contains(messages, "WARN:") || err != nil && len(out) > 0:
			return fmt.Errorf("the installed pgBackRest rejects the pgbackrest parameters for %s: %s",
				command, Summarize(messages))
		case err != nil:
			return cmp.Or(context.Cause(ctx), notInstalled(err))
		}
	}
	return nil
}
