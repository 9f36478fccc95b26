package cluster

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"ferryman/model"
)

// A change inspects the committed configuration and returns the raft call that modifies it, or nil
// if there is nothing to do. The call takes the expected configuration index.
type change func(now configuration) (func(prev uint64) raft.IndexFuture, error)

func (l *leadership) Configuration() ([]Server, error) {
	if l.ctx.Err() != nil {
		return nil, context.Cause(l.ctx)
	}
	return l.node.replica.committed().Servers, nil
}

func (l *leadership) AddNonvoter(ctx context.Context, id, address string) (uint64, error) {
	return l.change(ctx, "add "+id+" at "+address, func(now configuration) (func(uint64) raft.IndexFuture, error) {
		if id == "" || address == "" {
			return nil, fmt.Errorf("%w: a node needs an ID and an address", model.ErrInvalid)
		}
		if other, ok := byAddress(now.Servers, address); ok && other.ID != id {
			return nil, fmt.Errorf("%w: the address is in use by node %s; remove that node first", model.ErrConflict, other.ID)
		}
		add := func(prev uint64) raft.IndexFuture {
			return l.node.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(address), prev, enqueueTimeout)
		}
		switch s, ok := byID(now.Servers, id); {
		case !ok:
			return add, nil
		case s.Suffrage == Voter:
			return nil, fmt.Errorf("%w: the node is already a Raft voter at address %s; demote it "+
				"to a nonvoter first", model.ErrConflict, s.Address)
		case s.Address == address:
			return nil, nil
		default:
			return l.changingAddress(s, add), nil
		}
	})
}

func (l *leadership) AddVoter(ctx context.Context, id string) (uint64, error) {
	return l.change(ctx, "grant a Raft vote to "+id, func(now configuration) (func(uint64) raft.IndexFuture, error) {
		s, ok := byID(now.Servers, id)
		if !ok {
			return nil, fmt.Errorf("%w: the node is not a Raft member; add it as a nonvoter first and let it catch up",
				model.ErrConflict)
		}
		if s.Suffrage == Voter {
			return nil, nil
		}
		return func(prev uint64) raft.IndexFuture {
			return l.node.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(s.Address), prev, enqueueTimeout)
		}, nil
	})
}

func (l *leadership) DemoteVoter(ctx context.Context, id string) (uint64, error) {
	return l.change(ctx, "demote "+id, func(now configuration) (func(uint64) raft.IndexFuture, error) {
		if id == l.node.cfg.ID {
			return nil, fmt.Errorf("%w: the node is the Raft leader; transfer leadership first", model.ErrConflict)
		}
		s, ok := byID(now.Servers, id)
		if !ok {
			return nil, fmt.Errorf("%w: the node is not a Raft member", model.ErrConflict)
		}
		if s.Suffrage != Voter {
			return nil, nil
		}
		return func(prev uint64) raft.IndexFuture {
			return l.node.raft.DemoteVoter(raft.ServerID(id), prev, enqueueTimeout)
		}, nil
	})
}

func (l *leadership) Remove(ctx context.Context, id string) (uint64, error) {
	return l.change(ctx, "remove "+id, func(now configuration) (func(uint64) raft.IndexFuture, error) {
		if id == l.node.cfg.ID {
			return nil, fmt.Errorf("%w: the node is the Raft leader; transfer leadership first", model.ErrConflict)
		}
		if _, ok := byID(now.Servers, id); !ok {
			return nil, nil
		}
		return func(prev uint64) raft.IndexFuture {
			return l.node.raft.RemoveServer(raft.ServerID(id), prev, enqueueTimeout)
		}, nil
	})
}

// change serializes membership changes. Raft rejects a change if the configuration on which it was
// decided is no longer the latest. A change that is already in effect succeeds with the index of
// the current configuration.
func (l *leadership) change(ctx context.Context, what string, decide change) (uint64, error) {
	n := l.node
	select {
	case n.changing <- struct{}{}:
		defer func() { <-n.changing }()
	case <-ctx.Done():
		return 0, fmt.Errorf("%s: %w", what, context.Cause(ctx))
	}
	if l.ctx.Err() != nil {
		return 0, fmt.Errorf("%s: %w", what, context.Cause(l.ctx))
	}
	now := n.replica.committed()
	if now.Index == 0 {
		// Raft would take index zero to mean that it need not check for concurrent changes.
		return 0, fmt.Errorf("%s: %w: a Raft membership change has not been applied on this node yet", what, model.ErrConflict)
	}
	call, err := decide(now)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", what, err)
	}
	if call == nil {
		return now.Index, nil
	}
	index, err := await(ctx, l, func() (uint64, error) {
		f := call(now.Index)
		if err := f.Error(); err != nil {
			return 0, err
		}
		return f.Index(), nil
	})
	if err != nil {
		return 0, fmt.Errorf("%s: %w", what, err)
	}
	l.announceCommit()
	n.log.Info("changed the Raft membership", "change", what, "index", index)
	return index, nil
}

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
