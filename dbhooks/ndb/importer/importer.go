// Package importer converts the config.ini of a running NDB cluster into Ferryman's desired state
// and one host's agent configuration. It reports every setting that it does not convert, and does
// not read or write files.
package importer

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

// Options holds the inputs that config.ini does not contain.
type Options struct {
	Path    string // of config.ini on the management hosts
	Dir     string // where the generated files will be installed
	Cluster string
	RonDB   bool
	// Host is the HostName of the host whose agent is configured. If it is empty, the one host for
	// which IsLocal reports true is used.
	Host    string
	IsLocal func(host string) bool
	// SQLHosts lists the hosts of the SQL nodes. By default they are the hosts of the [mysqld]
	// sections.
	SQLHosts []string
	// Settings overrides keys of the agent's services, such as "data.unit".
	Settings map[string]string
}

// A Remark explains what became of a setting, or what the operator must check.
type Remark struct {
	Action bool // needs a decision before the adoption
	Key    string
	Text   string
}

type Result struct {
	Agent, Desired []byte
	Remarks        []Remark // those that need action first
}

// File names within Options.Dir.
const (
	AgentFile   = "agent.yaml"
	DesiredFile = "desired.yaml"
)

var roles = map[configini.Kind]string{configini.Management: "management", configini.Data: "data", configini.API: "sql"}

type conversion struct {
	Options
	config  *configini.Config
	hosts   []string // of all services, in the order of the file
	remarks []Remark
}

// Convert converts the text of config.ini.
func Convert(text []byte, o Options) (Result, error) {
	config, err := configini.Parse(text)
	if err != nil {
		return Result{}, fmt.Errorf("%s: %w", o.Path, err)
	}
	c := &conversion{Options: o, config: config}
	if err := errors.Join(c.checkGroups(), c.findHosts()); err != nil {
		return Result{}, fmt.Errorf("%s: %w", o.Path, err)
	}
	var r Result
	for _, risk := range config.Risks() {
		c.remark(risk.Code != configini.RiskDynamicPorts, "layout: "+risk.Code, "%s", risk.Text)
	}
	for _, warning := range config.Warnings {
		c.remark(true, "config.ini", "%s; that default section's values are treated as individual "+
			"settings of each node listed after it", warning)
	}
	if r.Agent, err = c.agent(); err != nil {
		return Result{}, err
	}
	r.Desired = c.desired()
	c.checkFreeSlot()
	c.reportKept()
	slices.SortStableFunc(c.remarks, func(a, b Remark) int {
		rank := map[bool]int{false: 1}
		return rank[a.Action] - rank[b.Action]
	})
	r.Remarks = c.remarks
	return r, nil
}

func (c *conversion) remark(action bool, key, format string, args ...any) {
	c.remarks = append(c.remarks, Remark{action, key, fmt.Sprintf(format, args...)})
}

func (c *conversion) engine() string {
	if c.RonDB {
		return "rondb"
	}
	return "ndb"
}

// active returns the nodes of a kind that may run.
func (c *conversion) active(kind configini.Kind) []configini.Node {
	return slices.DeleteFunc(c.config.OfKind(kind), func(n configini.Node) bool { return !c.config.Active(n) })
}

// replicas returns the number of active nodes in a node group.
func (c *conversion) replicas(group []int) (count int) {
	for _, id := range group {
		if n, _ := c.config.Node(id); c.config.Active(n) {
			count++
		}
	}
	return count
}

func (c *conversion) checkGroups() error {
	if feature := c.config.NeedsRonDB(); feature != "" && !c.RonDB {
		return fmt.Errorf("the file uses %s, which exists only in RonDB; add --rondb", feature)
	}
	for _, n := range c.active(configini.Data) {
		if c.config.Number(n, "NodeGroup", 0) == configini.NoGroup {
			return fmt.Errorf("data node %d has NodeGroup=%d (no group); set it to the node group that "+
				"ndb_mgm shows for the node, or remove the node from the cluster's configuration", n.ID, configini.NoGroup)
		}
	}
	groups := c.config.Groups()
	if len(groups) == 0 {
		return errors.New("no data node has a valid NodeGroup")
	}
	for i, group := range groups {
		if len(group) != c.config.Replicas() {
			return fmt.Errorf("node group %d has %d data nodes, but NoOfReplicas is %d; "+
				"is this the file that the cluster runs?", i, len(group), c.config.Replicas())
		}
		if c.replicas(group) != c.replicas(groups[0]) {
			return fmt.Errorf("node groups 0 and %d have different numbers of active nodes; activate or "+
				"deactivate nodes until all groups have the same number", i)
		}
	}
	return nil
}

func (c *conversion) findHosts() error {
	given := len(c.SQLHosts) > 0
	c.SQLHosts = slices.Clone(c.SQLHosts)
	for _, n := range c.config.Nodes {
		switch {
		case !c.config.Active(n):
		case n.Kind != configini.API:
			c.hosts = append(c.hosts, n.Host)
		case !given && !n.Generic && n.Host != "":
			c.SQLHosts = append(c.SQLHosts, n.Host)
		}
	}
	c.SQLHosts = unique(c.SQLHosts)
	c.hosts = unique(append(c.hosts, c.SQLHosts...))
	if !given && slices.ContainsFunc(c.active(configini.API), func(n configini.Node) bool { return n.Host == "" }) {
		c.remark(len(c.SQLHosts) == 0, "[mysqld]", "some API slots have no HostName, so the SQL nodes were assumed to be "+
			"on: %s; if there are others, list all of them with --sql-hosts",
			cmp.Or(strings.Join(c.SQLHosts, ", "), "none"))
	}

	candidates := slices.DeleteFunc(slices.Clone(c.hosts), func(host string) bool {
		return host != c.Host && (c.Host != "" || c.IsLocal == nil || !c.IsLocal(host))
	})
	switch {
	case len(candidates) > 1:
		return fmt.Errorf("the names %s all refer to this host; use only one of them in the cluster's configuration",
			strings.Join(candidates, " and "))
	case len(candidates) == 0:
		return fmt.Errorf("cannot tell which host in config.ini this is; pass --host with one of %s", strings.Join(c.hosts, ", "))
	}
	c.Host = candidates[0]
	return nil
}

func unique(all []string) (kept []string) {
	for _, s := range all {
		if !slices.Contains(kept, s) {
			kept = append(kept, s)
		}
	}
	return kept
}

// checkFreeSlot reports a configuration that leaves no API slot for the agents' tools. An SQL node
// without a slot for its host takes one of those that any host may use.
func (c *conversion) checkFreeSlot() {
	free, slotless := 0, slices.Clone(c.SQLHosts)
	for _, n := range c.active(configini.API) {
		dedicated, _ := c.config.Value(n, "Dedicated")
		if n.Host != "" {
			slotless = slices.DeleteFunc(slotless, func(host string) bool { return host == n.Host })
		} else if !slices.Contains([]string{"1", "true", "yes", "y"}, strings.ToLower(dedicated)) {
			free++
		}
	}
	if free <= len(slotless) {
		c.remark(true, "[api]", "the adoption needs a free [api] slot without a HostName, and this file leaves "+
			"none; add an empty [api] section, restart the management nodes with --reload and then the data "+
			"nodes one at a time, and import the file again")
	}
}

// reportKept lists the settings that the engine carries over from its copy of config.ini.
func (c *conversion) reportKept() {
	var clients []string
	for _, n := range c.config.Nodes {
		if n.Kind == configini.API && !slices.Contains(c.SQLHosts, n.Host) {
			clients = append(clients, fmt.Sprint(n.ID))
		}
		for _, name := range slices.Sorted(maps.Keys(n.Params)) {
			if !configini.Reserved(name) {
				c.remark(false, fmt.Sprintf("[%s] %s of node %d", n.Kind, name, n.ID),
					"this setting was not converted; it stays in effect and overrides the desired state "+
						"until the node is replaced")
			}
		}
	}
	if len(clients) > 0 {
		c.remark(false, "API slots "+strings.Join(clients, ", "), "these API slots were not converted, "+
			"and stay available to clients")
	}
	for _, s := range c.config.Other {
		c.remark(false, fmt.Sprintf("[%s] %s", s.Name, strings.Join(slices.Sorted(maps.Keys(s.Params)), ", ")),
			"this section was not converted; it stays in effect, but the desired state cannot change it")
	}
}
