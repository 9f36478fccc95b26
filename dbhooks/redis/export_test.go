package redis

import (
	"context"
	"time"

	"ferryman/dbhooks"
)

// WaitForReplica is how the writer waits, for the suite's own client.
var WaitForReplica = waitForReplica

// AcceptWritesAfterFence is the end of a promotion whose instance was fenced, by somebody else,
// since the operation read the marker.
func AcceptWritesAfterFence(ctx context.Context, e *Engine) error {
	db, err := e.dial(ctx)
	if err != nil {
		return err
	}
	defer db.client.Close()
	if db.known, err = e.load(); err != nil {
		return err
	}
	fenced := db.known
	if fenced.Marker, err = fenced.Fence(fenced.Epoch); err != nil {
		return err
	}
	if err := dbhooks.SaveMarker(e.cfg.Dir, fenced); err != nil {
		return err
	}
	return db.acceptWrites(ctx)
}

// Renew makes the connection of the looks one that is due to be made anew.
func Renew(e *Engine) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.looks.client.made = time.Time{}
}

// ScanSnapshot checks an RDB file as a host without spare memory does.
var ScanSnapshot = scanSnapshot

// CompareAgain makes the next Tend compare the parameters.
func CompareAgain(e *Engine) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.drift.overridden.at = time.Time{}
}

// DebianLogFile returns the log file of the unit with the given control groups.
var DebianLogFile = debianLogFile

// SetUnitLogFile makes Command behave as in a unit whose log file is path.
func SetUnitLogFile(e *Engine, path string) { e.defaultLog = func() string { return path } }

// BeginSave starts the save of a backup whose last look at the server found it idle.
func BeginSave(ctx context.Context, e *Engine) error {
	db, err := e.dial(ctx)
	if err != nil {
		return err
	}
	defer db.client.Close()
	in, err := queryInfo(ctx, db.client)
	if err != nil {
		return err
	}
	file, err := db.beginSave(ctx, dbhooks.BackupJob{}, in)
	if err != nil {
		return err
	}
	return file.Close()
}

// SaveSnapshot saves a snapshot as a checkpoint does.
func SaveSnapshot(ctx context.Context, e *Engine) error {
	db, err := e.dial(ctx)
	if err != nil {
		return err
	}
	defer db.client.Close()
	return db.saveSnapshot(ctx)
}
