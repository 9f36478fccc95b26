package redis

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/model"
)

// Descriptor describes this engine to the agent.
func Descriptor() engine.Descriptor {
	return engine.Descriptor{
		Name:    "redis",
		Title:   "Redis",
		Aliases: []string{"valkey"},
		New: func(_ context.Context, cfg dbhooks.Config, _ string) (dbhooks.Engine, error) {
			return New(cfg), nil
		},
		SinglePrimary: true,
		ManagedTLS:    true,
		TLSOnly:       true,
		Keys: []string{
			ConfigFile, "password_file", Connect, TLSCA, TLSCert, TLSKey, TLSServerName, "sentinel_listen",
		},
		CheckParameter:     checkParameter,
		Warnings:           warnWithoutPassword,
		Installed:          findInstalled,
		Packages:           usualPackages,
		ServerPackage:      regexp.MustCompile(`^(redis|valkey)[0-9.]*(-server)?$`),
		OverriddenSettings: overriddenSettings,
		RecordRole: func(ctx context.Context, e dbhooks.Engine) error {
			return e.(*Engine).recordRoleAtStop(ctx)
		},
		LogFiles:      func(s engine.Service) []string { return []string{New(s.Config).log.File()} },
		IgnoredConfig: ignoredConfig,
		ConnectHint:   "if Redis listens only on loopback or a Unix socket, set database.connect",
	}
}

func checkParameter(_, name, value string) error {
	if wrong := conf.RefusedParameters(map[string]string{name: value}); len(wrong) > 0 {
		return errors.New(wrong[0])
	}
	return nil
}

func warnWithoutPassword(s engine.Service) []string {
	host, _, err := net.SplitHostPort(s.Address)
	if err != nil || s.Settings["password_file"] != "" || host == "localhost" || net.ParseIP(host).IsLoopback() {
		return nil
	}
	return []string{fmt.Sprintf("password_file: is not set, so Redis rejects replicas and clients that "+
		"connect to %s from other hosts; set a password or turn off protected-mode", s.Address)}
}

func overriddenSettings(s engine.Service, root string) ([]string, error) {
	if s.Extra[ConfigFile] == "" {
		return nil, nil
	}
	s.Extra = maps.Clone(s.Extra)
	s.Extra[ConfigFile] = filepath.Join(root, s.Extra[ConfigFile])
	changes, err := New(s.Config).Changes()
	if err != nil {
		return nil, err
	}
	var overridden, refused []string
	for _, c := range changes {
		if c.Refused {
			refused = append(refused, c.String())
		} else {
			overridden = append(overridden, c.String())
		}
	}
	if len(refused) > 0 {
		err = fmt.Errorf("%w: %s", model.ErrInvalid, strings.Join(refused, "; "))
	}
	return overridden, err
}

func ignoredConfig(s engine.Service, root, command string) string {
	args := strings.Fields(command)
	if s.Extra[ConfigFile] != "" || len(args) < 2 {
		return ""
	}
	path := strings.Trim(args[1], `"'`)
	if !filepath.IsAbs(path) { // an option, or a path that depends on the working directory
		return ""
	}
	if _, err := os.Stat(filepath.Join(root, path)); err != nil {
		return ""
	}
	return fmt.Sprintf("%s uses %s, whose settings (databases, maxmemory, users, …) will be ignored once "+
		"Ferryman starts Redis; to keep them, set `database.config_file: %s` in agent.yaml and rerun "+
		"`ferryman setup`", s.Settings["unit"], path, path)
}

// recordRoleAtStop records the role of a server that is about to stop.
func (e *Engine) recordRoleAtStop(ctx context.Context) error {
	in, err := e.monitor.Status(ctx)
	if err != nil || in.Version == "" || in.Unobservable != "" {
		return err
	}
	role := pausedRoleOf(in)
	role.Final = true
	return e.pause.Record(role)
}
