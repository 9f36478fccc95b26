package contexts

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/internal/wait"
	"ferryman/model"
)

// After eagerFor, a command that is still waiting for something reads only every readEvery.
const (
	eagerFor  = 15 * time.Second
	readEvery = 500 * time.Millisecond
)

// ErrUncertain means that a call which changes something has failed, but may have run.
var ErrUncertain = errors.New("the command may or may not have taken effect; check `ferryman events`")

// Tunnel signs calls, and sends them to one agent. If that agent fails, later calls go to another.
type Tunnel struct {
	context  Context
	api      *source.Client
	operator remote.Operator
	only     string // the node that the operator has chosen, if any
	expected string // the fingerprint that the operator has given, if any
	opened   time.Time

	mu       sync.Mutex
	path     string // of the cluster on the server
	identity remote.Identity
	node     string
	lastRead map[string]time.Time // by call
}

// OpenTunnel returns a tunnel to the named node, or to any. It does not connect yet.
func OpenTunnel(to Context, node string, timeout time.Duration) (_ *Tunnel, err error) {
	t := &Tunnel{context: to, only: node, opened: time.Now(), lastRead: map[string]time.Time{}}
	if t.operator, err = remote.ReadOperator(to.KeyFile); err != nil {
		return nil, err
	}
	known, err := to.Known()
	if err != nil {
		return nil, err
	}
	t.identity, t.expected = known.Identity, known.Expected
	server := to.Remote()
	server.Timeout = timeout
	t.api, err = source.NewClient(server)
	return t, err
}

// Call implements rpc.Tunnel. It never repeats a call that may have changed something.
func (t *Tunnel) Call(ctx context.Context, method string, arguments []byte, changes bool) ([]byte, error) {
	if !changes && len(arguments) <= len("{}") {
		t.pace(ctx, method)
	}
	for first := true; ; first = false {
		identity, node, err := t.Greet(ctx)
		if err != nil {
			return nil, err
		}
		answer, err := t.send(ctx, identity, remote.Call{Node: node, Method: method, Arguments: arguments})
		// An agent that has restarted between two deliveries learns of the first from its cluster.
		if err == nil && changes && remote.IsRepetition(rpc.DecodeResult(answer.Result, nil)) {
			err = remote.ErrRepeated
		} else if err == nil {
			return answer.Result, nil
		}
		t.mu.Lock()
		t.node = ""
		t.mu.Unlock()
		switch unheard := source.Unheard(err); {
		case (unheard || errors.Is(err, remote.ErrKeyRotated)) && first && !changes: // a change may rest on what was read from that node
		case changes && !source.HadNoEffect(err) && !errors.Is(err, model.ErrRefused):
			return nil, fmt.Errorf("%w: %w", ErrUncertain, err)
		default:
			return nil, err
		}
	}
}

// Prefer sends the next calls to a node, unless the operator has chosen one or none has answered.
func (t *Tunnel) Prefer(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.only == "" && t.node != "" {
		t.node = node
	}
}

// pace spares the network the ten reports a second for which commands ask a local agent.
func (t *Tunnel) pace(ctx context.Context, method string) {
	if time.Since(t.opened) <= eagerFor {
		return
	}
	t.mu.Lock()
	pause := readEvery - time.Since(t.lastRead[method])
	t.lastRead[method] = time.Now().Add(max(0, pause))
	t.mu.Unlock()
	wait.Sleep(ctx, pause)
}

// Greet returns the cluster's identity and the node that answers calls. The identity of the first
// reply with the expected fingerprint is remembered, and all later ones must match or succeed it.
func (t *Tunnel) Greet(ctx context.Context) (remote.Identity, string, error) {
	t.mu.Lock()
	known, node := t.identity, t.node
	t.mu.Unlock()
	if node != "" {
		return known, node, nil
	}
	answer, err := t.send(ctx, known, remote.Call{Node: t.only, Method: remote.MethodHello})
	switch got := answer.Identity.Fingerprint(); {
	case err != nil || got == known.Fingerprint():
	case known.Cluster == "" && t.expected != "" && !answer.IsOrSucceeds(t.expected):
		err = fmt.Errorf("%w: expected fingerprint %s, but got %s", remote.ErrOtherCluster, t.expected, got)
	default:
		err = t.context.Remember(Known{Identity: answer.Identity})
	}
	if err != nil {
		return known, "", err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.identity, t.node = answer.Identity, answer.Node
	return t.identity, t.node, nil
}

func (t *Tunnel) send(ctx context.Context, to remote.Identity, call remote.Call) (remote.Answer, error) {
	if deadline, ok := ctx.Deadline(); ok {
		call.Timeout = max(1, time.Until(deadline))
	}
	pending, err := t.operator.Sign(to, call, time.Now())
	if err != nil {
		return remote.Answer{}, err
	}
	var reply remote.Signed
	err = t.exchange(ctx, http.MethodPost, remote.PathCalls+"?node="+url.QueryEscape(call.Node), remote.MaxRun, pending.Signed, &reply)
	if err != nil {
		return remote.Answer{}, err
	}
	return pending.Open(reply)
}

// Summary returns what the server knows of the cluster.
func (t *Tunnel) Summary(ctx context.Context) (c fleet.Cluster, err error) {
	err = t.exchange(ctx, http.MethodGet, "", 0, nil, &c)
	return c, err
}

// DesiredFile returns the server's file of the desired state.
func (t *Tunnel) DesiredFile(ctx context.Context) (f remote.DesiredFile, err error) {
	err = t.exchange(ctx, http.MethodGet, remote.PathDesiredFile, 0, nil, &f)
	return f, err
}

// Grants returns who has a role on the cluster according to the server, or on any cluster.
func (t *Tunnel) Grants(ctx context.Context, everywhere bool) (all []remote.Grant, err error) {
	err = t.exchangeGrants(ctx, everywhere, http.MethodGet, remote.PathGrants, nil, &all)
	return all, err
}

// Grant has the server give a role on the cluster.
func (t *Tunnel) Grant(ctx context.Context, g remote.Grant) error {
	return t.exchange(ctx, http.MethodPost, remote.PathGrants, 0, g, nil)
}

// Revoke has the server end a person's roles on the cluster, or on all. It returns those grants.
func (t *Tunnel) Revoke(ctx context.Context, v remote.Revocation, everywhere bool) (ended []remote.Grant, err error) {
	err = t.exchangeGrants(ctx, everywhere, http.MethodPost, remote.PathRevocations, v, &ended)
	return ended, err
}

func (t *Tunnel) exchangeGrants(ctx context.Context, everywhere bool, method, route string, in, out any) error {
	if everywhere {
		return t.api.Exchange(ctx, method, remote.PathServer+route, 0, in, out)
	}
	return t.exchange(ctx, method, route, 0, in, out)
}

// Publish replaces that file. It returns model.ErrConflict unless the file has the old text.
func (t *Tunnel) Publish(ctx context.Context, old, text []byte) error {
	err := t.exchange(ctx, http.MethodPut, remote.PathDesiredFile, 0, remote.Replacement{Old: old, New: text}, nil)
	if err != nil && !source.HadNoEffect(err) {
		return fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	return err
}

func (t *Tunnel) exchange(ctx context.Context, method, route string, hold time.Duration, in, out any) error {
	path, err := t.clusterPath(ctx)
	if err != nil {
		return err
	}
	return t.api.Exchange(ctx, method, path+route, hold, in, out)
}

// clusterPath returns the path of the context's cluster, or else of the server's only one.
func (t *Tunnel) clusterPath(ctx context.Context) (string, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	name := t.context.Cluster
	if t.path != "" {
		return t.path, nil
	} else if name == "" {
		var f fleet.Fleet
		if err := t.api.Get(ctx, fleet.PathClusters, nil, &f); err != nil {
			return "", err
		} else if len(f.Clusters) != 1 {
			return "", fmt.Errorf("%w: the api-server has %d clusters; add --cluster NAME (`ferryman clusters` "+
				"lists them)", model.ErrInvalid, len(f.Clusters))
		}
		name = f.Clusters[0].Name
	}
	t.path = fleet.PathClusters + "/" + name
	return t.path, nil
}
