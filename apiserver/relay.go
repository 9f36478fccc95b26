package apiserver

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"ferryman/agent/source"
	"ferryman/internal/remote"
	"ferryman/model"
)

const (
	// pickupTimeout is how long a call waits for an agent's poll. An agent retries every second.
	pickupTimeout = 3 * time.Second
	maxCall       = 4 << 20
	maxReply      = 32 << 20
	// maxCalls limits the calls to one cluster that await their replies.
	maxCalls = 64
)

// relay passes operators' calls to a cluster's agents, and their replies back. It cannot read or
// create either, and keeps a call only while its operator waits.
type relay struct {
	mu      sync.Mutex
	calls   []*relayed
	arrived chan struct{} // closed when a call is added; nil if no agent waits
}

type relayed struct {
	remote.Delivery
	node    string   // empty for all agents; the first reply then counts
	fetched []string // the nodes that have it
	reply   chan []byte
	done    chan struct{} // closed once the operator has the reply, or no longer waits
}

func (y *relay) add(call *relayed) bool {
	y.mu.Lock()
	defer y.mu.Unlock()
	if len(y.calls) >= maxCalls {
		return false
	}
	y.calls = append(y.calls, call)
	if y.arrived != nil {
		close(y.arrived)
		y.arrived = nil
	}
	return true
}

// remove drops a call and reports true, unless it was fetched and keepFetched is set.
func (y *relay) remove(call *relayed, keepFetched bool) bool {
	y.mu.Lock()
	defer y.mu.Unlock()
	if keepFetched && len(call.fetched) > 0 {
		return false
	}
	y.calls = slices.DeleteFunc(y.calls, func(other *relayed) bool { return other == call })
	return true
}

// fetch returns the calls that a node has not got yet, and a channel that announces the next.
func (y *relay) fetch(node string) (calls []remote.Delivery, arrived <-chan struct{}) {
	y.mu.Lock()
	defer y.mu.Unlock()
	for _, call := range y.calls {
		if (call.node == "" || call.node == node) && !slices.Contains(call.fetched, node) {
			calls, call.fetched = append(calls, call.Delivery), append(call.fetched, node)
		}
	}
	if y.arrived == nil {
		y.arrived = make(chan struct{})
	}
	return calls, y.arrived
}

func (y *relay) find(ticket string) *relayed {
	y.mu.Lock()
	defer y.mu.Unlock()
	if i := slices.IndexFunc(y.calls, func(call *relayed) bool { return call.Ticket == ticket }); i >= 0 {
		return y.calls[i]
	}
	return nil
}

// whyUnfetched explains why no agent has fetched a call for node, given the cluster's last report.
func whyUnfetched(node string, report []byte) string {
	var r model.Report
	if node != "" && json.Unmarshal(report, &r) == nil && len(r.State.Members) > 0 {
		if _, member := r.State.Member(node); !member {
			return "the cluster has no node " + cut(node, 63) + "; `ferryman nodes` lists them"
		}
	}
	return "no agent on " + cmp.Or(cut(node, 63), "any node") + " is fetching commands; it must be running, " +
		"and have remote.operator_keys"
}

// polls are the calls that commands repeat while they wait. They change nothing.
var polls = []string{remote.MethodHello, "Report", "Local"}

// postCall responds with an agent's reply. Only refuse proves that no agent has the call.
func (s *Server) postCall(w http.ResponseWriter, r *http.Request, c *cluster) {
	call := &relayed{node: r.URL.Query().Get("node"), reply: make(chan []byte), done: make(chan struct{})}
	defer close(call.done)
	call.Ticket = rand.Text()
	if !decodeBody(w, r, maxCall, &call.Call) {
		return
	}
	if !c.relay.add(call) {
		refuse(w, "too many commands are waiting for this cluster")
		return
	}
	defer c.relay.remove(call, false)
	var sent remote.Call
	if json.Unmarshal(call.Call.Payload, &sent) == nil && !slices.Contains(polls, sent.Method) {
		logChange(c.log, r, "passing on a call", "call", cut(sent.Method, 40), "node", cut(call.node, 63))
	}
	allow(w, remote.MaxRun+bodyTimeout)
	for pickup, limit := time.After(pickupTimeout), time.After(remote.MaxRun); ; {
		select {
		case reply := <-call.reply:
			w.Header().Set("Content-Type", "application/json")
			_, _ = w.Write(reply) // the client may have disconnected
			return
		case <-pickup:
			if !c.relay.remove(call, true) {
				continue
			}
			refuse(w, whyUnfetched(call.node, c.last.Load().report()))
			return
		case <-limit:
		case <-s.closing:
		case <-r.Context().Done():
		}
		http.Error(w, "the agent has not replied", http.StatusGatewayTimeout)
		return
	}
}

// getCalls is an agent's long poll.
func (s *Server) getCalls(w http.ResponseWriter, r *http.Request, c *cluster) {
	node := r.URL.Query().Get("node")
	if !source.ValidName(node) {
		http.Error(w, "the node parameter must name the polling node", http.StatusBadRequest)
		return
	}
	allow(w, remote.PollHold+bodyTimeout)
	for over := time.After(remote.PollHold); ; {
		calls, arrived := c.relay.fetch(node)
		if len(calls) > 0 {
			respond(w, r, calls)
			return
		}
		select {
		case <-arrived:
			continue
		case <-over:
		case <-s.closing:
		case <-r.Context().Done():
		}
		w.WriteHeader(http.StatusNoContent)
		return
	}
}

// postReply drops a reply for which nobody waits any longer.
func postReply(w http.ResponseWriter, r *http.Request, c *cluster) {
	if call := c.relay.find(r.PathValue("ticket")); call != nil {
		raw, ok := body(w, r, maxReply)
		if !ok {
			return
		}
		select {
		case call.reply <- raw:
			<-call.done // until then, the reply counts against the budget
		case <-call.done:
		}
	}
	w.WriteHeader(http.StatusNoContent)
}

// decodeBody decodes a JSON body of up to limit bytes, or sends an error response.
func decodeBody(w http.ResponseWriter, r *http.Request, limit int64, into any) bool {
	raw, ok := body(w, r, limit)
	if ok && json.Unmarshal(raw, into) != nil {
		http.Error(w, "the request body is not the expected JSON", http.StatusBadRequest)
		return false
	}
	return ok
}
