// Package desired connects the agent to its source of desired state: an api-server or a file.
package desired

import (
	"context"
	"fmt"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/reconcile"
	"ferryman/agent/source"
	"ferryman/model"
)

// filePoll is how often a desired-state file is checked for changes.
const filePoll = time.Second

// Open returns the configured source and, for an api-server, its host API. Without a source, the
// accepted desired state stays active.
func Open(cfg config.Source) (source.Source, reconcile.Hosts, error) {
	switch {
	case cfg.File != "":
		return source.NewFile(cfg.File, filePoll), nil, nil
	case cfg.URL != "":
		client, err := source.NewClient(Remote(cfg))
		if err != nil {
			return nil, nil, err
		}
		return client.Desired(), apiServer{client}, nil
	}
	return nil, nil, nil
}

// Remote returns the connection settings of the api-server.
func Remote(cfg config.Source) source.Remote {
	return source.Remote{
		URL: cfg.URL, TokenFile: cfg.TokenFile, CAFile: cfg.CAFile, Interval: cfg.PollInterval.Std(),
	}
}

// apiServer adapts source.Client to reconcile.Hosts.
type apiServer struct{ *source.Client }

func (a apiServer) Current(ctx context.Context) (names []string, minimal bool, err error) {
	hosts, err := a.CurrentHosts(ctx)
	if err != nil {
		return nil, false, err
	}
	for _, h := range hosts {
		names = append(names, h.Address)
	}
	return names, a.Minimal(), nil
}

func (a apiServer) Ask(ctx context.Context, ask reconcile.Ask) error {
	err := a.RequestHosts(ctx, source.HostRequest{
		NumDesiredHosts: ask.Total, RemoveHosts: ask.Remove, LostHosts: ask.Lost, Roles: ask.Roles,
		Term: ask.Term, Generation: ask.Generation,
	})
	if source.Unheard(err) {
		return reconcile.Unheard{Err: err}
	}
	return err
}

// Report returns model.ErrUnsupported if the server ignores reports, so that the leader sends
// fewer.
func (a apiServer) Report(ctx context.Context, r model.Report) error {
	if err := a.Client.Report(ctx, r); err != nil {
		return err
	}
	if a.Minimal() {
		return fmt.Errorf("the api-server does not accept cluster status updates: %w", model.ErrUnsupported)
	}
	return nil
}
