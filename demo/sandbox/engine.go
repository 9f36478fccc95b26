package sandbox

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/demodb"
	"ferryman/dbhooks/redis"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// Engine supplies what the demo needs beyond the engine contract: releases and a client.
type Engine interface {
	Name() string
	// Versions returns the initial version, the upgrade target, and a version that fails to start.
	Versions() (first, next, broken string)
	// Prepare creates the release tarballs in dir.
	Prepare(ctx context.Context, dir, program string) error
	Writer(addrs func() []string) KeyWriter
	// Read reads keys from one instance.
	Read(ctx context.Context, addr string, keys []string) (map[string]string, error)
}

// KeyWriter is a client that writes to whichever instance is the primary.
type KeyWriter interface {
	Put(ctx context.Context, key, value string) (addr string, err error)
	Close() error
}

// engines holds the constructor of each demo engine. bin is Options.Bin.
var engines = map[string]func(bin string) (Engine, error){
	"demodb":           withoutBin(func() (Engine, error) { return DemoEngine{}, nil }),
	"redis":            withoutBin(NewRedisEngine),
	"postgresql":       withoutBin(NewPostgresEngine),
	NDBEngine{}.Name(): NewNDBEngine,
}

func withoutBin(create func() (Engine, error)) func(string) (Engine, error) {
	return func(bin string) (Engine, error) {
		if bin != "" {
			return nil, errors.New("--bin applies only to --engine ndb")
		}
		return create()
	}
}

func newEngine(name, bin string) (Engine, error) {
	create, ok := engines[cmp.Or(name, "demodb")]
	if !ok {
		return nil, fmt.Errorf("unknown demo engine %q; choose demodb, redis, postgresql or ndb", name)
	}
	return create(bin)
}

// ArchiveName returns the file name of a release tarball.
func ArchiveName(engine, version string) string { return engine + "-" + version + ".tar.gz" }

// SaveDigest writes a tarball's digest next to it, for use in the desired state.
func SaveDigest(dir, engine, version string, a model.Archive) error {
	raw, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, ArchiveName(engine, version)+".json"), raw, 0o600)
}

// packRelease creates a release tarball in dir from tar's arguments, and saves its digest.
func packRelease(ctx context.Context, dir, engine, version string, args ...string) error {
	to := filepath.Join(dir, ArchiveName(engine, version))
	tar := exec.CommandContext(ctx, "tar", append([]string{"-czf", to, "--owner=0", "--group=0"}, args...)...)
	if out, err := tar.CombinedOutput(); err != nil {
		return fmt.Errorf("tar: %w: %s", err, out)
	}
	return describeRelease(dir, engine, version)
}

// describeRelease saves the digest of a release tarball in dir.
func describeRelease(dir, engine, version string) error {
	a, err := DescribeArchive(filepath.Join(dir, ArchiveName(engine, version)))
	if err != nil {
		return err
	}
	return SaveDigest(dir, engine, version, a)
}

type DemoEngine struct{}

func (DemoEngine) Name() string { return "demodb" }

func (DemoEngine) Versions() (string, string, string) { return "1.0.0", "1.1.0", "1.2.0" }

func (e DemoEngine) Prepare(_ context.Context, dir, program string) error {
	first, next, broken := e.Versions()
	for _, r := range []demodb.Release{{Version: first}, {Version: next},
		{Version: broken, Faults: demodb.Faults{NoStart: true}}} {
		a, err := r.WriteArchive(filepath.Join(dir, ArchiveName(e.Name(), r.Version)), program)
		if err != nil {
			return err
		}
		if err := SaveDigest(dir, e.Name(), r.Version, a); err != nil {
			return err
		}
	}
	return nil
}

func (DemoEngine) Writer(addrs func() []string) KeyWriter { return demodb.NewWriter(addrs) }

func (DemoEngine) Read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	c := demodb.Dial(addr)
	defer c.Close()
	out := map[string]string{}
	for _, k := range keys {
		v, found, err := c.Get(ctx, k)
		if err != nil {
			return nil, err
		}
		if found {
			out[k] = v
		}
	}
	return out, nil
}

// RedisEngine runs real Redis servers. If the directory in ReleasesEnv holds tarballs of two builds
// (see scripts/redis-releases), the upgrade is real. Otherwise the host's server is offered under
// two version names.
type RedisEngine struct {
	archives []string // two builds, older first
	Program  string   // or the host's server
	Version  string
}

const ReleasesEnv = "FERRYMAN_REDIS_RELEASES"

func NewRedisEngine() (Engine, error) {
	if dir := os.Getenv(ReleasesEnv); dir != "" {
		archives, err := hostfs.Glob(dir, "redis-*.tar.gz")
		if err != nil || len(archives) != 2 {
			return nil, fmt.Errorf("%s=%s contains %d release tarballs instead of two; "+
				"create them with scripts/redis-releases", ReleasesEnv, dir, len(archives))
		}
		// u10 sorts before u7 as text: the longer name is the newer build.
		if len(archives[0]) > len(archives[1]) {
			archives[0], archives[1] = archives[1], archives[0]
		}
		return RedisEngine{archives: archives}, nil
	}
	for _, name := range []string{"redis-server", "valkey-server"} {
		program, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		out, err := exec.Command(program, "--version").Output()
		if err != nil {
			return nil, fmt.Errorf("%s --version: %w", program, err)
		}
		version := "0"
		for f := range strings.FieldsSeq(string(out)) {
			if v, ok := strings.CutPrefix(f, "v="); ok {
				version = v
			}
		}
		return RedisEngine{Program: program, Version: version}, nil
	}
	return nil, fmt.Errorf("no redis-server or valkey-server in PATH; install one, "+
		"or set %s to a directory created by scripts/redis-releases", ReleasesEnv)
}

func (RedisEngine) Name() string { return "redis" }

func (e RedisEngine) Versions() (string, string, string) {
	if e.Program != "" {
		return e.Version + "-a", e.Version + "-b", e.Version + "-broken"
	}
	version := func(path string) string {
		return strings.TrimSuffix(strings.TrimPrefix(filepath.Base(path), "redis-"), ".tar.gz")
	}
	return version(e.archives[0]), version(e.archives[1]), "7.0.15-broken"
}

func (e RedisEngine) Prepare(_ context.Context, dir, _ string) error {
	first, next, broken := e.Versions()
	for i, version := range []string{first, next} {
		var err error
		if e.Program != "" {
			err = e.archive(dir, version, e.Program)
		} else if err = CopyFile(filepath.Join(dir, ArchiveName(e.Name(), version)), e.archives[i]); err == nil {
			err = describeRelease(dir, e.Name(), version)
		}
		if err != nil {
			return err
		}
	}
	no, err := exec.LookPath("false")
	if err != nil {
		return err
	}
	return e.archive(dir, broken, no)
}

func (e RedisEngine) archive(dir, version, program string) error {
	a, err := dbhooks.WriteRelease(filepath.Join(dir, ArchiveName(e.Name(), version)), "redis-server",
		program, map[string]string{"version": version})
	if err != nil {
		return err
	}
	return SaveDigest(dir, e.Name(), version, a)
}

func (RedisEngine) Writer(addrs func() []string) KeyWriter { return redis.NewWriter(addrs, "", "") }

func (RedisEngine) Read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	return redis.Read(ctx, addr, "", "", keys)
}
