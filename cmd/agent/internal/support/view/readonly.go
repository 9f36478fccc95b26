package view

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/model"
)

// IsReadOnly is ReadsStored for a command that, without a context, signs with the user's own key.
func (v *Viewer) IsReadOnly(c *cobra.Command) bool {
	if !v.ReadsStored(c) {
		return false
	}
	to, _ := v.Remote(c) // ReadsStored has checked it
	key, _ := contexts.DefaultKeyFile()
	_, missing := os.Stat(key)
	return to.Name != "" || missing != nil
}

// StoredReport returns the api-server's last report, or an error if it is stale.
func (v *Viewer) StoredReport(c *cobra.Command) (r model.Report, err error) {
	to, err := v.Remote(c)
	if err == nil {
		err = v.API.Connect(*to, v.Timeout)
	}
	if err != nil {
		return r, err
	}
	ctx, cancel := context.WithTimeout(c.Context(), v.Timeout)
	defer cancel()
	return WithoutSecrets(v.API.current(ctx))
}

// ServerProblems returns those of the api-server through which the command works, if any.
func (v *Viewer) ServerProblems(c *cobra.Command) ([]fleet.Problem, error) {
	given, err := v.Remote(c)
	if given == nil || err != nil {
		return nil, err
	}
	to := *given
	if to.KeyFile == "" && !v.IsReadOnly(c) {
		to.KeyFile, _ = contexts.DefaultKeyFile() // the command has signed with it
	}
	var f fleet.Fleet
	if err = v.API.Connect(to, v.Timeout); err == nil {
		err = v.API.client.Get(c.Context(), fleet.PathClusters, nil, &f)
	}
	// A cluster's token cannot list the clusters, and a custom server has no such list.
	if errors.Is(err, source.ErrUnauthorized) || errors.Is(err, model.ErrUnsupported) {
		return nil, nil
	}
	return f.Problems, v.API.explain(err)
}
