package model

import (
	"fmt"
	"slices"
)

// FormatIsolation is the first state format that has BackupBootstrap.Keep.
const FormatIsolation = 8

// Outlet is a kind of object through which a restored copy could act on its source, or on other
// systems. A copy loses those that the operator does not name.
type Outlet string

// The outlets.
const (
	OutletForeignServers Outlet = "foreign-servers"
	OutletSubscriptions  Outlet = "subscriptions"
	OutletSchedulers     Outlet = "schedulers"
)

// Outlets lists all outlets.
var Outlets = []Outlet{OutletForeignServers, OutletSubscriptions, OutletSchedulers}

// ParseOutlets returns the outlets with the given names.
func ParseOutlets[S ~string](names []S) (outlets []Outlet, _ error) {
	for _, name := range names {
		if !slices.Contains(Outlets, Outlet(name)) {
			return nil, fmt.Errorf("%.40q is none of %v", name, Outlets)
		}
		outlets = append(outlets, Outlet(name))
	}
	return outlets, nil
}

// KeptOutlets returns Bootstrap.Keep. p may be nil.
func (p *BackupPolicy) KeptOutlets() []Outlet {
	if p == nil || p.Bootstrap == nil {
		return nil
	}
	return p.Bootstrap.Keep
}
