package redis

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/dbhooks/redis/internal/acl"
)

// Redis neither replicates ACL users nor saves them by itself, so a switchover or a restart can
// lock clients out. The engine reports that instead of copying users: access is the operator's to
// grant.

// listUsers omits a user that only the agent logs in as, whose permissions may differ by host.
func (e *Engine) listUsers(ctx context.Context, c *client) (acl.Users, error) {
	lines, err := c.Do(ctx, "acl", "list").StringSlice()
	if err != nil {
		return nil, err
	}
	users, err := acl.Parse(lines)
	delete(users, e.cfg.Username)
	return users, err
}

// unreplicatedUsers reports the users of a replica's primary that its promotion would lock out.
func (e *Engine) unreplicatedUsers(ctx context.Context, replica *client, in info) ([]string, error) {
	if !in.streaming() {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := e.reach(ctx, in.upstream())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	primary, err := queryInfo(ctx, c)
	if err != nil {
		return nil, err
	}
	want, err := e.listUsers(ctx, c)
	if err != nil {
		return nil, err
	}
	got, err := e.listUsers(ctx, replica)
	lost := acl.Lost(want, got, primary.build().String() == in.build().String())
	if err != nil || lost == "" {
		return nil, err
	}
	return []string{fmt.Sprintf("this replica's ACL users differ from the primary's (%s); Redis does not "+
		"replicate users, so run the same `ACL SETUSER` on every node", lost)}, nil
}

// unsavedUsers reports the users that a restart with the given parameters would lock out.
func (e *Engine) unsavedUsers(ctx context.Context, c *client, program string, parameters map[string]string) ([]string, error) {
	running, err := e.listUsers(ctx, c)
	delete(running, "default") // each start sets its password
	if err != nil || len(running) == 0 {
		return nil, err
	}
	lines, _, err := e.configuration(parameters)
	if err != nil {
		return nil, err
	}
	var saved acl.Users
	wrong, err := e.trial(ctx, program, lines, func(ctx context.Context, c *client) (_ string, err error) {
		saved, err = e.listUsers(ctx, c)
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
func (e *Engine) compareUsers(ctx context.Context, c *client, parameters map[string]string) (differs, warnings []string) {
	in, err := queryInfo(ctx, c)
	if err != nil {
		return nil, nil // Status reports it
	}
	if differs, err = e.unreplicatedUsers(ctx, c, in); err != nil {
		differs = []string{"could not compare the ACL users with the primary's: " + err.Error()}
	}
	if warnings, err = e.unsavedUsers(ctx, c, in["executable"], parameters); err != nil {
		differs = append(differs, "could not compare the ACL users with the configuration: "+err.Error())
	}
	return differs, warnings
}
