package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// control holds the fields of global/pg_control that the engine uses.
type control struct {
	system     string // the system identifier
	state      uint32
	checkpoint lsn // the start of the last checkpoint record
	timeline   uint32
	changed    time.Time
}

// Values of control.state, which is PostgreSQL's DBState.
const (
	shutDown          = 1 // as a primary
	shutDownInReplica = 2
	inCrashRecovery   = 4
	inReplica         = 5
	inProduction      = 6
)

// controlStates holds pg_controldata's name for each DBState.
var controlStates = []string{"starting up", "shut down", "shut down in recovery", "shutting down",
	"in crash recovery", "in archive recovery", "in production"}

// clean reports whether the server was shut down cleanly.
func (c control) clean() bool { return c.state == shutDown || c.state == shutDownInReplica }

// knownControlVersions are the values of PG_CONTROL_VERSION whose layout readControl knows: those
// of PostgreSQL 11, 12, 13 to 16, 17 and 18.
var knownControlVersions = []uint32{1100, 1201, 1300, 1700, 1800}

// errUnknownControl means that the control file is intact but cannot be decoded. It is no evidence
// of damage.
var errUnknownControl = errors.New("unsupported pg_control version")

// readControl reads the control file in data. It leaves an unknown version to pg_controldata.
func readControl(data string) (control, error) {
	path := filepath.Join(data, "global", "pg_control")
	raw, err := os.ReadFile(path)
	if err != nil {
		return control{}, err
	}
	if len(raw) < 52 {
		return control{}, fmt.Errorf("%s is truncated", path)
	}
	info, err := os.Stat(path)
	if err != nil {
		return control{}, err
	}
	var c control
	// PostgreSQL keeps the version at the same offset in every release.
	switch version := binary.LittleEndian.Uint32(raw[8:]); {
	case slices.Contains(knownControlVersions, version):
		c.system = strconv.FormatUint(binary.LittleEndian.Uint64(raw), 10)
		c.state = binary.LittleEndian.Uint32(raw[16:])
		c.checkpoint = lsn(binary.LittleEndian.Uint64(raw[32:]))
		c.timeline = binary.LittleEndian.Uint32(raw[48:])
	case !hasControlChecksum(raw):
		return control{}, fmt.Errorf("%s is corrupt", path)
	default:
		if c, err = runControlData(data); err != nil {
			return control{}, fmt.Errorf("%w %d in %s: %v; upgrade Ferryman, or put this server's "+
				"pg_controldata in the agent's PATH", errUnknownControl, version, path, err)
		}
	}
	c.changed = info.ModTime()
	return c, nil
}

// hasControlChecksum reports whether raw is a complete control file. Its checksum follows the
// fields, whose length depends on the release and is at most one disk sector.
func hasControlChecksum(raw []byte) bool {
	const shortest, sector, fileSize = 128, 512, 8192
	for n := shortest; n < sector && len(raw) == fileSize; n += 4 {
		if crc32.Checksum(raw[:n], castagnoli) == binary.LittleEndian.Uint32(raw[n:]) {
			return true
		}
	}
	return false
}

// runControlData runs the pg_controldata of the data's major version. That of another version
// would print wrong values.
func runControlData(data string) (control, error) {
	ctx, cancel := context.WithTimeout(context.Background(), queryTime)
	defer cancel()
	version, _ := os.ReadFile(filepath.Join(data, "PG_VERSION"))      // without it, nothing matches
	options, _ := os.ReadFile(filepath.Join(data, "postmaster.opts")) // absent until first start
	major := strings.TrimSpace(string(version))
	lastStarted, _, _ := strings.Cut(strings.TrimSpace(string(options)), ` "`)
	for _, server := range []string{lastStarted, installed("/usr", major), ""} {
		program := filepath.Join(filepath.Dir(server), "pg_controldata") // from PATH if no server
		banner, _ := run(ctx, program, nil, "--version")
		if m := programMajor.FindStringSubmatch(banner); m == nil || m[1] != major {
			continue
		}
		output, err := run(ctx, program, nil, "-D", data)
		if err != nil {
			return control{}, err
		}
		return parseControlData(output)
	}
	return control{}, fmt.Errorf("pg_controldata for PostgreSQL %s was not found", major)
}

var programMajor = regexp.MustCompile(`\(PostgreSQL\) (\d+)`)

// parseControlData parses the untranslated output of pg_controldata.
func parseControlData(output string) (control, error) {
	fields := map[string]string{}
	for line := range strings.Lines(output) {
		name, value, _ := strings.Cut(line, ":")
		fields[name] = strings.TrimSpace(value)
	}
	system := fields["Database system identifier"]
	state := slices.Index(controlStates, fields["Database cluster state"])
	checkpoint, badLSN := parseLSN(fields["Latest checkpoint location"])
	timeline, badTimeline := strconv.ParseUint(fields["Latest checkpoint's TimeLineID"], 10, 32)
	if system == "" || state < 0 || badLSN != nil || badTimeline != nil {
		return control{}, errors.New("the output of pg_controldata has an unknown format")
	}
	return control{system: system, state: uint32(state), checkpoint: checkpoint, timeline: uint32(timeline)}, nil
}

// checkControlVersion returns an error if the control file in data is of an unsupported version.
func checkControlVersion(data string) error {
	if _, err := readControl(data); errors.Is(err, errUnknownControl) {
		return err
	}
	return nil
}
