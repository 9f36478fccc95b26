package apiserver

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"ferryman/agent/source"
	"ferryman/model"
)

// RoleProvisioner is a Provisioner that can create hosts for particular roles. Other provisioners
// must create hosts that can run every role.
type RoleProvisioner interface {
	Provisioner
	// CreateFor is Create for a host that must offer a service of each of the roles.
	CreateFor(ctx context.Context, name string, roles []string) error
}

const maxRoles = 16

func checkRoles(roles map[string]int) error {
	if len(roles) > maxRoles {
		return fmt.Errorf("%w: the request names more than %d roles", model.ErrInvalid, maxRoles)
	}
	for role, count := range roles {
		if !source.ValidName(role) || count < 0 {
			return fmt.Errorf("%w: role %.63q with count %d is not valid in a request for hosts", model.ErrInvalid, role, count)
		}
	}
	return nil
}

// dealRoles assigns the requested roles evenly to the hosts in create. It first subtracts the roles
// assigned to hosts that are still being created. The caller holds h.mu.
func (h *hosts) dealRoles(requested map[string]int, create []string) {
	maps.DeleteFunc(h.roles, func(name string, _ []string) bool { return !h.making[name] })
	missing := maps.Clone(requested)
	for _, roles := range h.roles {
		for _, role := range roles {
			if missing[role] > 0 {
				missing[role]--
			}
		}
	}
	if h.roles == nil {
		h.roles = map[string][]string{}
	}
	next := 0
	for _, role := range slices.Sorted(maps.Keys(missing)) {
		for range min(missing[role], len(create)) {
			name := create[next%len(create)]
			h.roles[name] = append(h.roles[name], role)
			next++
		}
	}
}

func (h *hosts) create(ctx context.Context, name string, roles []string) error {
	if p, ok := h.provisioner.(RoleProvisioner); ok && len(roles) > 0 {
		return p.CreateFor(ctx, name, roles)
	}
	return h.provisioner.Create(ctx, name)
}
