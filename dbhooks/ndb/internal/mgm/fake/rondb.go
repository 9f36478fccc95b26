package fake

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
)

// RonDB keeps two states of each node. The management nodes serve one to processes that start, and
// only a change of the configuration alters it. The running processes hold the other, and only the
// commands activate, deactivate and set_hostname alter that. ndb_mgm makes both changes in turn.

// ClientScript stands in for RonDB's ndb_mgm. It has the server run the command of --execute.
const ClientScript = `#!/bin/bash
for arg; do
	case $arg in
	--ndb-connectstring=*) address=${arg#*=} ;;
	--execute=*) command=${arg#*=} ;;
	esac
done
exec 3<>"/dev/tcp/${address%:*}/${address##*:}" || exit 255
printf 'ndb_mgm\nexecute: %s\n\n' "$command" >&3
read -r reply <&3
echo "$reply"
[ "$reply" = Ok ] || exit 255
`

// A Peer is what the running processes know of a node.
type Peer struct {
	Host     string
	Inactive bool
}

// Peer returns what the running processes know of a node.
func (s *State) Peer(id int) Peer {
	if peer, ok := s.peers[id]; ok {
		return peer
	}
	return Peer{s.Hostnames[id], s.Inactive[id]}
}

// changeServed changes a node in the served configuration only.
func (s *State) changeServed(id int, to Peer) {
	s.peers[id] = s.Peer(id)
	s.Hostnames[id], s.Inactive[id] = to.Host, to.Inactive
}

// inform changes a node in the running processes only.
func (s *State) inform(command string, node *mgm.Node, host string) string {
	if node == nil {
		return "Failed to find node"
	}
	peer := s.Peer(node.ID)
	switch {
	case command == s.FailOnce:
		s.FailOnce = ""
		return "Send to process or receive failed."
	case command == "set_hostname" && !peer.Inactive:
		return "Failed to set hostname"
	case command == "set_hostname":
		peer.Host = host
	case command == "activate", command == "deactivate":
		peer.Inactive = command == "deactivate"
	}
	s.peers[node.ID] = peer
	return ok
}

// execute runs a command of ndb_mgm, such as "3 HOSTNAME n4".
func (s *State) execute(line string) string {
	words := append(strings.Fields(line), "", "", "")
	node := s.node(words[0])
	if node == nil {
		return "no such node"
	}
	served, command := Peer{s.Hostnames[node.ID], s.Inactive[node.ID]}, strings.ToLower(words[1])
	switch {
	case command == "activate" && !served.Inactive:
		return ok // without informing any process
	case command == "activate":
		served.Inactive = false
	case command == "deactivate" && !served.Inactive:
		if node.State != mgm.NoContact {
			if text := s.stop(node); text != ok {
				return text
			}
		}
		served.Inactive = true
	case command == "hostname" && served.Inactive && words[2] != "":
		served.Host, command = words[2], "set_hostname"
	default:
		return fmt.Sprintf("cannot run %q", line)
	}
	s.changeServed(node.ID, served)
	s.Generation++
	return s.inform(command, node, served.Host)
}

// load copies each node's host and active flag from a config.ini to the served configuration.
func (s *State) load(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	config, err := configini.Parse(text)
	if err != nil {
		return err.Error()
	}
	for _, n := range config.Nodes {
		if s.node(strconv.Itoa(n.ID)) != nil {
			s.changeServed(n.ID, Peer{n.Host, !config.Active(n)})
		}
	}
	s.Generation++
	return ok
}
