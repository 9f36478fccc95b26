package agent

import (
	"context"
	"sync/atomic"
	"time"

	"ferryman/internal/wait"
)

const configCheckInterval = 20 * time.Second

// configCheck periodically checks the configuration files, so that a bad edit shows before a
// restart.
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
			problem = err.Error()
		}
		if problem != c.Problem() {
			c.problem.Store(problem)
			c.changed()
		}
	}
}
