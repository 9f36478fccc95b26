package postgres

import (
	"context"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/scram"
)

// ActivatePassword gives the agents' role the configured password, if the local primary still has
// the previous one. It sends only the verifier, because the server may log the statement.
func (e *Engine) ActivatePassword(ctx context.Context) error {
	password := e.cfg.CurrentPassword()
	c, err := e.dialer.Dial(ctx, e.cfg.Address) // a local address may need no password
	if err != nil {
		return err
	}
	defer c.Close()
	verifier, err := scram.New(password)
	if err != nil || c.LoggedInWith(password) {
		return err
	}
	// A synchronous replica may be unable to connect until this is committed.
	return c.Query(ctx, "set synchronous_commit = local; alter role "+session.Identifier(e.dialer.User())+
		" password "+session.Literal(verifier), nil)
}
