package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"ferryman/model"
)

const (
	productRedis  = "Redis"
	productValkey = "Valkey"
)

// build identifies a server program. An empty field is unknown.
type build struct{ product, version string }

// String returns the release series: "Redis 7.0".
func (b build) String() string { return strings.TrimSpace(b.product + " " + release(b.version)) }

// newBuild takes both versions because Valkey may also report the Redis version that it imitates.
func newBuild(redisVersion, valkeyVersion string) build {
	if valkeyVersion != "" {
		return build{productValkey, valkeyVersion}
	}
	return build{productRedis, redisVersion}
}

func (in info) build() build { return newBuild(in["redis_version"], in["valkey_version"]) }

// canLoad reports whether b can load data that writer has saved, or true if that is unknown. The
// RDB format, which a full resync also uses, is only backward compatible. Redis 7.2 and Valkey 7.2
// to 8.1 share one format, and neither product reads the other's later ones.
func (b build) canLoad(writer build) bool {
	switch {
	case b.product == productValkey && writer.product == productRedis:
		return isOlder(writer.version, "7.4")
	case b.product == productRedis && writer.product == productValkey:
		return isOlder(writer.version, "9.0") && !isOlder(b.version, "7.2")
	}
	return !isOlder(b.version, writer.version)
}

// checkFormats adds to a preflight's result whether next can load the data of current, and whether
// that change could be rolled back.
func checkFormats(result *model.Result, current, next build) {
	next.product = cmp.Or(next.product, current.product)
	// Any other series may write a new RDB format, or commands that the current one lacks.
	result.NoReturn = next.String() != current.String()
	if !next.canLoad(current) {
		result.Blockers = append(result.Blockers, fmt.Sprintf("%s cannot load the RDB format of %s; specify "+
			"%[2]s or newer in the desired state, or migrate the data manually to a new cluster", next, current))
	}
}

// versionBanner matches the output of --version. Valkey 7.2 does not name itself.
var versionBanner = regexp.MustCompile(`^(Redis s|Valkey s|S)erver v=([0-9]+\.[0-9]+\S*)`)

// requestedBuild asks the requested release's program, because a release can have any name. For a
// package that is not installed yet, or a program that does not run, the names must do.
func (e *Engine) requestedBuild(ctx context.Context, args model.Args) build {
	if program, err := e.program(args.Home); err == nil && args.Home != "" {
		ctx, cancel := context.WithTimeout(ctx, trialTime)
		defer cancel()
		cmd := exec.CommandContext(ctx, program, "--version")
		cmd.Env, cmd.WaitDelay = environment, time.Second
		output, _ := cmd.Output()
		if m := versionBanner.FindStringSubmatch(string(output)); m != nil && strings.HasPrefix(m[1], productRedis) {
			return build{productRedis, m[2]}
		} else if m != nil {
			return build{productValkey, m[2]}
		}
	}
	return namedBuild(args)
}

// namedBuild derives a build from the names in the desired state.
func namedBuild(args model.Args) build {
	b, name := build{version: args.Version}, ""
	switch r := args.Release; {
	case r == nil:
	case r.Package != nil:
		version := r.Package.Version
		name, b.version = r.Package.Name, version[strings.Index(version, ":")+1:] // without the epoch
	case r.Archive != nil:
		name = path.Base(r.Archive.URL)
	}
	for _, product := range []string{productRedis, productValkey} {
		if strings.HasPrefix(name, strings.ToLower(product)) {
			b.product = product
		}
	}
	return b
}

// buildOnDisk returns the build that saved the RDB file which the next start would load. It is
// unknown if there is no such file, as with an AOF without RDB preamble.
func (e *Engine) buildOnDisk(parameters map[string]string) (build, error) {
	log, err := e.readAOF()
	if err != nil {
		return build{}, err
	}
	name := snapshotName
	if fromAOF, err := e.startsFromAOF(parameters); err != nil {
		return build{}, err
	} else if fromAOF && len(log) > 0 {
		name = log[0].name
	}
	header, err := readFileHeader(filepath.Join(e.cfg.Dir, name))
	if errors.Is(err, fs.ErrNotExist) || filepath.Ext(name) != ".rdb" {
		return build{}, nil
	}
	writer := newBuild(header["redis-ver"], header["valkey-ver"])
	if err == nil && writer.version == "" {
		err = errors.New("the RDB header names no server version")
	}
	if err != nil {
		return build{}, fmt.Errorf("%s: %w", name, err)
	}
	return writer, nil
}
