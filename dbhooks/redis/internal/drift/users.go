package drift

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// listUsers omits a user that only the agent logs in as, whose permissions may differ by host.
func (w *Watcher) listUsers(ctx context.Context, c *session.Client) (aclUsers, error) {
	lines, err := c.Do(ctx, "acl", "list").StringSlice()
	if err != nil {
		return nil, err
	}
	users, err := parseACL(lines)
	delete(users, w.cfg.Username)
	return users, err
}

// UnreplicatedUsers reports the users that a replica's promotion would lock out or bring back.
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
	lost := changedUsers(want, got, primary.Build().String() == in.Build().String())
	if err != nil || lost == "" {
		return nil, err
	}
	return []string{fmt.Sprintf("this replica's ACL users differ from the primary's (%s); Redis does not "+
		"replicate users, so run the same `ACL SETUSER` or `ACL DELUSER` on every node", lost)}, nil
}

// UnsavedUsers reports the users that a restart with the given parameters would lock out or bring
// back.
func (w *Watcher) UnsavedUsers(ctx context.Context, c *session.Client, program string, parameters map[string]string) ([]string, error) {
	running, err := w.listUsers(ctx, c)
	if err != nil {
		return nil, err
	}
	delete(running, "default") // each start sets its password
	lines, _, err := w.config.Directives(parameters)
	definesUsers := func(d conf.Directive) bool { return d.Name == "user" || d.Name == "aclfile" }
	if len(running) == 0 && !slices.ContainsFunc(lines, definesUsers) {
		return nil, nil // DescribeNextStart reports an invalid configuration
	} else if err != nil {
		return nil, err
	}
	var saved aclUsers
	wrong, err := serverconf.Trial(ctx, w.cfg, program, lines, func(ctx context.Context, c *session.Client) (_ string, err error) {
		saved, err = w.listUsers(ctx, c)
		delete(saved, "default")
		return "", err
	})
	if wrong != "" { // the server's message may quote a rule with a password
		return nil, errors.New("the server would not start with its configuration and ACL files")
	}
	lost := changedUsers(running, saved, true)
	if err != nil || lost == "" {
		return nil, err
	}
	return []string{fmt.Sprintf("a restart would change the ACL users (in the configuration, %s); on every node, "+
		"make the same change in database.config_file, or run `ACL SAVE` if Redis has an aclfile", lost)}, nil
}

// unsavedUsers is the answer to whether a restart would lose users.
type unsavedUsers struct {
	of   aclUsers // the running users to which the answer applies; nil if there is no answer
	lost []string
}

// checkSavedUsers updates what Volatile returns. running and err are the result of listUsers. After
// a failure, the last answer stands if the users are unchanged; otherwise a loss must be assumed.
func (w *Watcher) checkSavedUsers(ctx context.Context, c *session.Client, running aclUsers, err error,
	parameters map[string]string) error {
	// No answer will ever come, so restarts must not wait for one.
	if session.IsCommandUnavailable(err) {
		w.unsaved.Store(unsavedUsers{})
		return err
	}
	var lost []string
	if err == nil {
		lost, err = w.UnsavedUsers(ctx, c, w.program.Load(), parameters)
	}
	switch {
	case err == nil:
		w.unsaved.Store(unsavedUsers{running, lost})
	case running == nil || !reflect.DeepEqual(running, w.unsaved.Load().of):
		w.unsaved.Store(unsavedUsers{lost: []string{fmt.Sprintf("a restart might lose ACL users, because they could "+
			"not be compared with the configuration (%v); correct that, or run `ferryman restart` for this node "+
			"with `--accept %s`", err, model.CostUnsavedSettings)}})
	}
	return err
}

// compareUsers returns how the users differ from the primary's, for Instance.Differs.
func (w *Watcher) compareUsers(ctx context.Context, c *session.Client) []string {
	in, err := c.QueryInfo(ctx)
	if err != nil {
		return nil // Status reports it
	}
	differs, err := w.UnreplicatedUsers(ctx, c, in)
	if err != nil {
		return []string{"could not compare the ACL users with the primary's: " + err.Error()}
	}
	return differs
}
