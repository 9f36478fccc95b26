package changes

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/effect"
	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

// await shows the progress until the cluster is ready for applications, and saves its CA.
func (k *clusterCreator) await() error {
	agents, err := contexts.OpenTunnel(k.context, "", cli.DefaultTimeout)
	if err != nil {
		return err
	}
	var watch effectWatch
	shown := map[string]time.Time{}
	say := func(text string) {
		if key := quickstart.WithoutFigures(text); time.Since(shown[key]) > time.Minute {
			shown[key] = time.Now()
			cli.Say(k.cmd, "%s", render.PrintableLine(text))
		}
	}
	for ; ; wait.Sleep(k.cmd.Context(), time.Second) {
		if k.cmd.Context().Err() != nil {
			return cli.Exitf(cli.ExitFailed, "interrupted; the creation continues, and the same command waits for it again")
		}
		p, r, err := k.observe()
		if err != nil {
			say(err.Error())
			continue
		} else if p.Interrupted {
			say("a restart of the api-server has interrupted the first host's creation; requesting another")
			if err := k.sendOrder(); err != nil {
				return err
			}
			continue
		} else if p.Failure != "" {
			return fmt.Errorf("%s; fix the cause, and repeat the command", render.PrintableLine(p.Failure))
		}
		for _, name := range slices.Sorted(maps.Keys(p.Hosts)) {
			if _, member := r.State.Member(name); !member {
				say(name + " " + p.Hosts[name])
			}
		}
		// Anyone with the cluster's token can answer. It is new, so the first reply is the safest.
		if p.ID != "" {
			_, _, err = agents.Greet(k.cmd.Context())
		}
		if part := r.State.Rollout.Part(model.PartDatabase); part.Status == model.PartHalted && err == nil {
			if awaitsCorrection(p, r.State) {
				say("waiting for the rollout of the corrected desired state")
				continue
			}
			return cli.Exitf(cli.ExitFailed, "the rollout is halted: %s\ncorrect that with `ferryman desired set --context %s`, "+
				"and repeat the command", model.Brief(part.Reason), k.name)
		}
		if why := whyNotReady(r); why != "" {
			if _, err := watch.observe(r, func(g effect.Gap) bool { return g.String() == why }); err != nil {
				return fmt.Errorf("%w; then repeat the command", err)
			}
			say(why)
			continue
		} else if errors.Is(err, remote.ErrOtherCluster) || errors.Is(err, model.ErrRefused) {
			return cli.ExplainServer(err)
		} else if err != nil {
			say("waiting for the cluster's fingerprint: " + err.Error())
			continue
		}
		if len(p.Kept) > 0 {
			cli.Say(k.cmd, "these older hosts are kept, because they may have the only copy of some writes: %s; keep "+
				"them stopped; once you have checked that, `ferryman hosts release HOST` destroys one", render.PrintableLine(strings.Join(p.Kept, ", ")))
		}
		if err := contexts.Save(k.context); err != nil {
			return err
		}
		cli.Say(k.cmd, "cluster %s is ready, and is the current context", render.PrintableLine(p.ID))
		if p.OtherPassword && k.fromBackups {
			cli.Say(k.cmd, "the cluster has kept its last password, which is not the one in %s-password", k.name)
		}
		if ca := r.State.DatabaseCA; ca != nil && !r.State.Topology.HasTLS() { // no client needs that one
			if old, err := os.ReadFile(k.name + "-ca.pem"); err == nil && !strings.Contains(string(old), ca.Current) {
				cli.Say(k.cmd, "the cluster's CA was not in %s-ca.pem; give the applications the new file", k.name)
			}
			return atomicfile.Write(k.name+"-ca.pem", []byte(strings.Join(ca.Trusted(), "")), 0o644)
		}
		return nil
	}
}

// awaitsCorrection reports whether the api-server has a newer desired state than the rollout in s,
// and the cluster has not rejected it.
func awaitsCorrection(p unattended.Progress, s model.State) bool {
	doc, _ := source.Parse([]byte(p.Desired), "") // the server has validated it
	return doc.Generation > s.Rollout.Generation && (s.Refused == nil || s.Refused.At.Before(s.Rollout.Opened))
}

// observe returns the progress and, once the new cluster has sent one, its report.
func (k *clusterCreator) observe() (p unattended.Progress, r model.Report, err error) {
	if p, err = k.progress(); err != nil || p.ID == "" {
		return p, r, err
	}
	r, err = k.lastReport()
	return p, r, err
}

// lastReport returns the report that the api-server has under the cluster's name, if any.
func (k *clusterCreator) lastReport() (r model.Report, err error) {
	var c fleet.Cluster
	if err = k.server.Get(k.cmd.Context(), fleet.PathClusters+"/"+k.name, nil, &c); err == nil && len(c.Report) > 0 {
		err = json.Unmarshal(c.Report, &r)
	}
	return r, err
}

// whyNotReady returns what a new cluster is waiting for, or "".
func whyNotReady(r model.Report) string {
	s := r.State
	switch hosts := r.View.Hosts.Provisioner; {
	case s.Cluster == "":
		return "waiting for the first host"
	case s.Accepted == nil && s.Refused != nil:
		return "the desired state was rejected: " + s.Refused.Reason
	case hosts != nil && hosts.Problem != "":
		return hosts.Problem
	case s.Accepted == nil || s.MissingNodes() > 0:
		return "waiting for the other hosts"
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if text, done := quickstart.Progress(r, s.Members[id].Name); !done {
			return text
		}
	}
	w, backups := assess.Writes(r), assess.BackupsOf(r, false)
	switch {
	case w.Status != model.WritesAvailable:
		return "the database accepts no writes yet: " + w.Reason
	case backups != nil && len(backups.Problems) > 0:
		return backups.Problems[0]
	case backups != nil && (backups.Last == nil || backups.Verified == nil && backups.Checked == nil && s.BackupPolicy().VerifyEvery != model.Never):
		return "waiting for the first backup and its test restore"
	}
	for _, g := range effect.Gaps(r) {
		if g.Key != "database.failover.mode" || len(s.Members) >= 3 { // a small cluster is ready without
			return g.String()
		}
	}
	return ""
}
