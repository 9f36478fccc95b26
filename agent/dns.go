package agent

import (
	"context"
	"time"

	"ferryman/agent/cluster"
	"ferryman/agent/config"
	"ferryman/agent/internal/notify"
	"ferryman/model"
	"ferryman/systemd"
)

// publishNames keeps the cluster's DNS names up to date during one term as the leader.
func (n *node) publishNames(ctx context.Context, l cluster.Leader) {
	n.dns.Run(ctx, func(ctx context.Context) error {
		_, err := l.Barrier(ctx)
		return err
	})
}

// dnsProblem returns why this node could not update the names as the leader, or "".
func (n *node) dnsProblem() string {
	if len(n.group.State().DNSPolicy().Names()) > 0 {
		if err := notify.DNSBackend(n.cfg.DNS).Check(); err != nil {
			return "as the Raft leader, this node could not update the cluster's DNS names: " + err.Error()
		}
	}
	return ""
}

// reportStop lets the leader tell a stop of the agent from a shutdown of its host.
// Only the latter is worth a switchover with costs, keeps the lease, and stops the pooler.
func (n *node) reportStop() {
	if stays, known := n.hostStaysUp(); known {
		if n.databasesStay.Store(stays); !stays {
			n.pooler.AnnounceShutdown()
		} else {
			n.host.ignoreUnitOrder()
		}
	}
	n.stopping.Store(true)
	n.board.Refresh()
}

// hostStaysUp reports whether systemd is sure that the host is not shutting down. known is false if
// systemd does not run the databases.
func (n *node) hostStaysUp() (stays, known bool) {
	if n.host == nil {
		return false, false
	}
	bus, ok := n.host.units.(*systemd.Bus)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return ok && bus.HostStaysUp(ctx), ok
}

// RemoveDNSNames deletes the names of the stopped cluster that r describes, and returns them.
func RemoveDNSNames(ctx context.Context, cfg config.DNS, r model.Report) ([]string, error) {
	return notify.DNSBackend(cfg).RemoveNames(ctx, r)
}
