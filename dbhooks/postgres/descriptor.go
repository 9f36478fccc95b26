package postgres

import (
	"context"
	"path/filepath"
	"regexp"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/preflight"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// tablespaceDirsKey is a comma-separated list of directories. Only host setup uses it.
const tablespaceDirsKey = "tablespace_dirs"

// Descriptor describes this engine to the agent.
func Descriptor() engine.Descriptor {
	return engine.Descriptor{
		Name:    "postgresql",
		Title:   "PostgreSQL",
		Aliases: []string{"postgres"},
		New: func(_ context.Context, cfg dbhooks.Config, _ string) (dbhooks.Engine, error) {
			return New(cfg), nil
		},
		SinglePrimary:    true,
		ApplyDelay:       true,
		ClusterEndpoints: true,
		StandbyCluster:   true,
		ArchivesLog:      true,
		ManagedTLS:       true,
		AccessRules:      true,
		LogicalSlots:     true,
		Pooler:           true,
		DefaultRole:      session.BootstrapRole,

		Keys: []string{
			ConfigFile, "password_file", Connect, TLSCA, TLSCert, TLSKey, TLSServerName,
			Locale, Encoding, Checksums, PGData, tablespaceDirsKey, CloneCommand, CloneFrom,
			conf.OptionCloneMaxRate, conf.OptionVerifyDir,
		},
		UnicodeUsernames: true,
		Validate:         validateService,

		CheckParameter:    preflight.CheckParameter,
		CheckSynchronous:  preflight.CheckSynchronous,
		ParameterWarnings: serverconf.ParameterWarnings,

		Installed:     findInstalled,
		MoveAside:     datadir.MoveAside,
		Packages:      usualPackages,
		ServerPackage: regexp.MustCompile(`^(.+-)?postgresql(-?[12][0-9])?(-server)?$`),
		ExtensionPackages: []string{"postgresql-[1-9][0-9]-*", "postgresql-pl*", "postgresql-contrib*", "postgresql[1-9][0-9]-*",
			"*_[1-9][0-9]", "pgaudit*", "pgvector*", "postgis*", "timescaledb-*", "pgbouncer"},
		SizeFor:           sizeFor,
		FixedMemory:       fixedMemory,
		FixedDisk:         fixedDisk,
		SignalMainProcess: true,
		Directories:       configuredDirs,
		Layout:            unitLayout,
		AvoidsPackage:     isOfAnotherMajor,
		Misplaced:         misplacement,
		Relocation:        planRelocation,
		LogFiles:          logFiles,
		PrepareProcess:    prepareServerProcess,
		IgnoredConfig:     ignoredDebianConfig,
		Uninstall: func(ctx context.Context, s engine.Service) error {
			return New(s.Config).server.RemoveInterlock(ctx)
		},
		UninstallHint: "if a PostgreSQL primary refuses to start, delete pgsql_tmp/ferryman.conf " +
			"from its data directory",
	}
}

func validateService(s engine.Service, c engine.Checker) {
	if data := s.Settings[PGData]; data != "" {
		c.Absolute(PGData, data)
		if strings.HasPrefix(filepath.Clean(s.Dir)+"/", filepath.Clean(data)+"/") {
			c.Errorf("data_dir", "%q: this directory is in pgdata (the PostgreSQL data directory), so "+
				"base backups would copy it to other nodes; remove data_dir or choose another directory", s.Dir)
		}
	}
	for _, dir := range configuredTablespaces(s) {
		c.Absolute(tablespaceDirsKey, dir)
	}
	if dir := s.Settings[conf.OptionVerifyDir]; dir != "" {
		c.Absolute(conf.OptionVerifyDir, dir)
	}
	if _, err := repair.ParseMaxRate(s.Settings[conf.OptionCloneMaxRate]); err != nil {
		c.Errorf(conf.OptionCloneMaxRate, "%v", err)
	}
	c.OneOf(Checksums, s.Settings[Checksums], "on", "off")
	c.OneOf(CloneFrom, s.Settings[CloneFrom], "primary", "replica")
	if command := s.Settings[CloneCommand]; command != "" && !strings.Contains(command, "PGDATA") {
		c.Errorf(CloneCommand, "the command must restore into \"$PGDATA\", which Ferryman sets to an "+
			"empty directory, so that existing data is not overwritten")
	}
}

// configuredDirs returns pgdata and verify_dir, if they are set, and the tablespace directories.
func configuredDirs(s engine.Service) (dirs []string) {
	for _, key := range []string{PGData, conf.OptionVerifyDir} {
		if dir := s.Settings[key]; dir != "" {
			dirs = append(dirs, dir)
		}
	}
	return append(dirs, configuredTablespaces(s)...)
}

func configuredTablespaces(s engine.Service) (dirs []string) {
	for dir := range strings.SplitSeq(s.Settings[tablespaceDirsKey], ",") {
		if dir = strings.TrimSpace(dir); dir != "" {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}
