package local

import (
	"context"
	"errors"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/session"
)

// Conn is a connection for one observation or operation.
type Conn struct {
	*session.Client
	Known   datadir.State // as last loaded or saved
	Refused error         // why the server refused a new connection, if this is that of Status

	server *Server
}

// ReadInfo asks the server for INFO.
func (db *Conn) ReadInfo(ctx context.Context) (info.Fields, error) {
	in, err := db.QueryInfo(ctx)
	if err != nil {
		return nil, err
	}
	db.server.pid.Store(in["process_id"])
	db.server.dir.RestorePosition(in)
	db.server.dir.NoteRejections(in)
	return in, nil
}

// SaveState stores s, unless the marker has changed since this operation read it. A suspended agent
// therefore cannot undo a fence.
func (db *Conn) SaveState(s datadir.State) error {
	if err := dbhooks.ReplaceMarker(db.server.cfg.Dir, db.Known, s); err != nil {
		return err
	}
	db.Known = s
	return nil
}

// AcceptWrites enables writes, then rechecks the marker so that a concurrent fence is not undone.
func (db *Conn) AcceptWrites(ctx context.Context) error {
	if err := db.AllowWrites(ctx); err != nil {
		return err
	}
	if err := dbhooks.CheckMarker(db.server.cfg.Dir, db.Known); err != nil {
		return errors.Join(err, db.ForbidWrites(ctx))
	}
	return nil
}
