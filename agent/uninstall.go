package agent

import (
	"context"
	"errors"

	"ferryman/agent/config"
	"ferryman/dbhooks/postgres"
)

// RemoveInterlocks lets the PostgreSQL servers of this host start without Ferryman.
func RemoveInterlocks(ctx context.Context, cfg config.Config) (err error) {
	for _, db := range cfg.All() {
		if db.Engine != config.EnginePostgreSQL {
			continue
		}
		c := engineConfig(db)
		c.Password, _ = readPassword(db.PasswordFile) // without it, the members count as unreachable
		err = errors.Join(err, postgres.New(c).RemoveInterlock(ctx))
	}
	return err
}
