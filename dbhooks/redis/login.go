package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"ferryman/dbhooks"
	"ferryman/internal/host/hostname"
)

// reach connects to an instance of the cluster. During a password rotation the file and the servers
// change at different times, so it falls back to the password that the instance accepted before.
func (e *Engine) reach(ctx context.Context, addr string) (*client, error) {
	current := e.cfg.CurrentPassword()
	accepted, _ := e.passwords.LoadOrStore(addr, e.cfg.Password)
	c, err := e.connectWith(ctx, addr, current)
	if err != nil || accepted == current {
		return c, err
	}
	switch err := c.ping(ctx); {
	case err == nil:
		e.passwords.Store(addr, current)
	case strings.HasPrefix(err.Error(), "WRONGPASS"):
		c.Close()
		return e.connectWith(ctx, addr, accepted.(string))
	}
	return c, nil
}

// isRefusal reports whether err means that a listening server and the agent did not accept each
// other, as opposed to a server that is down or hung. A hung server closes no connection, and with
// TLS that is all that a server at maxclients does.
func isRefusal(err error) bool {
	if err == nil {
		return false
	}
	_, handshake := errors.AsType[handshakeError](err)
	op, ok := errors.AsType[*net.OpError](err)
	tlsAlert := ok && op.Op == "remote error"
	return isServerReply(err) || isMaxClients(err) || strings.Contains(err.Error(), "DENIED") ||
		isClosed(err) || tlsAlert || handshake && !dbhooks.IsTimeout(err) && !errors.Is(err, context.Canceled)
}

// updateMasterauth sets the replication password to the one that the primary accepts. It leaves
// alone an adopted server that still replicates as another user.
func (e *server) updateMasterauth(ctx context.Context, primary string) error {
	if e.cfg.CurrentPassword() == "" {
		return nil
	}
	c, err := e.reach(ctx, primary)
	if err != nil {
		return nil // an unreachable primary says nothing about the password
	}
	defer c.Close()
	if c.ping(ctx) != nil {
		return nil
	}
	set, err := e.client.ConfigGet(ctx, "masteruser").Result()
	if err != nil || set["masteruser"] != e.cfg.Username {
		return err
	}
	return e.client.ConfigSet(ctx, "masterauth", c.Options().Password).Err()
}

// replicationBlocker returns why replicas could not replicate from this server, or "".
func (e *server) replicationBlocker(ctx context.Context) string {
	user := cmp.Or(e.cfg.Username, "default")
	for _, command := range [][]any{{"psync", "?", "-1"}, {"replconf"}} {
		verdict, err := e.client.Do(ctx, append([]any{"acl", "dryrun", user}, command...)...).Text()
		if err == nil && verdict != "OK" {
			return fmt.Sprintf("replicas would be unable to connect to this server; run `ACL SETUSER %s "+
				"+%s` on it", user, command[0])
		}
	}
	return ""
}

// checkBehindProxy returns an error if the agent connects through a forwarded address and nothing
// listens behind it. A proxy then closes connections just as a server that refuses them does.
func (e *Engine) checkBehindProxy(ctx context.Context) error {
	if e.cfg.Extra[Connect] != "" || e.cfg.Bind() == e.cfg.Address {
		return nil
	}
	conn, err := hostname.Dial(ctx, "tcp", e.cfg.Bind())
	if err == nil {
		conn.Close()
	}
	return err
}
