package onhost

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"ferryman/internal/pgbouncer"
	"ferryman/model"
)

var (
	// ListPools returns the pools of the host's pooler.
	ListPools = Func[None, []pgbouncer.Pool]{name: "ListPools", run: withPooler((*pgbouncer.Client).Pools)}

	// RenewPools has the host's pooler replace its server connections.
	RenewPools = Func[None, None]{name: "RenewPools",
		event: func(None) string { return "the renewal of the pooler's server connections" },
		run:   withPooler(func(c *pgbouncer.Client, ctx context.Context) (None, error) { return None{}, c.Renew(ctx) })}
)

func withPooler[Out any](f func(*pgbouncer.Client, context.Context) (Out, error)) func(context.Context, Host, None) (Out, error) {
	return func(ctx context.Context, h Host, _ None) (out Out, _ error) {
		cfg, err := h.Config()
		if err != nil {
			return out, err
		}
		client := pgbouncer.NewClient(cfg.PoolerDir())
		defer client.Close()
		switch out, err = f(client, ctx); {
		case errors.Is(err, fs.ErrNotExist):
			return out, fmt.Errorf("%w: %s has no pooler; see database.pooler in the desired state", model.ErrRefused, cfg.Node.Name)
		case errors.Is(err, fs.ErrPermission):
			return out, fmt.Errorf("%w: only root and the database's user can reach the pooler; use sudo", model.ErrRefused)
		case err != nil: // without %w, because this is not the agent's socket
			return out, fmt.Errorf("the pooler on %s: %v", cfg.Node.Name, err)
		}
		return out, nil
	}
}
