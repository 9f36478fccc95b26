package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"ferryman"
	"ferryman/agent/source"
	"ferryman/internal/render"
)

// outside shows the last report that the leader sent to the api-server.
type outside struct{ url, tokenFile, caFile string }

func (o *outside) flags(c *cobra.Command) {
	c.Flags().StringVar(&o.url, "api-server", "", "show the leader's last report to the api-server at this URL")
	c.Flags().StringVar(&o.tokenFile, "token-file", "", "file that contains the bearer token for --api-server")
	c.Flags().StringVar(&o.caFile, "ca-file", "", "CA certificates for --api-server (default: the system trust store)")
}

// asked reports whether any of the flags was given.
func (o *outside) asked(c *cobra.Command) bool {
	f := c.Flags()
	return f.Changed("api-server") || f.Changed("token-file") || f.Changed("ca-file")
}

// late is the age at which a report is stale. A leader reports at least twice a minute.
const late = 2 * time.Minute

func (o *outside) show(c *cobra.Command, v *viewer) error {
	if err := o.check(c, v); err != nil {
		return err
	}
	client, err := source.NewClient(source.Remote{URL: o.url, TokenFile: o.tokenFile, CAFile: o.caFile, Timeout: v.timeout})
	if err != nil {
		return fmt.Errorf("--api-server %s: %w", o.shown(), err)
	}
	ctx, cancel := context.WithTimeout(c.Context(), v.timeout)
	defer cancel()
	r, age, err := client.LastReport(ctx)
	if err != nil {
		return o.explain(err)
	}
	age = age.Round(time.Second)
	leader := string(r.View.Self)
	if m, ok := r.State.Members[r.View.Self]; ok {
		leader = m.Name
	}
	told := fmt.Sprintf("Reported by %s %s ago to %s", leader, age, o.shown())
	if v.form == formTable {
		if _, err := fmt.Fprintf(c.OutOrStdout(), "%s\n\n", told); err != nil {
			return err
		}
	} else {
		say(c, "%s", told)
	}
	if err := v.draw(c.OutOrStdout(), r, page{table: render.Status, data: statusData}); err != nil {
		return err
	}
	if age > late {
		return exitStatus{exitUnreachable,
			fmt.Errorf("this report is %s old: the cluster has no leader, or the leader cannot reach %s",
				age, o.shown())}
	}
	return nil
}

func (o *outside) check(c *cobra.Command, v *viewer) error {
	switch {
	case o.url == "":
		return usage("--token-file and --ca-file require --api-server")
	case v.watch:
		return usage("--watch cannot be used with --api-server")
	case c.Flags().Changed("socket"):
		return usage("--socket cannot be used with --api-server")
	case v.timeout <= 0:
		return usage("--timeout %s: must be positive", v.timeout)
	}
	return v.check()
}

// explain adds advice to an error from the api-server.
func (o *outside) explain(err error) error {
	switch {
	case errors.Is(err, source.ErrUnauthorized):
		return exitStatus{exitRefused, fmt.Errorf("the api-server requires a valid token in --token-file: %w", err)}
	case errors.Is(err, ferryman.ErrUnsupported):
		return exitStatus{exitFailed,
			fmt.Errorf("this api-server does not store reports of the cluster's status; run "+
				"`ferryman status` on a node: %w", err)}
	case errors.Is(err, source.ErrNoReport):
		return exitStatus{exitUnreachable, fmt.Errorf("%w; a leader sends its report within seconds of being elected, provided "+
			"that its source.url points to this api-server", err)}
	case errors.Is(err, ferryman.ErrInvalid):
		return exitStatus{exitFailed, err} // not a usage error
	}
	return err
}

// shown returns the URL with any password redacted.
func (o *outside) shown() string {
	u, err := url.Parse(o.url)
	if err != nil {
		return "(not a URL)" // it may still contain a password
	}
	return u.Redacted()
}
