// Package provision has the API server's rules for creating hosts: how many, in which zone, and how
// soon after a failure. The simulation uses them too.
package provision

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/model"
)

const (
	// The delay after a failure doubles from firstDelay to longestDelay.
	firstDelay   = 15 * time.Second
	longestDelay = 5 * time.Minute
	// zoneAttempts is how many hosts must fail in a zone before the other zones are preferred.
	zoneAttempts = 2
	// requestLag is how much older than a report the members in a request can be.
	requestLag = time.Minute
	// keptRefusals is how many failed creations are remembered, in case they left a host behind.
	keptRefusals = 32
)

// ErrTaken means that a host was not created, because another has its name.
var ErrTaken = errors.New("an older host has that name, and is kept")

// Record is what the server remembers of one cluster's hosts. It is stored as JSON.
type Record struct {
	Hosts []Host `json:"hosts,omitempty"`
	// Failures are the zones of the hosts of Template that have failed since one last joined.
	Failures       []string  `json:"failures,omitempty"`
	Template       string    `json:"template,omitempty"`
	Problem        string    `json:"problem,omitempty"`
	RemovalProblem string    `json:"removalProblem,omitempty"`
	RetryAt        time.Time `json:"retryAt,omitzero"`
	// Unmet reports that the last request has not had its full effect.
	Unmet bool `json:"unmet,omitempty"`
}

// Host is a created host.
type Host struct {
	model.CreatedHost
	// Since is when it entered its stage.
	Since       time.Time      `json:"since"`
	JoinTimeout model.Duration `json:"joinTimeout"`
	// Refused reports that its creation failed, so that it probably does not exist.
	Refused bool `json:"refused,omitempty"`
	// Interrupted reports that a restart of the server was the cause.
	Interrupted bool `json:"interrupted,omitempty"`
	// Taken reports that ErrTaken was the cause, so the host with this name must not be removed.
	Taken bool `json:"taken,omitempty"`
}

// IsTaken reports whether the name is that of a host which the server has not created.
func (r *Record) IsTaken(name string) bool {
	h := r.Find(name)
	return h != nil && h.Taken
}

// Find returns the host with the given name, or nil.
func (r *Record) Find(name string) *Host {
	if i := slices.IndexFunc(r.Hosts, func(h Host) bool { return h.Name == name }); i >= 0 {
		return &r.Hosts[i]
	}
	return nil
}

// Allow returns how many of wanted hosts may be created now, beside existing ones. makesRoom
// reports that a former member's host is being removed, which may be what a fixed pool needs.
func (r *Record) Allow(o model.HostOrder, wanted, existing int, makesRoom bool, now time.Time) int {
	r.Expire(now)
	if o.Template != r.Template {
		r.Template, r.Failures, r.Problem, r.RetryAt = o.Template, nil, "", time.Time{}
	}
	if o.Missing != nil {
		missing := *o.Missing
		for _, h := range r.Hosts {
			justJoined := h.Stage == model.HostJoined && now.Sub(h.Since) < requestLag
			if (h.Pending() || justJoined) && !slices.Contains(o.Members, h.Name) {
				missing--
			}
		}
		wanted = min(wanted, missing)
	}
	allowed := max(0, wanted)
	switch {
	case o.Missing == nil: // such a client does not repeat its request when it is told to
	case now.Before(r.RetryAt) && !makesRoom:
		allowed = 0
	case o.MaxHosts > 0 && existing+allowed > o.MaxHosts:
		allowed, r.RetryAt = max(0, o.MaxHosts-existing), now.Add(time.Minute)
	}
	r.Unmet = allowed < wanted
	return allowed
}

// Begin records the creation of a host, and returns its zone.
func (r *Record) Begin(name string, o model.HostOrder, now time.Time) string {
	nodes, failures := maps.Clone(o.Zones), map[string]int{}
	for _, h := range r.Hosts {
		if _, permitted := nodes[h.Zone]; permitted && h.Pending() && !slices.Contains(o.Members, h.Name) {
			nodes[h.Zone]++
		}
	}
	for _, zone := range r.Failures {
		failures[zone]++
	}
	zone := ""
	if len(nodes) > 0 {
		zone = slices.MinFunc(slices.Sorted(maps.Keys(nodes)), func(a, b string) int {
			return cmp.Or(cmp.Compare(failures[a]/zoneAttempts, failures[b]/zoneAttempts), cmp.Compare(nodes[a], nodes[b]))
		})
	}
	// The last host may only have been slow, so the next gets longer.
	timeout := cmp.Or(o.JoinTimeout, model.DefaultProvisionTimeout) * model.Duration(1+min(len(r.Failures), 3))
	older := slices.DeleteFunc(slices.Clone(o.Members), func(name string) bool { return r.Find(name) != nil })
	r.Hosts = append(r.Hosts, Host{Since: now, JoinTimeout: timeout, CreatedHost: model.CreatedHost{
		Name: name, Template: o.Template, Zone: zone, Stage: model.HostCreating, Older: older,
	}})
	return zone
}

// Created records the end of a host's creation.
func (r *Record) Created(name string, err error, now time.Time) {
	switch h := r.Find(name); {
	case h == nil || h.Stage != model.HostCreating:
	case err == nil:
		h.Stage, h.Since = model.HostBooting, now
	default:
		h.Refused, h.Taken = true, errors.Is(err, ErrTaken)
		r.fail(h, fmt.Sprintf("host %s could not be created: %v", name, err), now)
		refusals := 0
		for i, old := range slices.Backward(r.Hosts) {
			if old.Refused {
				if refusals++; refusals > keptRefusals {
					r.Hosts = slices.Delete(r.Hosts, i, i+1)
				}
			}
		}
	}
}

// Removed records the end of a host's removal.
func (r *Record) Removed(name string, err error, now time.Time) {
	if err != nil {
		r.RemovalProblem = fmt.Sprintf("host %s could not be removed: %v", name, err)
		r.Unmet, r.RetryAt = true, now.Add(time.Minute)
		return
	}
	r.RemovalProblem = ""
	r.Hosts = slices.DeleteFunc(r.Hosts, func(h Host) bool { return h.Name == name })
}

// Observe records which hosts have joined, according to s. It reports whether that is news.
func (r *Record) Observe(s model.State, now time.Time) (changed bool) {
	for i := range r.Hosts {
		h := &r.Hosts[i]
		_, member := s.Member(h.Name)
		if h.Stage != model.HostJoined && (member || slices.ContainsFunc(s.Events, func(e model.Event) bool { return e.NodeName == h.Name })) {
			h.Stage, h.Since, h.Refused, h.Older, changed = model.HostJoined, now, false, nil, true
			r.Failures, r.Problem, r.RetryAt = nil, "", time.Time{}
		}
		if h.Stage == model.HostJoined && !member { // it has left again, and fills no place
			h.Since = time.Time{}
		}
	}
	return changed
}

// Expire gives up the hosts that have not joined in time.
func (r *Record) Expire(now time.Time) {
	for i := range r.Hosts {
		if h := &r.Hosts[i]; h.Stage == model.HostBooting && now.Sub(h.Since) >= h.JoinTimeout.Std() {
			r.fail(h, fmt.Sprintf("host %s was created, but did not join within %s", h.Name, h.JoinTimeout), now)
		}
	}
}

func (r *Record) fail(h *Host, why string, now time.Time) {
	h.Stage, h.Since, r.Unmet = model.HostFailed, now, true
	if h.Template == r.Template {
		r.RetryAt = now.Add(min(firstDelay<<min(len(r.Failures), 8), longestDelay))
		r.Failures, r.Problem = append(r.Failures, h.Zone), why
	}
}

// Status returns what the leader is told. listed are the names in the provisioner's list.
func (r *Record) Status(listed []string, now time.Time) *model.ProvisionerStatus {
	r.Expire(now)
	status := &model.ProvisionerStatus{Failures: len(r.Failures), Problem: r.Problem, RemovalProblem: r.RemovalProblem,
		Retry: r.Unmet && !now.Before(r.RetryAt)}
	for _, h := range r.Hosts {
		if !h.Refused || !h.Taken && slices.Contains(listed, h.Name) {
			status.Created = append(status.Created, h.CreatedHost)
		}
	}
	return status
}
