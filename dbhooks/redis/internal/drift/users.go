package drift

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/dbhooks/redis/internal/acl"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/scratch"
	"ferryman/dbhooks/redis/internal/session"
)

// listUsers omits a user that only the agent logs in as, whose permissions may differ by host.
func (w *Watcher) listUsers(ctx context.Context, c *session.Client) (acl.Users, error) {
	lines, err := c.Do(ctx, "acl", "list").StringSlice()
	if err != nil {
		return nil, err
	}
	users, err := acl.Parse(lines)
	delete(users, w.cfg.Username)
	return users, err
}

// UnreplicatedUsers reports the users of a replica's primary that its promotion would lock out.
func (w *Watcher) UnreplicatedUsers(ctx context.Context, replica *session.Client, in info.Fields) ([]string, error) {
	if !in.Streaming() {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := w.dialer.Reach(ctx, in.Upstream())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	primary, err := c.QueryInfo(ctx)
	if err != nil {
		return nil, err
	}
	want, err := w.listUsers(ctx, c)
	if err != nil {
		return nil, err
	}
	got, err := w.listUsers(ctx, replica)
	lost := acl.Lost(want, got, primary.Build().String() == in.Build().String())
	if err != nil || lost == "" {
		return nil, err
	}
	return []string{fmt.Sprintf("this replica's ACL users differ from the primary's (%s); Redis does not "+
		"replicate users, so run the same `ACL SETUSER` on every node", lost)}, nil
}

// UnsavedUsers reports the users that a restart with the given parameters would lock out.
func (w *Watcher) UnsavedUsers(ctx context.Context, c *session.Client, program string, parameters map[string]string) ([]string, error) {
	running, err := w.listUsers(ctx, c)
	delete(running, "default") // each start sets its password
	if err != nil || len(running) == 0 {
		return nil, err
	}
	lines, _, err := w.config.Directives(parameters)
	if err != nil {
		return nil, err
	}
	var saved acl.Users
	wrong, err := scratch.Trial(ctx, w.cfg, program, lines, func(ctx context.Context, c *session.Client) (_ string, err error) {
		saved, err = w.listUsers(ctx, c)
		return "", err
	})
	if wrong != "" { // the server's message may quote a rule with a password
		return nil, errors.New("the server would not start with its configuration and ACL files")
	}
	lost := acl.Lost(running, saved, true)
	if err != nil || lost == "" {
		return nil, err
	}
	return []string{fmt.Sprintf("a restart would change the ACL users (in the configuration, %s); on every node, "+
		"define them in database.config_file, or run `ACL SAVE` if Redis has an aclfile", lost)}, nil
}

// compareUsers returns what Status reports about users, in Differs and in Warnings.
func (w *Watcher) compareUsers(ctx context.Context, c *session.Client, parameters map[string]string) (differs, warnings []string) {
	in, err := c.QueryInfo(ctx)
	if err != nil {
		return nil, nil // Status reports it
	}
	if differs, err = w.UnreplicatedUsers(ctx, c, in); err != nil {
		differs = []string{"could not compare the ACL users with the primary's: " + err.Error()}
	}
	if warnings, err = w.UnsavedUsers(ctx, c, in["executable"], parameters); err != nil {
		differs = append(differs, "could not compare the ACL users with the configuration: "+err.Error())
	}
	return differs, warnings
}
