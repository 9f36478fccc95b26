package agent

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"ferryman"
	"ferryman/internal/wait"
)

const configCheckInterval = 20 * time.Second

// configCheck reports a mistake in the configuration files before a restart would reveal it.
type configCheck struct {
	check   func() error // may be nil
	changed func()
	problem atomic.Value // a string
}

func (c *configCheck) Problem() string {
	problem, _ := c.problem.Load().(string)
	return problem
}

// Run keeps Problem current until ctx is done.
func (c *configCheck) Run(ctx context.Context) {
	if c.check == nil {
		<-ctx.Done()
	}
	for ; ctx.Err() == nil; wait.Sleep(ctx, configCheckInterval) {
		problem := ""
		if err := c.check(); err != nil {
			first, _, _ := strings.Cut(err.Error(), "\n")
			problem = "the agent's configuration is invalid and not in use: " + ferryman.Brief(first) +
				"; correct it, and check it with `ferryman config validate`"
		}
		if problem != c.Problem() {
			c.problem.Store(problem)
			c.changed()
		}
	}
}
