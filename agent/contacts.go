package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"reflect"

	"ferryman"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
)

// contactsFile holds what this node knew last of its cluster: the members, and
// the lease that Raft's timings follow, which are set before there is any state.
// After a restart the replicated state is empty until a leader says what is
// committed, and without contacts the node would refuse that leader as a
// stranger. It is a hint for whom to listen to; the node's own state counts as
// soon as it is there.
const contactsFile = "contacts.json"

type contacts struct {
	Members  []rpc.Node        `json:"members"`
	LeaseTTL ferryman.Duration `json:"leaseTTL,omitempty"`
}

// recall reads the contacts and has the node listen to them.
func (n *node) recall() error {
	path := filepath.Join(n.cfg.DataDir, contactsFile)
	raw, err := runner.OpenFile(path).Load()
	if errors.Is(err, fs.ErrNotExist) {
		// A newcomer has been told with its certificate.
		if n.contacts.Members, err = rpc.Introduced(n.cfg.TLS.Dir); err != nil {
			n.log.Warn("this node goes by the authority alone", "error", err)
		}
		n.members.Admit(n.contacts.Members...)
		return nil
	}
	if err != nil {
		return fmt.Errorf("read whom this node knows: %w", err)
	}
	var known contacts
	if err := json.Unmarshal(raw, &known); err != nil {
		n.log.Warn("whom this node knew cannot be read; it asks the addresses of its configuration", "file", path, "error", err)
		return nil
	}
	n.contacts, n.failsafe.previousTTL = known, known.LeaseTTL
	n.members.Admit(known.Members...)
	return nil
}

// readContacts returns the contacts in dataDir, or none if they cannot be read.
func readContacts(dataDir string) contacts {
	var known contacts
	raw, err := runner.OpenFile(filepath.Join(dataDir, contactsFile)).Load()
	if err != nil || json.Unmarshal(raw, &known) != nil {
		return contacts{}
	}
	return known
}

// remember writes the members down whenever they are others than before.
func (n *node) remember(s ferryman.State) {
	known := contacts{Members: rpc.Present(s), LeaseTTL: leaseTTL(s)}
	if len(known.Members) == 0 {
		return
	}
	if reflect.DeepEqual(known, n.contacts) {
		n.keyring.Store(s.Keyring())
		return
	}
	if known.LeaseTTL != n.contacts.LeaseTTL {
		if err := n.raft.Follow(known.LeaseTTL.Std()); err != nil {
			n.log.Warn("raft keeps the timings that it has", "error", err)
		}
	}
	raw, err := json.Marshal(known)
	if err == nil {
		err = runner.OpenFile(filepath.Join(n.cfg.DataDir, contactsFile)).Save(raw)
	}
	if err != nil {
		n.log.Warn("whom this node knows could not be written down", "error", err)
		return
	}
	n.contacts = known
	n.keyring.Store(s.Keyring())
	// What is moved away to make a host a new node leaves the directory of certificates.
	if s.Format >= ferryman.FormatKeys {
		if err := rpc.Introduce(n.cfg.TLS.Dir, known.Members); err != nil {
			n.log.Debug("a new node on this host would need a token", "error", err)
		}
	}
}

// leaseTTL is that of an automatic failover; zero without one.
func leaseTTL(s ferryman.State) ferryman.Duration {
	if s.FailoverMode() != ferryman.FailoverAutomatic {
		return 0
	}
	return s.Accepted.Document.WithDefaults().Database.Failover.LeaseTTL
}

// whole tells whether the node's own state names its peers: it holds the log up to where that was
// when they were named to this node. A newcomer's state may name the leader long before it names
// all. Where a leader of the release before did not say how far the log went, what was on disk is
// enough, or for a newcomer all of it: that may take long where the leader has much to do.
func (n *node) whole(index uint64) bool {
	s := n.raft.Status()
	if index == 0 && s.Opened == 0 {
		index = s.LastIndex
	}
	return n.informed() && s.Applied >= index
}

// informed tells whether the node's own state is as new as the last that it
// acted upon: it names the leader, and holds all of the log that was on disk when
// the agent started. How far the log goes by now is not waited for: a leader that
// has much to do is always one entry ahead.
func (n *node) informed() bool {
	s, _ := n.store.State()
	raft := n.raft.Status()
	_, known := s.Members[ferryman.NodeID(raft.LeaderID)]
	return known && raft.Applied >= raft.Opened
}
