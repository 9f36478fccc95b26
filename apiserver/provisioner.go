package apiserver

import (
	"context"
	"fmt"

	"ferryman/agent/source"
	"ferryman/model"
)

// Provisioner creates and removes hosts on the server's instructions. The server runs at most one
// operation per name at a time and never reuses a name.
type Provisioner interface {
	// List returns the running hosts.
	List(ctx context.Context) ([]source.Host, error)
	// Create creates a host and starts its agent. After an error, no part of the host may be
	// running.
	Create(ctx context.Context, name string) error
	// Remove removes a host. A missing host is not an error. A lost host is one that the cluster
	// considers dead; if it is still running, it is killed without a graceful shutdown.
	Remove(ctx context.Context, name string, lost bool) error
}

// Static is the Provisioner for manually managed hosts. It lists the given hosts and cannot create
// or remove any.
type Static []source.Host

var _ Provisioner = Static{}

// List returns the given hosts.
func (s Static) List(context.Context) ([]source.Host, error) { return s, nil }

// Create returns model.ErrUnsupported.
func (Static) Create(_ context.Context, name string) error {
	return fmt.Errorf("cannot create host %s: %w: this api-server has no provisioner; start an agent manually",
		name, model.ErrUnsupported)
}

// Remove returns model.ErrUnsupported.
func (Static) Remove(_ context.Context, name string, _ bool) error {
	return fmt.Errorf("cannot remove host %s: %w: this api-server has no provisioner; stop the host manually",
		name, model.ErrUnsupported)
}
