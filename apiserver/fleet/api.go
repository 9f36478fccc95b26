// Package fleet defines the api-server's read API, which the dashboard and the command line use,
// and derives a cluster's summary from its report. It does no I/O.
package fleet

import (
	"encoding/json"
	"net/url"
	"strconv"
	"time"

	"ferryman/model"
)

// The paths of the read API, below the api-server's base URL.
const (
	// PathClusters returns a Fleet. Below it, NAME returns a Cluster, NAME/events returns Events
	// and NAME/history returns a History.
	PathClusters = "/api/v1/clusters"
	// PathStream sends server-sent events: StreamFleet, StreamCluster and StreamTime.
	PathStream = "/api/v1/stream"
	// PathSession signs a browser in (POST a SignIn) and out (DELETE). GET returns a Session.
	PathSession = "/api/v1/session"
	// PathDashboard is where the dashboard is mounted.
	PathDashboard = "/ui/"
)

// The names of the stream's events.
const (
	// StreamFleet has a Fleet that replaces all earlier data. It is the first event, and is
	// repeated when a cluster is added or removed or Fleet.Problems changes.
	StreamFleet = "fleet"
	// StreamCluster has the new Summary of one cluster.
	StreamCluster = "cluster"
	// StreamTime has a Tick, and is sent every TickEvery.
	StreamTime = "time"
)

// TickEvery is the interval of StreamTime. A client that misses several has lost the server.
const TickEvery = 5 * time.Second

// Tick is the server's time.
type Tick struct {
	Time time.Time `json:"time"`
}

// Fleet lists all clusters, ordered by Summary.Rank and then by name.
type Fleet struct {
	// Time is the server's time. Clients compute ages from it, not from their own clock.
	Time time.Time `json:"time"`
	// Single reports that the server is configured for one cluster.
	Single bool `json:"single,omitempty"`
	// StaleAfterSeconds is the age at which a report is stale.
	StaleAfterSeconds float64 `json:"staleAfterSeconds,omitempty"`
	// Problems are faults of the api-server itself, such as an unreadable directory.
	Problems []Problem `json:"problems,omitempty"`
	Clusters []Summary `json:"clusters"`
}

// CodeSharedTokens is the server's problem until `ferryman api-server enroll` has replaced the
// tokens that older invitations contain.
const CodeSharedTokens = "shared-tokens"

// Health is the server's verdict on a cluster.
type Health string

// The verdicts, from the most urgent to the least.
const (
	// HealthCritical means that clients cannot write, or may be unable to.
	HealthCritical Health = "critical"
	// HealthStale means that there is no current report, so the cluster's state is unknown.
	HealthStale Health = "stale"
	// HealthWarning means that clients can write, but an operator should look.
	HealthWarning Health = "warning"
	// HealthBusy means that a rollout or another planned change is in progress.
	HealthBusy Health = "busy"
	// HealthOK means that there is nothing to do.
	HealthOK Health = "ok"
)

// Healths lists the verdicts in order of rank.
var Healths = [...]Health{HealthCritical, HealthStale, HealthWarning, HealthBusy, HealthOK}

// Summary is one row of the fleet. While it is stale, Writes is unknown and the other fields
// describe the last report.
type Summary struct {
	// Name identifies the cluster in URLs.
	Name   string `json:"name"`
	Health Health `json:"health"`
	// Rank is the index of Health in Healths.
	Rank int `json:"rank"`
	// Revision changes whenever the summary, report, events or history do.
	Revision uint64 `json:"revision"`
	// Problems are the reasons for Health, the most urgent first.
	Problems []Problem `json:"problems,omitempty"`
	// Reported is when the last report arrived, by the server's clock; zero if none has.
	Reported time.Time    `json:"reported,omitzero"`
	Writes   model.Writes `json:"writes"`
	Engine   string       `json:"engine,omitempty"`
	// Versions and AgentVersions are the distinct versions that the nodes run, sorted.
	Versions      []string `json:"versions,omitempty"`
	AgentVersions []string `json:"agentVersions,omitempty"`
	// Primary and Leader are the names of the primary's node and of the Raft leader.
	Primary string `json:"primary,omitempty"`
	Leader  string `json:"leader,omitempty"`
	// Nodes counts the members, including witnesses.
	Nodes        int `json:"nodes"`
	HealthyNodes int `json:"healthyNodes"`
	// LagBytes is the largest replication lag; nil if no replica's lag is known.
	LagBytes *int64 `json:"lagBytes,omitempty"`
	// DiskFullIn is the time until the first disk is full; zero unless that is within a week.
	DiskFullIn model.Duration `json:"diskFullIn,omitempty"`
	// Generation is the generation of the accepted desired state.
	Generation uint64  `json:"generation,omitempty"`
	Desired    Desired `json:"desired,omitzero"`
	// Rollout is the current or latest rollout.
	Rollout *Rollout `json:"rollout,omitempty"`
	// Backup is nil if the cluster has no backups configured. It describes the second repository
	// only if the cluster writes to no other.
	Backup *Backup `json:"backup,omitempty"`
	// LastEvent is the newest event.
	LastEvent *model.Event `json:"lastEvent,omitempty"`
}

// Problem is one reason why a cluster is not HealthOK.
type Problem struct {
	// Health is the verdict that this problem alone would cause.
	Health Health `json:"health"`
	// Code is short and stable; the wording of Text may change.
	Code string `json:"code"`
	// Node is the name of the node concerned, if any.
	Node string `json:"node,omitempty"`
	Text string `json:"text"`
	// Command is a command that helps, if there is one.
	Command string `json:"command,omitempty"`
}

// Desired describes the cluster's desired state file on the api-server.
type Desired struct {
	// File is the file's base name.
	File string `json:"file,omitempty"`
	// Generation is the generation of the content being served; zero if it has none.
	Generation uint64 `json:"generation,omitempty"`
	// Digest identifies its content, as model.Accepted.Digest does.
	Digest string `json:"digest,omitempty"`
	Signed bool   `json:"signed,omitempty"`
	// Pending says why a change of the file is not being served yet: it may be incomplete.
	Pending string `json:"pending,omitempty"`
	// Error says why the current file is not being served.
	Error string `json:"error,omitempty"`
}

// Header returns the fields that identify the served version as the value of an HTTP header.
func (d Desired) Header() string {
	return url.Values{"file": {d.File}, "generation": {strconv.FormatUint(d.Generation, 10)},
		"digest": {d.Digest}, "pending": {d.Pending}}.Encode()
}

// ParseDesired reverses Desired.Header. An older server sends none, which gives the zero value.
func ParseDesired(header string) Desired {
	values, _ := url.ParseQuery(header)
	generation, _ := strconv.ParseUint(values.Get("generation"), 10, 64)
	return Desired{File: values.Get("file"), Generation: generation, Digest: values.Get("digest"),
		Pending: values.Get("pending")}
}

// RolloutStatus is the combined status of a rollout's parts.
type RolloutStatus string

// The statuses of a rollout.
const (
	RolloutRunning     RolloutStatus = "running"
	RolloutPaused      RolloutStatus = "paused"
	RolloutHalted      RolloutStatus = "halted"
	RolloutRollingBack RolloutStatus = "rolling-back"
	RolloutRolledBack  RolloutStatus = "rolled-back"
	RolloutSuperseded  RolloutStatus = "superseded"
	RolloutComplete    RolloutStatus = "complete"
)

// Rollout summarizes a rollout by the part that determines its status.
type Rollout struct {
	Generation uint64        `json:"generation"`
	Status     RolloutStatus `json:"status"`
	Part       model.Part    `json:"part"`
	// From and To are the part's previous and desired versions.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Updated is how many of the Total nodes have finished their update in this part.
	Updated int       `json:"updated"`
	Total   int       `json:"total"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"`
	// Reason is why the rollout failed, or what it is waiting for.
	Reason string `json:"reason,omitempty"`
}

// Backup summarizes a cluster's backups.
type Backup struct {
	// Last is when the newest successful backup finished; zero if there is none.
	Last time.Time `json:"last,omitzero"`
	// RestorableFrom and RestorableTo bound the newest range of restorable times.
	RestorableFrom time.Time `json:"restorableFrom,omitzero"`
	RestorableTo   time.Time `json:"restorableTo,omitzero"`
}

// Cluster is one cluster's summary and last report.
type Cluster struct {
	Time    time.Time `json:"time"`
	Summary Summary   `json:"summary"`
	// LagBytes is each replica's replication lag, by node name, where it is known.
	LagBytes map[string]int64 `json:"lagBytes,omitempty"`
	// Report is the model.Report as the leader sent it, but without secrets; absent if there is
	// no readable one.
	Report json.RawMessage `json:"report,omitempty"`
	// Outages are the cluster's recorded outages, for callers of Source. Do not modify them.
	Outages []Outage `json:"-"`
}

// Events are a cluster's newest events, oldest first. Seq restarts if the cluster is created again.
type Events struct {
	Events []model.Event `json:"events"`
}

// History is a cluster's replication lag and write downtime between From and To.
type History struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// StepSeconds is the length of the period that a sample covers.
	StepSeconds int `json:"stepSeconds"`
	// Samples are oldest first. A period without a report has none; an idle cluster reports every
	// 30 seconds.
	Samples []Sample `json:"samples"`
	// Outages are those that overlap the range, oldest first.
	Outages []Outage `json:"outages"`
}

// Sample is the largest lag of each replica, by node name, in the period that starts at Time.
type Sample struct {
	Time     time.Time        `json:"time"`
	LagBytes map[string]int64 `json:"lagBytes,omitempty"`
}

// Outage is a period in which writes were unavailable or their availability was unknown.
type Outage = model.Outage

// Session says whether the request may read the fleet.
type Session struct {
	SignedIn bool `json:"signedIn"`
	// Method is how the request was admitted or, if it was not, how to be admitted.
	Method Method `json:"method"`
	// User is the name that an authenticating proxy supplied.
	User string `json:"user,omitempty"`
}

// Method is a way to be admitted to the read API.
type Method string

// The methods.
const (
	// MethodOpen means that the server has no authentication.
	MethodOpen Method = "open"
	// MethodToken is the viewer token, as a bearer token or through a session cookie.
	MethodToken Method = "token"
	// MethodProxy is a header from an authenticating proxy.
	MethodProxy Method = "proxy"
	// MethodNone means that the server admits no viewers until one of the others is configured.
	MethodNone Method = "none"
)

// SignIn is the body of a sign-in request.
type SignIn struct {
	Token string `json:"token"`
}

// Source is the read API for code inside the api-server. Its methods do not authenticate.
type Source interface {
	Fleet() Fleet
	// Cluster, Events and History return false if there is no such cluster.
	Cluster(name string) (Cluster, bool)
	Events(name string, limit int) (Events, bool)
	History(name string, span time.Duration) (History, bool)
	// Changed returns a channel that is closed at the next change of any cluster.
	Changed() <-chan struct{}
}
