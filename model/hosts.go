package model

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// The operations that start a root unit on a node's host. Except for OpHostCheck, the unit then
// requests a turn, and the step is done as soon as it has. They require FormatHosts.
const (
	OpHostCheck    Op = "host-check"    // check that root would accept OpHostUpdate
	OpHostUpdate   Op = "host-update"   // run root's update program, and reboot as the policy says
	OpHostReboot   Op = "host-reboot"   // reboot a host that needs it
	OpHostRelocate Op = "host-relocate" // run `ferryman relocate`
)

// IsHostTask reports whether the operation starts a root unit.
func (o Op) IsHostTask() bool {
	return o == OpHostCheck || o == OpHostUpdate || o == OpHostReboot || o == OpHostRelocate
}

// HostPolicy is the desired state of the hosts' operating systems. It requires FormatHosts.
type HostPolicy struct {
	// Generation begins a pass over all hosts when it is raised.
	Generation uint64 `json:"generation,omitempty"`
	// Reboot says when a pass reboots a host; empty means RebootAuto.
	Reboot RebootMode `json:"reboot,omitempty"`
	// RebootWhenNeeded reboots hosts that need it without a pass, within Policy.Windows.
	RebootWhenNeeded bool `json:"rebootWhenNeeded,omitempty"`
	// AcceptOutage consents in advance to the outage of any turn that Ferryman starts.
	AcceptOutage bool `json:"acceptOutage,omitempty"`
	// Timeout is how long a host may take from the grant of its turn until it is healthy.
	Timeout Duration `json:"timeout,omitempty"`
	// Exclude names the nodes on whose hosts Ferryman starts no work.
	Exclude []string `json:"exclude,omitempty"`
}

// RebootMode says whether a host is rebooted after its command.
type RebootMode string

// The reboot modes.
const (
	RebootAuto   RebootMode = "auto" // if the host needs it
	RebootAlways RebootMode = "always"
	RebootNever  RebootMode = "never"
)

// HostPolicy returns the hosts block of the accepted desired state.
func (s State) HostPolicy() HostPolicy {
	if s.Accepted == nil {
		return HostPolicy{}
	}
	return s.Accepted.Document.Hosts
}

// A HostPass gives every host a turn in which it runs its update program.
type HostPass struct {
	Generation uint64    `json:"generation"`
	Began      time.Time `json:"began"`
	Ended      time.Time `json:"ended,omitzero"`
	// FirstStep is the lowest step ID that counts toward the limits on attempts.
	FirstStep uint64 `json:"firstStep"`
	// Done lists the hosts whose turns have succeeded, in order.
	Done []HostDone `json:"done,omitempty"`
	// Continue reports that an operator has ended the canary's bake time.
	Continue bool `json:"continue,omitempty"`
	// Aborted is why the pass ended early, if it did.
	Aborted string `json:"aborted,omitempty"`
}

// HostDone records when a pass finished with a host.
type HostDone struct {
	Node NodeID    `json:"node"`
	At   time.Time `json:"at"`
}

// Open reports whether the pass is in progress.
func (p *HostPass) Open() bool { return p != nil && p.Ended.IsZero() }

// Covers reports whether the pass has finished with a node.
func (p *HostPass) Covers(id NodeID) bool {
	return p != nil && slices.ContainsFunc(p.Done, func(d HostDone) bool { return d.Node == id })
}

// PendingHosts returns the members that the open pass has yet to finish with, sorted by name. A
// node that has joined since the pass began is not part of it.
func (s State) PendingHosts() (pending []Member) {
	if !s.Pass.Open() {
		return nil
	}
	for id, m := range s.Members {
		if m.Want != WantLeaving && !m.Joined.After(s.Pass.Began) && !s.Pass.Covers(id) &&
			!slices.Contains(s.HostPolicy().Exclude, m.Name) {
			pending = append(pending, m)
		}
	}
	slices.SortFunc(pending, func(a, b Member) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return pending
}

// HostStatus describes a node's operating system.
type HostStatus struct {
	// Boot changes with each boot of the host.
	Boot   string `json:"boot"`
	System string `json:"system,omitempty"`
	Kernel string `json:"kernel,omitempty"`
	// Memory is how much memory the host has.
	Memory Bytes `json:"memory,omitempty"`
	// RebootPending is why the operating system needs a reboot, if it does.
	RebootPending string `json:"rebootPending,omitempty"`
	// DeletedLibraries are the replaced libraries that the node's databases still use.
	DeletedLibraries []string `json:"deletedLibraries,omitempty"`
	// Packages has the versions of the installed packages on which a database depends.
	Packages map[string]string `json:"packages,omitempty"`
	// UpdateProgram reports that root has installed a program for passes.
	UpdateProgram bool `json:"updateProgram,omitempty"`
	// Relocates reports that `ferryman relocate` is needed.
	Relocates bool `json:"relocates,omitempty"`
	// Problems are what keeps the agent from controlling its units, or the guard from fencing. Each
	// ends with its remedy.
	Problems []string `json:"problems,omitempty"`
	// AbandonedTurn is the Token of the node's turn if no command holds that turn any more.
	AbandonedTurn string `json:"abandonedTurn,omitempty"`
}

// WhyReboot returns why the host should be rebooted, or "".
func (h *HostStatus) WhyReboot() string {
	switch {
	case h == nil:
		return ""
	case h.RebootPending == "" && len(h.DeletedLibraries) > 0:
		return "the database still uses libraries that have been replaced: " + strings.Join(h.DeletedLibraries, ", ")
	}
	return h.RebootPending
}

// WithoutUpdateProgram returns the sorted names of the nodes that would hold up a pass.
func (r Report) WithoutUpdateProgram() (names []string) {
	for id, m := range r.State.Members {
		host := r.View.Nodes[id].Status.Host
		if host != nil && !host.UpdateProgram && m.Want != WantLeaving && !slices.Contains(r.State.HostPolicy().Exclude, m.Name) {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// DifferingPackages describes each package that is installed in several versions on the reachable
// hosts, as in "libc6 (2.36-9 on n1, n2; 2.36-10 on n3)". The running kernel counts as a package.
func (r Report) DifferingPackages() (all []string) {
	hosts := map[string]map[string][]string{} // by package and version
	add := func(name, version, host string) {
		if hosts[name] == nil {
			hosts[name] = map[string][]string{}
		}
		hosts[name][version] = append(hosts[name][version], host)
	}
	for id, m := range r.State.Members {
		if node := r.View.Nodes[id]; node.Reachable && node.Status.Host != nil && !m.Witness {
			add("kernel", node.Status.Host.Kernel, m.Name)
			for name, version := range node.Status.Host.Packages {
				add(name, version, m.Name)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		var versions []string
		for _, version := range slices.Sorted(maps.Keys(hosts[name])) {
			versions = append(versions, version+" on "+strings.Join(slices.Sorted(slices.Values(hosts[name][version])), ", "))
		}
		if len(versions) > 1 {
			all = append(all, name+" ("+strings.Join(versions, "; ")+")")
		}
	}
	return all
}
