// Package onhost has the parts of commands that must run on a node's host. A command on the node
// runs them itself. A command from outside asks the agent, which runs only the functions listed
// here.
package onhost

import (
	"context"
	"encoding/json"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
)

// Host is the host on which a function runs.
type Host struct {
	Config func() (config.Config, error)
	// Agent calls a function with a connection to the host's agent.
	Agent   func(func(context.Context, *rpc.ControlClient) error) error
	Version string
	isAgent bool // the caller is an operator outside the host
}

// Func is a function that runs on a node's host.
type Func[In, Out any] struct {
	name string // part of the protocol
	run  func(context.Context, Host, In) (Out, error)
	// event describes a call for the cluster's events. It is nil if the call needs none, and
	// therefore no quorum.
	event func(In) string
}

// Call runs f on the host of the agent that client is connected to.
func (f Func[In, Out]) Call(ctx context.Context, k *cli.Console, client *rpc.ControlClient, in In) (out Out, err error) {
	if client.IsTunneled() {
		err = client.CallTunneled(ctx, f.name, f.event != nil, in, &out)
		return out, err
	}
	return f.run(ctx, Host{Config: func() (config.Config, error) { return cli.LoadConfig(k.ConfigFile) }}, in)
}

func (f Func[In, Out]) register(h Host, methods map[string]rpc.TunnelMethod) {
	m := rpc.TunnelMethod{Serve: func(ctx context.Context, _ string, arguments []byte) (any, error) {
		var in In
		if err := json.Unmarshal(arguments, &in); err != nil {
			return nil, err
		}
		return f.run(ctx, h, in)
	}}
	if f.event != nil {
		m.Describe = func(arguments []byte) (string, error) {
			var in In
			err := json.Unmarshal(arguments, &in)
			return f.event(in), err
		}
	}
	methods[f.name] = m
}

// Methods returns the functions as an agent serves them.
func Methods(cfg config.Config, version string) map[string]rpc.TunnelMethod {
	h := Host{isAgent: true, Version: version, Config: func() (config.Config, error) { return cfg, nil },
		Agent: func(f func(context.Context, *rpc.ControlClient) error) error {
			client, err := rpc.DialControl(cfg.ControlSocket)
			if err != nil {
				return err
			}
			defer client.Close()
			ctx, cancel := context.WithTimeout(context.Background(), cli.DefaultTimeout)
			defer cancel()
			return f(ctx, client)
		}}
	methods := map[string]rpc.TunnelMethod{}
	for _, f := range []interface {
		register(Host, map[string]rpc.TunnelMethod)
	}{
		CheckReader, CreateReader, CheckLogin, RemoveDNSNames,
		AccessRules, CheckApplication, CreateApplication, FindSubnets, AllowedPackages, FindPackage, InstalledPackage,
		BackupsKey, HealthPort, ReviewNames, Logs, Bundle, AnnouncePublication, ServerRecord, ListPools, RenewPools,
	} {
		f.register(h, methods)
	}
	return methods
}
