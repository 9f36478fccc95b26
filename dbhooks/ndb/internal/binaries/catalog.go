package binaries

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/internal/text"
)

// A Param describes one parameter of config.ini.
type Param struct {
	Name    string `xml:"name,attr"`
	Type    string `xml:"type,attr"` // unsigned, bool or string
	Default string `xml:"default,attr"`
	Min     string `xml:"min,attr"`
	Max     string `xml:"max,attr"`
	Allowed string `xml:"allowed_values,attr"` // separated by spaces
	Scope   string `xml:"restart,attr"`
	Initial bool   `xml:"initial,attr"`
}

// A Catalog lists the parameters of one release.
type Catalog struct {
	Version string
	params  map[configini.Kind]map[string]Param // by lower-case name
}

// LoadCatalog asks a release's own ndb_config program, because parameters differ between releases.
func LoadCatalog(ctx context.Context, program string) (*Catalog, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, "--no-defaults", "--configinfo", "--xml")
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	out, err := cmd.Output()
	if err != nil {
		if text := strings.TrimSpace(stderr.String()); text != "" {
			err = fmt.Errorf("%w: %.300s", err, text)
		}
		return nil, fmt.Errorf("cannot list NDB's parameters with %s: %w", program, err)
	}
	return ParseCatalog(out)
}

// ParseCatalog reads the output of "ndb_config --configinfo --xml".
func ParseCatalog(text []byte) (*Catalog, error) {
	var doc struct {
		Version  string `xml:"ndbversionstring,attr"`
		Sections []struct {
			Name   string  `xml:"name,attr"`
			Params []Param `xml:"param"`
		} `xml:"section"`
	}
	decoder := xml.NewDecoder(bytes.NewReader(text))
	decoder.Strict = false // ndb_config does not escape its descriptions
	if err := decoder.Decode(&doc); err != nil {
		return nil, fmt.Errorf("cannot parse the output of ndb_config: %w", err)
	}
	c := &Catalog{Version: doc.Version, params: map[configini.Kind]map[string]Param{}}
	for _, section := range doc.Sections {
		params := map[string]Param{}
		for _, p := range section.Params {
			// RonDB has kept NDB's mark, but by default it counts the processors at each start.
			if p.Name == "NumCPUs" && strings.Contains(doc.Version, "RonDB") {
				p.Scope = ""
			}
			params[strings.ToLower(p.Name)] = p
		}
		c.params[configini.Kind(strings.ToLower(section.Name))] = params
	}
	if len(c.params[configini.Data]) == 0 {
		return nil, errors.New("the output of ndb_config lists no data node parameters")
	}
	return c, nil
}

// Lookup returns a parameter of one kind of node.
func (c *Catalog) Lookup(kind configini.Kind, name string) (Param, bool) {
	p, ok := c.params[kind][strings.ToLower(name)]
	return p, ok
}

// Check returns an error unless the release accepts the value for the parameter.
func (c *Catalog) Check(kind configini.Kind, name, value string) error {
	p, ok := c.Lookup(kind, name)
	if !ok {
		return fmt.Errorf("%s has no [%s] parameter %s%s", c.Version, kind, name, c.suggest(kind, name))
	}
	switch p.Type {
	case "bool":
		if _, err := configini.ParseBool(value); err != nil {
			return fmt.Errorf("invalid %s: %w", p.Name, err)
		}
	case "unsigned":
		n, err := configini.ParseSize(value)
		if err != nil {
			return fmt.Errorf("invalid %s: %w", p.Name, err)
		}
		low, lowErr := configini.ParseSize(p.Min)
		high, highErr := configini.ParseSize(p.Max)
		if lowErr == nil && highErr == nil && (n < low || n > high) {
			return fmt.Errorf("invalid %s: %s is not between %d and %d", p.Name, value, low, high)
		}
	}
	allowed := strings.Fields(strings.ReplaceAll(p.Allowed, ",", " "))
	if len(allowed) > 0 && !slices.ContainsFunc(allowed, func(a string) bool { return strings.EqualFold(a, value) }) {
		return fmt.Errorf("invalid %s: %q is not one of %s", p.Name, value, strings.Join(allowed, ", "))
	}
	return nil
}

// suggest returns a hint for an unknown parameter, or "".
func (c *Catalog) suggest(kind configini.Kind, name string) string {
	for _, other := range []configini.Kind{configini.Data, configini.Management, configini.API} {
		if _, ok := c.Lookup(other, name); ok {
			return fmt.Sprintf("; it belongs to [%s]", other)
		}
	}
	hint, best := "", 3
	for _, known := range slices.Sorted(maps.Keys(c.params[kind])) {
		if d := text.EditDistance(strings.ToLower(name), known); d < best {
			hint, best = "; did you mean "+c.params[kind][known].Name+"?", d
		}
	}
	return hint
}

// CheckChanges returns an error that names the parameters whose change needs more than a rolling
// restart, with or without an initial restart of each node.
func (c *Catalog) CheckChanges(changes []configini.Change) error {
	var refused []string
	for _, change := range changes {
		p, _ := c.Lookup(change.Kind, change.Name) // a removed parameter has no scope
		// A change of NodeId means that a node was added or removed.
		if p.Scope != "system" || change.Kind != configini.Data || change.Name == "NodeId" ||
			configini.SameValue(cmp.Or(change.Old, p.Default), cmp.Or(change.New, p.Default)) {
			continue
		}
		text := change.Name + " needs a shutdown of all data nodes"
		if p.Initial {
			text = change.Name + " needs a backup, an empty cluster and a restore"
		}
		if !slices.Contains(refused, text) {
			refused = append(refused, text)
		}
	}
	if len(refused) > 0 {
		return fmt.Errorf("the change cannot be made without an outage: %s; keep the previous value",
			strings.Join(refused, "; "))
	}
	return nil
}
