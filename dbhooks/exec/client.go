package exec

import (
	"context"
	"strings"

	"ferryman/dbhooks"
	"ferryman/model"
)

// For returns an engine that runs the same program for another instance.
func (e *Engine) For(cfg dbhooks.Config) *Engine {
	other := *e
	other.cfg = cfg
	return &other
}

// Put asks program to write FERRYMAN_VALUE under FERRYMAN_KEY, as a database client would. Only the
// conformance tests use Put and Get. The program can be the engine itself or a separate client.
func Put(ctx context.Context, program string, cfg dbhooks.Config, key, value string) error {
	_, err := client(ctx, program, "put", cfg, "FERRYMAN_KEY="+key, "FERRYMAN_VALUE="+value)
	return err
}

// Get asks program for the value of FERRYMAN_KEY and returns its output without the final newline.
// Empty output means that the key does not exist.
func Get(ctx context.Context, program string, cfg dbhooks.Config, key string) (value string, found bool, err error) {
	out, err := client(ctx, program, "get", cfg, "FERRYMAN_KEY="+key)
	value = strings.TrimSuffix(string(out), "\n")
	return value, err == nil && value != "", err
}

func client(ctx context.Context, program, verb string, cfg dbhooks.Config, env ...string) ([]byte, error) {
	e := Engine{cfg: cfg}
	return Run(ctx, program, verb, append(e.environment(model.Args{}), env...), nil)
}
