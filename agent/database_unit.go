package agent

import (
	"errors"
	"log/slog"
	"os"
	"syscall"

	"ferryman/agent/config"
	"ferryman/dbhooks/postgres"
)

// PrepareDatabaseProcess is called in the database's unit just before this process executes the
// server. It may redirect standard output and standard error. Failures are only logged: none of
// them is a reason to keep the database down.
func PrepareDatabaseProcess(db config.Database, log *slog.Logger) {
	if db.Engine != config.EnginePostgreSQL {
		return
	}
	if err := postgres.SaveEnvironment(db.DataDir, os.Environ()); err != nil {
		log.Warn("clone_command and pg_rewind may lack this unit's environment", "err", err)
	}
	path := postgres.DebianLogFile(db.ConfigFile)
	if path == "" {
		return
	}
	log.Info("redirecting the server log", "file", path)
	if err := redirectOutput(path); err != nil {
		log.Warn("cannot open the server log file; logging to the journal instead", "err", err)
	}
}

// redirectOutput opens path in append mode, which logrotate's copytruncate requires.
func redirectOutput(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o640)
	if err != nil {
		return err
	}
	defer f.Close()
	fd := int(f.Fd())
	return errors.Join(syscall.Dup3(fd, syscall.Stdout, 0), syscall.Dup3(fd, syscall.Stderr, 0))
}
