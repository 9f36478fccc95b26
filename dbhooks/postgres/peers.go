package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// ProbePeer implements dbhooks.PeerProber. The kernel accepts the connection, so a server that is
// overloaded or refuses logins still counts as reachable.
func (e *Engine) ProbePeer(ctx context.Context, address string) error {
	conn, err := hostname.Dial(ctx, "tcp", address)
	if err == nil {
		conn.Close()
	}
	return err
}

// LocatePeer implements dbhooks.PeerLocator.
func (e *Engine) LocatePeer(ctx context.Context, address string) (model.Place, error) {
	c, err := e.dialer.LoginAnyDatabase(ctx, address, e.dialer.User())
	if _, unreachable := errors.AsType[net.Error](err); unreachable || session.IsStartingOrStopping(err) {
		return model.Place{}, fmt.Errorf("%w: %w", model.ErrUnavailable, err)
	} else if err != nil {
		return model.Place{}, err
	}
	defer c.Close()
	in, err := c.QueryInfo(ctx)
	return model.Place{History: in.Position().History(), Position: uint64(in.LSN)}, err
}
