package cluster

import (
	"github.com/hashicorp/raft"
)

// Suffrage says whether a server has a vote.
type Suffrage string

const (
	// Voter takes part in elections and counts toward the quorum.
	Voter Suffrage = "voter"
	// Nonvoter replicates the log but has no vote.
	Nonvoter Suffrage = "nonvoter"
)

// Server is a member of the Raft configuration.
type Server struct {
	ID       string
	Address  string
	Suffrage Suffrage
}

func serversOf(c raft.Configuration) []Server {
	list := make([]Server, 0, len(c.Servers))
	for _, s := range c.Servers {
		suffrage := Nonvoter
		if s.Suffrage == raft.Voter {
			suffrage = Voter
		}
		list = append(list, Server{ID: string(s.ID), Address: string(s.Address), Suffrage: suffrage})
	}
	return list
}

func byID(servers []Server, id string) (Server, bool) {
	for _, s := range servers {
		if s.ID == id {
			return s, true
		}
	}
	return Server{}, false
}

func byAddress(servers []Server, address string) (Server, bool) {
	for _, s := range servers {
		if s.Address == address {
			return s, true
		}
	}
	return Server{}, false
}
