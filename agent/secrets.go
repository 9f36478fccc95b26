package agent

import (
	"context"
	"errors"
	"fmt"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/internal/membership"
	"ferryman/agent/internal/secrets"
	"ferryman/agent/rpc"
	"ferryman/dbhooks"
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/nativebackup"
	"ferryman/model"
)

// newSecretsKeeper returns the keeper for the node's first service. A witness's does nothing.
func (n *node) newSecretsKeeper() *secrets.Rotator {
	var db config.Database
	var otherDirs []string
	for i, each := range n.cfg.All() {
		if i == 0 {
			db = each
		} else {
			otherDirs = append(otherDirs, each.DataDir)
		}
	}
	keeper := &secrets.Keeper{
		Exchange: &secrets.Exchange{
			Name: n.cfg.Node.Name, State: n.group.State, Dial: n.dialForSecrets, Log: n.log,
			Password:    func() (string, error) { return database.Password(db) },
			DatabaseDir: db.DataDir, BackupsDir: n.cfg.Backups.SecretsDir, Needs: builtin.UsesRepository,
		},
		Self: n.group.Self, Request: n.requestAtLeader, Changed: n.statusChanged, Inherit: n.inheritCA,
		IsCurrent: func(s model.State) bool { return n.caughtUp.Load() && n.trust.Trusts(s) },
		OtherDirs: otherDirs, Services: func() []model.ServiceStatus { return n.runner.Status().Services },
		Service: func() model.ServiceStatus {
			svc, _ := model.NodeStatus{Services: n.runner.Status().Services}.Service(db.Slot)
			return svc
		},
	}
	r := &secrets.Rotator{Keeper: keeper, TestS3Key: n.testS3Key, Escrowed: n.escrowedPassword,
		SetPassword: func(password string) error { return database.SetPassword(db, password) }}
	for _, svc := range n.services {
		if e, ok := svc.Engine.(interface{ ActivatePassword(context.Context) error }); ok {
			r.Activate = e.ActivatePassword
		}
	}
	keeper.Rotations = r.Follow
	return r
}

// testS3Key tests the secrets in dir with each repository that would use them.
func (n *node) testS3Key(ctx context.Context, dir string) error {
	s := n.group.State()
	if !n.trust.Trusts(s) {
		return errors.New("its agent cannot verify the signatures of the desired state")
	}
	err := errors.New("the cluster has no backups in S3")
	for _, b := range s.BackupSets() {
		if r := b.Policy.Repository; r.S3 != nil && r.Secrets == "" && b.Writable {
			if err = nativebackup.TestAccess(ctx, dbhooks.NewRepository(r, s.Cluster, dir)); err != nil {
				break
			}
		}
	}
	return err
}

func (n *node) sponsorHosts(ctx context.Context) {
	membership.Sponsor{Config: n.cfg, Server: n.apiServer(), State: n.group.State, Token: controlAPI{n}.Token, Log: n.log}.Run(ctx)
}

func (n *node) dialForSecrets(name, address string) (rpc.SecretsExchanger, error) {
	peer, err := n.group.Network.Peer(name, address)
	if exchanger, ok := peer.(rpc.SecretsExchanger); ok || err != nil {
		return exchanger, err
	}
	return nil, fmt.Errorf("exchange secrets with %s: %w", name, model.ErrUnsupported)
}

func (p peerAPI) ExchangeSecrets(ctx context.Context, req rpc.SecretsRequest) (rpc.SecretsReply, error) {
	return p.n.secrets.ExchangeSecrets(ctx, req)
}

func (c controlAPI) ShareSecrets(ctx context.Context, all rpc.Secrets) error {
	return c.n.secrets.ShareSecrets(ctx, all)
}

func (c controlAPI) RotateSecret(ctx context.Context, s rpc.NewSecret) error {
	return c.n.secrets.RotateSecret(ctx, s)
}
