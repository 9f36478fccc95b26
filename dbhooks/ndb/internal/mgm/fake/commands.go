package fake

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/ndb/internal/mgm"
)

const (
	ok        = "Ok"
	noContact = "No contact with the process (dead ?)."
	pageSize  = 32768
)

func result(header, text string) string { return header + "\nresult: " + text + "\n\n" }

func (s *State) node(id string) *mgm.Node {
	for i := range s.Nodes {
		if strconv.Itoa(s.Nodes[i].ID) == id {
			return &s.Nodes[i]
		}
	}
	return nil
}

func (s *State) changeStates(from, to mgm.State) {
	for i := range s.Nodes {
		if s.Nodes[i].State == from {
			s.Nodes[i].State = to
		}
	}
}

func (s *State) answer(req Request) string {
	node := s.node(req.Args["node"])
	switch req.Command {
	case "check connection":
		return result("check connection reply", ok)
	case "start tls":
		if s.TLS == nil {
			return result("start tls reply", "Failed")
		}
		return result("start tls reply", ok)
	case "get version":
		return fmt.Sprintf("version\nid: %d\n\n", s.Version)
	case "get status":
		return s.status()
	case "show config":
		return s.config(req.Args["Section"])
	case "get config_v2":
		return s.packedConfig(req.Args["from_node"])
	case "dump events":
		return s.events(req.Args["type"], req.Args["nodes"])
	case "stop v2":
		return result("stop reply", s.stop(node))
	case "reload config":
		if s.RonDB {
			return result("reload config reply", s.load(req.Args["config_filename"]))
		}
		s.Generation++
		return result("reload config reply", ok)
	case "create nodegroup":
		return s.createGroup(strings.Fields(req.Args["nodes"]))
	case "start backup":
		return "start backup reply\nresult: Ok\nid: " + cmp.Or(req.Args["backupid"], "1") + "\n\n"
	case "enter single user":
		s.changeStates(mgm.Started, mgm.SingleUser)
		s.entering = true
		return result("enter single user reply", ok)
	case "exit single user":
		s.changeStates(mgm.SingleUser, mgm.Started)
		return result("exit single user reply", ok)
	case "activate", "deactivate", "set_hostname":
		if s.RonDB {
			return result(req.Command+" reply", s.inform(req.Command, node, req.Args["new_hostname"]))
		}
	case "backup quotas":
		if next, _ := strconv.Atoi(req.Args["nextDatabaseId"]); next < len(s.Quotas) {
			return fmt.Sprintf("backup quotas reply\nresult: Ok\nnum_rows: 1\nnextDatabaseId: %d\n\n%s\n", next+1, s.Quotas[next])
		} else if s.Quotas != nil {
			return "backup quotas reply\nresult: Ok\nnum_rows: 0\n\n"
		}
	case "ndb_mgm": // not part of the protocol; see ClientScript
		return s.execute(req.Args["execute"]) + "\n"
	}
	return fmt.Sprintf("result: Unknown command, '%s'\n\n", req.Command)
}

func (s *State) status() string {
	var b strings.Builder
	fmt.Fprintf(&b, "node status\nnodes: %d\n", len(s.Nodes))
	for _, n := range s.Nodes {
		if n.State == mgm.NoContact || n.State == mgm.Unknown {
			n.Group, n.Version = 0, 0
		}
		if s.entering && n.State == mgm.SingleUser { // see Ndbcntr::execSTOP_REQ
			n.State = mgm.ShuttingDown
		}
		for _, field := range [][2]any{
			{"type", n.Type}, {"status", n.State}, {"version", uint32(n.Version)},
			{"startphase", n.StartPhase}, {"node_group", n.Group}, {"address", n.Address},
		} {
			fmt.Fprintf(&b, "node.%d.%s: %v\n", n.ID, field[0], field[1])
		}
	}
	s.entering = false
	return b.String() + "\n"
}

func (s *State) config(section string) string {
	var b strings.Builder
	b.WriteString("show config reply\n")
	if section == "SYSTEM" {
		fmt.Fprintf(&b, "[SYSTEM]\nConfigGenerationNumber=%d\n", s.Generation)
	}
	for _, n := range s.Nodes {
		if section != map[mgm.NodeType]string{mgm.Data: "ndbd(DB)", mgm.Management: "ndb_mgmd(MGM)", mgm.API: "mysqld(API)"}[n.Type] {
			continue
		}
		fmt.Fprintf(&b, "[%s]\nNodeId=%d\nHostName=%s\n", section, n.ID, cmp.Or(s.Hostnames[n.ID], n.Address))
		if n.Type == mgm.Management && s.RonDB {
			fmt.Fprintf(&b, "PortNumber=%d\n", s.port)
		}
		if s.Inactive[n.ID] {
			b.WriteString("NodeActive=0\n")
		} else if s.RonDB {
			b.WriteString("NodeActive=1\n")
		}
	}
	return b.String() + "\n"
}

// packedConfig returns the server's configuration, or the one that a node runs.
func (s *State) packedConfig(from string) string {
	values := s.Values[0]
	if from != "" {
		node := s.node(from)
		if node == nil || node.State == mgm.NoContact {
			return result("get config reply", "Data node "+from+" is not connected.")
		}
		values = s.Values[node.ID]
	}
	const intEntry, stringEntry = 1 << 28, 2 << 28
	words := func(b []byte, words ...uint32) []byte {
		for _, word := range words {
			b = binary.BigEndian.AppendUint32(b, word)
		}
		return b
	}
	packed := words([]byte("NDBCONF2"), 0, 2, 0, uint32(len(values)), 0, 0, 0)
	packed = words(packed, 5, 1, 6, intEntry|2, s.Generation)
	for id, node := range values {
		entries, count := words(nil, intEntry|mgm.KeyNodeID, uint32(id)), uint32(1)
		for key, value := range node {
			if key != mgm.KeyNodeID {
				entries = append(words(entries, stringEntry|key, uint32(len(value)+1)), value...)
				entries = append(entries, make([]byte, 4-len(value)%4)...)
				count++
			}
		}
		packed = append(words(packed, uint32(3+len(entries)/4), count, 1), entries...)
	}
	text := base64.StdEncoding.EncodeToString(words(packed, 0))
	return fmt.Sprintf("get config reply\nresult: Ok\nContent-Length: %d\n\n%s\n\n", len(text), text)
}

func (s *State) events(eventType, nodes string) string {
	var events []string
	add := func(node int, format string, args ...any) {
		if nodes == "" || slices.Contains(strings.Split(nodes, ","), strconv.Itoa(node)) {
			events = append(events, fmt.Sprintf("log event reply\ntype=%s\ntime=0\nsource_nodeid=%d\n%s\n",
				eventType, node, fmt.Sprintf(format, args...)))
		}
	}
	switch eventType {
	case "50":
		const usage = "gth=0\npage_size_bytes=%d\npages_used=%d\npages_total=%d\nblock=%d\n"
		for _, m := range s.Memory {
			add(m.Node, usage, pageSize, m.DataUsed/pageSize, m.DataTotal/pageSize, 249)
			add(m.Node, usage, pageSize, m.IndexUsed/pageSize, m.IndexUsed/pageSize, 248)
		}
	case "62":
		for _, n := range s.Nodes {
			if n.State == mgm.Started {
				add(n.ID, "starting_node=%d\nbackup_id=%d\n", int(min(s.Backup, 1))*s.NodeID, s.Backup)
			}
		}
	}
	return fmt.Sprintf("dump events reply\nresult: Ok\nevents: %d\n\n%s", len(events), strings.Join(events, ""))
}

func (s *State) stop(node *mgm.Node) string {
	if node == nil || node.Type == mgm.API {
		return "The process has wrong type. Expected a DB process."
	}
	if node.State == mgm.NoContact {
		return noContact
	}
	hasPeer := node.Type != mgm.Data || node.Group == mgm.NoGroup
	for _, n := range s.Nodes {
		if n.State == mgm.Starting && node.Type == mgm.Data {
			return "Operation not allowed while nodes are starting or stopping."
		}
		hasPeer = hasPeer || n.ID != node.ID && n.Group == node.Group && n.State == mgm.Started
	}
	if !hasPeer {
		return "Node shutdown would cause system crash"
	}
	node.State = mgm.NoContact
	return ok
}

func (s *State) createGroup(ids []string) string {
	group := 0
	for _, n := range s.Nodes {
		group = max(group, n.Group+1)
	}
	for _, id := range ids {
		if n := s.node(id); n == nil || n.State != mgm.Started || n.Group != mgm.NoGroup {
			return "create nodegroup reply\nng: -1\nerror_code: 322\n" +
				"result: 322-Invalid node(s) specified for new nodegroup, node already in nodegroup\n\n"
		}
	}
	for _, id := range ids {
		s.node(id).Group = group
	}
	return fmt.Sprintf("create nodegroup reply\nng: %d\nresult: Ok\n\n", group)
}
