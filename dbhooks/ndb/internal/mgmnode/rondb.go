package mgmnode

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// addInactiveNodes declares, as deactivated, the data nodes that the cluster may get later: the
// missing replicas of each node group, and the members of future groups. RonDB forms a group only
// of nodes that it has known since its first start or that have all run, so a group with fewer
// than NoOfReplicas members cannot be declared later.
func addInactiveNodes(l *configini.Layout, t *model.Topology, adopted *configini.Config) {
	var host string
	var port int
	for _, m := range l.Members {
		if m.Kind == configini.Management && host == "" {
			host = m.Host // any name that resolves
		}
		if m.Kind == configini.Data && port == 0 {
			port = m.Port // running nodes cannot learn another one at the activation
		}
	}
	add := func(id, group int) {
		if !slices.ContainsFunc(l.Members, func(m configini.Member) bool { return m.ID == id }) {
			l.Members = append(l.Members, configini.Member{
				Kind: configini.Data, ID: id, Host: host, Port: port, Group: group, Inactive: true,
			})
		}
	}
	if adopted != nil {
		l.Replicas = adopted.Replicas()
		for group, ids := range adopted.Groups() {
			for _, id := range ids {
				add(id, group)
			}
		}
		for _, n := range adopted.OfKind(configini.Data) {
			add(n.ID, configini.NoGroup)
		}
		return
	}
	l.Replicas = product.RondbReplicas
	for i := range max(len(t.Groups()), t.MaxGroups) * l.Replicas { // the planner's order of IDs
		group := i / l.Replicas
		if !t.GroupExists(strconv.Itoa(group)) {
			group = configini.NoGroup
		}
		add(i+1, group)
	}
}

// keepAdoptedPorts gives each data node its original port, even a dynamic one, also on a new host.
func keepAdoptedPorts(config, adopted *configini.Config) {
	for _, n := range config.OfKind(configini.Data) {
		old, known := adopted.Node(n.ID)
		if !known {
			continue
		}
		maps.DeleteFunc(n.Params, func(name, _ string) bool { return strings.EqualFold(name, "ServerPort") })
		if port, fixed := adopted.Value(old, "ServerPort"); fixed {
			n.Params["ServerPort"] = port
		}
	}
}

// whyActivate returns how the activation of the served data nodes differs from want, or "".
func whyActivate(served mgm.Config, want *configini.Config) string {
	for _, n := range want.OfKind(configini.Data) {
		if _, known := served.Nodes[n.ID]; known && served.Active(n.ID) != want.Active(n) {
			return fmt.Sprintf("data node %d must be %s", n.ID,
				map[bool]string{true: "activated", false: "deactivated"}[want.Active(n)])
		}
	}
	return ""
}
