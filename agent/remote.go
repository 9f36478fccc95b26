package agent

import (
	"maps"
	"time"

	"ferryman/agent/internal/desired"
	"ferryman/agent/internal/remotectl"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/model"
)

// apiServer returns the settings for this node's requests to the api-server.
func (n *node) apiServer() source.Remote {
	r := desired.Remote(n.cfg.Source)
	r.Member = &source.Member{ID: n.self.ID, Recovered: func() time.Time { return n.group.State().RecoveredAt() },
		Removed: func() {
			// A server whose desired states need signatures must not be able to stop a database.
			if s := n.cfg.Source; s.IssueJoinTokens || len(s.TrustedKeys) == 0 && !s.IsForgeable() {
				n.removal.Removed("the api-server")
			}
		}}
	return r
}

// openRemote prepares the commands through the api-server. It connects to nothing yet.
func (n *node) openRemote() (err error) {
	n.remote = &remotectl.Server{
		Node: n.cfg.Node.Name, Witness: n.cfg.Node.Witness, Methods: rpc.TunnelMethods(controlAPI{n}),
		State: n.group.State, Request: controlAPI{n}.Request, Log: n.log,
		HasLeader: func() bool { return n.group.Raft.Status().LeaderID != "" },
		Status:    func() model.NodeStatus { return model.NodeStatus{ID: n.self.ID, Services: n.runner.Status().Services} },
	}
	n.remote.Methods[MethodSurvey] = rpc.TunnelMethod{Serve: n.surveyForRecovery}
	n.remote.Methods[MethodRecover] = rpc.TunnelMethod{Serve: n.acceptRecovery}
	maps.Copy(n.remote.Methods, n.deps.HostMethods)
	for _, key := range n.cfg.Remote.OperatorKeys {
		n.remote.Keys = append(n.remote.Keys, model.OperatorKey(key))
	}
	if n.cfg.Source.URL != "" && n.deps.Source == nil && n.deps.Hosts == nil {
		n.remote.API, err = source.NewClient(n.apiServer())
	}
	return err
}
