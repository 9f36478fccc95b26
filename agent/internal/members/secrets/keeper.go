package secrets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"ferryman/internal/dbca"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	keepInterval = 2 * time.Second
	// quietFailure is how long a failure is not reported, as while a new member is being admitted.
	quietFailure = 20 * time.Second
)

// Keeper creates the database CA, gets its keys onto this host, and tells the cluster whether the
// local server passes verification. The engine issues the server's certificate.
type Keeper struct {
	*Exchange
	Self model.NodeID
	// Service returns the status of the local database.
	Service func() model.ServiceStatus
	// IsCurrent reports whether the state has caught up, and its desired state is trusted.
	IsCurrent func(model.State) bool
	Request   func(context.Context, model.Request) error
	// Changed is called when Problem changes.
	Changed func()

	offered dbca.Authority // a CA that may or may not have been committed
	problem atomic.Value
}

// Problem returns why this host cannot sign, or "".
func (k *Keeper) Problem() string {
	problem, _ := k.problem.Load().(string)
	return problem
}

// Run works until ctx is done.
func (k *Keeper) Run(ctx context.Context) {
	for worked := time.Now(); wait.Sleep(ctx, wait.Tick(keepInterval)); {
		var problem string
		if err := k.round(ctx); err == nil {
			worked = time.Now()
		} else if time.Since(worked) > quietFailure {
			problem = fmt.Sprintf("its database's certificate cannot be renewed: %s; if no host has the key any "+
				"more, run `ferryman certs database-ca --rotate`", model.Brief(err.Error()))
		}
		if problem != k.Problem() {
			k.problem.Store(problem)
			k.Changed()
		}
	}
}

func (k *Keeper) round(ctx context.Context) (err error) {
	s := k.State()
	ca := s.DatabaseCA
	if ca == nil && !s.TLSPolicy().Managed || len(s.Members[k.Self].Services) == 0 || !k.IsCurrent(s) {
		return nil
	}
	if ca.IsWanted() {
		return k.offer(ctx, s)
	}
	k.offered = ""
	node := ca.Nodes[k.Self]
	node.Holds = ""
	for _, certificate := range []string{ca.Current, ca.Next} {
		if certificate == "" {
			continue
		}
		failed := k.fetchKey(ctx, dbca.Authority(certificate))
		if err = cmp.Or(err, failed); failed == nil {
			node.Holds = model.Fingerprint(certificate)
		}
	}
	if ca.Previous != "" {
		err = cmp.Or(err, dbca.Authority(ca.Previous).RemoveKey(k.DatabaseDir))
	}
	if svc := k.Service(); svc.Instance.TLS != nil { // a stopped server will start with the same files
		node.Issuer, node.Address = svc.Instance.TLS.Issuer, svc.Address
		node.Plaintext = svc.Instance.TLS.Unverified && s.TLSPolicy().Port != 0
	}
	if node != ca.Nodes[k.Self] { // the next round repeats it, and the status shows a lost quorum
		_ = k.submit(ctx, model.RequestCertified, model.CARequest{Node: node})
	}
	return err
}

// offer creates a CA. Every database host does, and the first to be committed is used.
func (k *Keeper) offer(ctx context.Context, s model.State) (err error) {
	if k.offered == "" {
		created, err := dbca.Create(k.DatabaseDir, model.ClusterName(s.Cluster), time.Now())
		if err != nil {
			return err
		}
		k.offered = created
	}
	if errors.Is(k.submit(ctx, model.RequestAddCA, model.CARequest{Certificate: string(k.offered)}), model.ErrRefused) {
		err, k.offered = k.offered.RemoveKey(k.DatabaseDir), ""
	}
	return err
}

func (k *Keeper) submit(ctx context.Context, kind model.RequestKind, r model.CARequest) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return k.Request(ctx, model.Request{Kind: kind, Node: string(k.Self), By: k.Name, CA: r})
}
