package changes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

// returnTime is how long agents may take to notice that their poll of the lost server has failed.
const returnTime = time.Minute

// ClustersReattachCommand returns the command that completes `ferryman api-server restore`.
func ClustersReattachCommand() *cobra.Command {
	var loginFile string
	c := &cobra.Command{Use: "reattach", Short: "Give a restored api-server its clusters back", Args: cobra.NoArgs,
		Long: `Run this on your own computer after "ferryman api-server restore". It asks each cluster for which you
have a context for its desired state, and gives that to the server. Only replies with the context's
fingerprint count. It changes nothing on the hosts, needs no quorum, and is safe to repeat.`,
		Example: "ferryman clusters reattach --login new-login.json",
		RunE: func(c *cobra.Command, _ []string) error {
			login, err := loginOrContext(c, loginFile, cli.DefaultContext())
			if err != nil {
				return err
			}
			return reattachAll(c, login)
		}}
	c.Flags().StringVar(&loginFile, "login", "", "`file` with the output of \"ferryman api-server restore\" (default: the current context's server)")
	return c
}

func reattachAll(c *cobra.Command, login contexts.Context) error {
	server, err := source.NewClient(login.Remote())
	if err != nil {
		return err
	}
	saved, err := login.OfSameServer()
	if err != nil {
		return err
	}
	end := time.Now().Add(returnTime)
	var failures []error
	for _, to := range saved {
		if to.Cluster == "" || to.KeyFile == "" {
			continue
		}
		err := reattach(c, server, to)
		// The server knows no such cluster until one of its agents has connected.
		for (errors.Is(err, model.ErrUnsupported) || errors.Is(err, model.ErrUnavailable)) &&
			time.Now().Before(end) && wait.Sleep(c.Context(), time.Second) {
			err = reattach(c, server, to)
		}
		if errors.Is(err, model.ErrUnsupported) {
			err = fmt.Errorf("none of its agents has connected; check that they resolve the server's name to the new host, "+
				"or run `ferryman context remove %s` if the cluster is gone", to.Name)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("cluster %s: %w", to.Cluster, cli.ExplainServer(err)))
		}
	}
	var f fleet.Fleet
	failures = append(failures, cli.ExplainServer(server.Get(c.Context(), fleet.PathClusters, nil, &f)))
	for _, p := range f.Problems {
		if p.Code == unattended.ProblemUnattached {
			failures = append(failures, errors.New(p.Text))
		}
	}
	if err = errors.Join(failures...); err == nil && len(f.Clusters) == 0 {
		cli.Say(c, "no saved context names a cluster on %s", login.Server)
	}
	return err
}

func reattach(c *cobra.Command, server *source.Client, to contexts.Context) error {
	ctx, cancel := context.WithTimeout(c.Context(), unattended.Hold)
	defer cancel()
	path := "/clusters/" + to.Cluster
	var p unattended.Progress
	if err := server.Get(ctx, path+unattended.PathSetup, nil, &p); err != nil {
		return err
	} else if p.Desired != "" {
		cli.Say(c, "cluster %s is attached already", to.Cluster)
		return nil
	}
	agents, err := contexts.OpenTunnel(to, "", cli.DefaultTimeout)
	if err != nil {
		return err
	}
	client := rpc.NewTunnelClient(agents)
	local, err := client.Local(ctx)
	if err != nil {
		return err
	}
	r, err := client.ReportNow(ctx)
	if err != nil { // `ferryman recover` needs the server, so this cannot wait for a quorum
		r = model.Report{State: local.State}
		cli.Say(c, "warning: cluster %s has no reachable Raft leader, so one node's copy of the desired state is used", to.Cluster)
	}
	a, err := describeCluster(r)
	if err != nil {
		return err
	}
	a.Operators = local.Operators
	if a.Record, err = onhost.ServerRecord.Call(ctx, nil, client, onhost.None{}); errors.Is(err, model.ErrUnsupported) {
		err = nil // the recovery file has the records of older clusters
	}
	if err == nil {
		err = server.Exchange(ctx, http.MethodPut, path+unattended.PathReattach, unattended.Hold, a, nil)
	}
	if err == nil {
		cli.Say(c, "cluster %s is reattached, with generation %d of its desired state",
			render.PrintableLine(r.State.Cluster), r.State.Accepted.Document.Generation)
	}
	return err
}

// describeCluster returns a Reattachment without its Record.
func describeCluster(r model.Report) (a unattended.Reattachment, err error) {
	s := r.State
	if s.Accepted == nil {
		return a, errors.New("it has never accepted a desired state; stop its hosts, and create it again")
	}
	text := bytes.NewBuffer(s.Accepted.Envelope)
	if doc := s.Accepted.Document; text.Len() == 0 {
		if s.Accepted.Implicit {
			doc.Generation = 0
		}
		err = cli.WriteYAML(text, doc)
	}
	// Anything else would be a change, as when this version does not know one of its keys.
	if doc, invalid := source.Read(text.Bytes(), ""); cmp.Or(err, invalid) != nil || !source.IsAccepted(doc, *s.Accepted) {
		return a, errors.New("its desired state cannot be reproduced exactly; use the version of Ferryman that its agents run")
	}
	a.Desired, a.Term = text.String(), r.View.Term
	for _, h := range cmp.Or(r.View.Hosts.Provisioner, &model.ProvisionerStatus{}).Created {
		if a.UsedNames = append(a.UsedNames, h.Name); h.Stage == model.HostJoined {
			a.Joined = append(a.Joined, h)
		}
	}
	for _, m := range s.Members {
		a.UsedNames = append(a.UsedNames, m.Name)
	}
	for _, h := range s.RetiredHosts {
		a.UsedNames = append(a.UsedNames, h.Name)
	}
	for _, e := range s.Events {
		a.UsedNames = append(a.UsedNames, e.NodeName)
	}
	return a, nil
}
