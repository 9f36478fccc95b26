// Package binaries finds server programs, and compares their versions and data formats.
package binaries

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Environment is the base environment of all programs.
var Environment = []string{"PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8"}

// Find returns the server of the release in home, or else the configured one, or else one in PATH.
func Find(cfg dbhooks.Config, home string) (string, error) {
	names := []string{"redis-server", "valkey-server"}
	if home != "" {
		for _, name := range names {
			path := filepath.Join(home, "bin", name)
			if _, err := os.Stat(path); err == nil {
				return path, nil
			}
		}
		return "", fmt.Errorf("redis: the release %s has neither bin/redis-server nor bin/valkey-server", home)
	}
	if cfg.Program != "" {
		return exec.LookPath(cfg.Program)
	}
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("redis: neither redis-server nor valkey-server is in PATH; install one, or set " +
		"database.program in agent.yaml")
}

// Staged returns the server of the requested release, or "" if it is not on this host.
func Staged(cfg dbhooks.Config, args model.Args) string {
	if args.Home == "" && args.Version != "" {
		return ""
	}
	program, _ := Find(cfg, args.Home) // a start reports the error
	return program
}

const versionTimeout = 20 * time.Second

// versionBanner matches the output of --version. Valkey 7.2 does not name itself.
var versionBanner = regexp.MustCompile(`^(Redis s|Valkey s|S)erver v=([0-9]+\.[0-9]+\S*)`)

// RequestedBuild asks the requested release's program, because a release can have any name. For a
// package that is not installed yet, or a program that does not run, the names must do.
func RequestedBuild(ctx context.Context, cfg dbhooks.Config, args model.Args) Build {
	if program, err := Find(cfg, args.Home); err == nil && args.Home != "" {
		ctx, cancel := context.WithTimeout(ctx, versionTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, program, "--version")
		cmd.Env, cmd.WaitDelay = Environment, time.Second
		output, _ := cmd.Output()
		if m := versionBanner.FindStringSubmatch(string(output)); m != nil && strings.HasPrefix(m[1], productRedis) {
			return Build{productRedis, m[2]}
		} else if m != nil {
			return Build{productValkey, m[2]}
		}
	}
	return NamedBuild(args)
}

// NamedBuild derives a build from the names in the desired state.
func NamedBuild(args model.Args) Build {
	b, name := Build{Version: args.Version}, ""
	switch r := args.Release; {
	case r == nil:
	case r.Package != nil:
		version := r.Package.Version
		name, b.Version = r.Package.Name, version[strings.Index(version, ":")+1:] // without the epoch
	case r.Archive != nil:
		name = path.Base(r.Archive.URL)
	}
	for _, product := range []string{productRedis, productValkey} {
		if strings.HasPrefix(name, strings.ToLower(product)) {
			b.Product = product
		}
	}
	return b
}
