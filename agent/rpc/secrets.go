package rpc

import "context"

// SecretsExchanger passes secrets between members that know the database's password. A Peer may
// implement it, and PeerClient does.
type SecretsExchanger interface {
	ExchangeSecrets(context.Context, SecretsRequest) (SecretsReply, error)
}

// SecretsRequest fetches or delivers secrets. One with only a Proof tests the other member.
type SecretsRequest struct {
	Proof []byte `json:"proof"`
	// Authority is a database CA, in PEM format, whose key the caller wants.
	Authority string `json:"authority,omitempty"`
	// Backups are for the other member to store.
	Backups []BackupSecret `json:"backups,omitempty"`
}

// SecretsReply proves that its sender knows the password too.
type SecretsReply struct {
	Proof []byte `json:"proof"`
	Key   []byte `json:"key,omitempty"`
}

// ExchangeSecrets implements SecretsExchanger.
func (p *PeerClient) ExchangeSecrets(ctx context.Context, req SecretsRequest) (SecretsReply, error) {
	return invoke[SecretsReply](ctx, p.caller, callExchange, req)
}

// SecretsSharer gives secrets of the backups to all database hosts, including its own. A Control
// may implement it.
type SecretsSharer interface {
	ShareSecrets(context.Context, Secrets) error
}

// ShareSecrets implements SecretsSharer.
func (c *ControlClient) ShareSecrets(ctx context.Context, secrets Secrets) error {
	_, err := ask[none](ctx, c, callShare, secrets)
	return err
}
