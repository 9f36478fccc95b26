package redis

import (
	"context"

	"ferryman/dbhooks"
)

// Bind implements dbhooks.Binder.
func (e *Engine) Bind(ctx context.Context) (dbhooks.Bound, error) {
	c, err := e.reach(ctx, e.localAddress())
	if err == nil {
		err = c.ping(ctx) // detects a server at maxclients
	}
	if err != nil {
		if c != nil {
			c.end()
		}
		return nil, err
	}
	c.kept = true
	return &Engine{cfg: e.cfg, held: c, defaultLog: e.defaultLog}, nil
}

// SendAway implements dbhooks.Sender.
func (e *Engine) SendAway(ctx context.Context) error {
	db, err := e.dial(ctx)
	if err != nil {
		return err
	}
	defer db.client.Close()
	db.client.sendAway(ctx)
	return nil
}

var (
	_ dbhooks.Binder = (*Engine)(nil)
	_ dbhooks.Sender = (*Engine)(nil)
)
