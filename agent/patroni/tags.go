package patroni

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/text"
)

// readMembers returns the tags of each member in the output of `patronictl list -f json`.
func readMembers(f File) (map[string]*value, error) {
	raw, err := text.Decode(f.Raw)
	if err != nil {
		return nil, unreadable(f.Name, err)
	}
	malformed := fmt.Errorf("%s is not a list of members; create it with `patronictl list -f json`", f.Name)
	var rows []struct {
		Member string
		Tags   json.RawMessage
	}
	if err := json.Unmarshal(raw, &rows); err != nil || len(rows) == 0 {
		return nil, malformed
	}
	members := map[string]*value{}
	for _, row := range rows {
		name := plain(row.Member)
		if name == "" {
			return nil, malformed
		}
		if string(row.Tags) == `""` { // an empty cell of the table
			row.Tags = nil
		}
		if members[name], err = read(File{f.Name, row.Tags}, func(Remark) {}); err != nil {
			return nil, malformed
		}
	}
	return members, nil
}

// nodeSettings converts the members' tags. Patroni keeps tags in each node's own file, so without
// the member list only this node's are known.
func (v *conversion) nodeSettings() *doc {
	all := newDoc()
	for _, name := range slices.Sorted(maps.Keys(v.members)) {
		all.sub(name, convertTags(v.members[name]))
	}
	if own := convertTags(v.local.get("tags")); v.members == nil && len(own.Content) > 0 {
		all.sub(v.name(), own)
		v.say(Remark{First, "tags", v.local.where("tags"), "were converted for this node only, but " +
			DesiredFile + " must be identical on all nodes. Run `patronictl list -f json > members.json`, " +
			"and import again on every node with --members members.json."})
	}
	return all
}

// convertTags follows Patroni's precedence: nofailover and nosync override the priorities, and a
// priority of zero or less excludes the node.
func convertTags(tags *value) *doc {
	excluded := func(flag, priority string) bool {
		if tags.get(flag) != nil {
			return tags.on(flag)
		}
		n, ok := tags.number(priority)
		return ok && n <= 0
	}
	settings := newDoc()
	enable := func(key string) {
		settings.put(key, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!bool", Value: "true"}, "")
	}
	if excluded("nofailover", "failover_priority") {
		enable("neverPromote")
	} else if n, _ := tags.number("failover_priority"); n > 1 { // 1 is Patroni's default
		settings.put("failoverPriority", number(n), "")
	}
	if excluded("nosync", "sync_priority") {
		enable("neverSynchronous")
	}
	if tags.on("noloadbalance") {
		enable("noLoadBalance")
	}
	return settings
}
