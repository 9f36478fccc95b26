package dbhooks

import (
	"context"
	"errors"
	"fmt"
	"io"

	"ferryman/model"
)

// Binder is implemented by engines that can open a connection in advance. The guard uses it,
// because a fence has a deadline and the server may have no free connection by then.
type Binder interface {
	// Bind connects to the server and returns an engine that is tied to that process.
	Bind(ctx context.Context) (Bound, error)
}

// Bound is an engine whose Status and Do share one connection. Calls are serialized, and fail
// permanently once the connection has broken. The caller of Bind must close it.
type Bound interface {
	Engine
	io.Closer
}

// Sender is implemented by engines that can disconnect their clients. Most clients look for the
// primary only when they connect.
type Sender interface {
	SendAway(ctx context.Context) error
}

// ClosedToWrites takes the results of Engine.Status and returns nil only if they prove that the
// server accepts no writes. A server that does not respond may still accept them.
func ClosedToWrites(in model.Instance, err error) error {
	switch {
	case err != nil:
		return err
	case !in.Running || in.Version == "": // a responding server always reports its version
		return fmt.Errorf("cannot determine whether the server accepts writes: %s", in.Reason)
	case in.Writable:
		return errors.New("the server still accepts writes")
	}
	return nil
}
