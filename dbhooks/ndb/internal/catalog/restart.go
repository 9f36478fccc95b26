package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

// A Restart is the kind of restart that a configuration change requires. Greater values are more
// disruptive.
type Restart int

const (
	NoRestart      Restart = iota
	Rolling                // one node at a time
	RollingInitial         // one node at a time, each erasing its files and copying from its peer
	System                 // all data nodes down at once
	Restore                // all data nodes erased at once
)

func (r Restart) String() string {
	return [...]string{
		"no restart", "a rolling restart", "a rolling initial restart",
		"a shutdown of all data nodes", "a backup, an empty cluster and a restore",
	}[r]
}

// Restart returns the kind of restart that a change of the parameter requires.
func (p Param) Restart() Restart {
	switch system := p.Scope == "system"; {
	case system && p.Initial:
		return Restore
	case system:
		return System
	case p.Initial:
		return RollingInitial
	}
	return Rolling
}

// Restart returns the most disruptive restart that the changes need. If that is more than a rolling
// restart of either kind, it also returns an error that names the parameters.
func (c *Catalog) Restart(changes []configini.Change) (Restart, error) {
	need := NoRestart
	var refused []string
	for _, change := range changes {
		r := c.restartFor(change)
		need = max(need, r)
		if text := fmt.Sprintf("%s needs %s", change.Name, r); r >= System && !slices.Contains(refused, text) {
			refused = append(refused, text)
		}
	}
	if len(refused) > 0 {
		return need, fmt.Errorf("the change cannot be made without an outage: %s; keep the previous value",
			strings.Join(refused, "; "))
	}
	return need, nil
}

func (c *Catalog) restartFor(change configini.Change) Restart {
	p, known := c.Lookup(change.Kind, change.Name)
	switch {
	case !known || change.Name == "NodeId": // a removed parameter, [tcp], or a node added or removed
		return Rolling
	case configini.SameValue(cmp.Or(change.Old, p.Default), cmp.Or(change.New, p.Default)):
		return NoRestart
	case change.Kind != configini.Data:
		return Rolling
	}
	return p.Restart()
}
