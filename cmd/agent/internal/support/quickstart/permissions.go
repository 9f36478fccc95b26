package quickstart

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ferryman/agent/setup"
	"ferryman/internal/wait"
	"ferryman/model"
)

// ruleDelay is how long polkit may take to load a new rule.
const ruleDelay = 5 * time.Second

// CheckPermissions refuses a host on which the agent could not control the database's units, or the
// guard could not fence them. It tries that as the database's user, with a temporary copy of the
// rule that `ferryman setup` will write. It does nothing until that user exists.
func (r Request) CheckPermissions(ctx context.Context) (err error) {
	if len(r.Services) == 0 || !r.Host.HasUser(r.User()) {
		return nil
	}
	var units []string
	for _, s := range r.Services {
		units = append(units, s.Unit)
	}
	argv := append([]string{r.Program, "check-permissions"}, units...)
	if len(r.Engine.Roles) == 0 {
		argv = append(argv, "--guard", r.Instance().GuardUnit())
	}
	path, rule := setup.TrialRule(r.Instance(), r.User(), units)
	if err := r.Host.Write(path, []byte(rule), ""); err != nil {
		return err
	}
	defer func() {
		_, removal := r.Host.Run(context.WithoutCancel(ctx), "", "", "rm", "-f", "--", path)
		err = errors.Join(err, removal)
	}()
	for end := time.Now().Add(ruleDelay); ; {
		last := time.Now().After(end)
		out, err := r.Host.Run(ctx, r.User(), "", argv...)
		switch out = strings.TrimSpace(out); {
		case err != nil:
			fmt.Fprintf(r.Out, "warning: cannot check the permissions of user %s: %v\n", r.User(), err)
			return context.Cause(ctx)
		case out == "":
			return nil
		case last:
			return fmt.Errorf("%w: %s", model.ErrRefused, out)
		case !wait.Sleep(ctx, ruleDelay/20):
			return context.Cause(ctx)
		}
	}
}
