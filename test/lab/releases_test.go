//go:build lab

package lab

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// releaseTest is a Redis cluster for database upgrades that accepts only signed desired states.
type releaseTest struct {
	redisCluster
	database   databaseUnit
	generation uint64
	restarts   int
	agent      string // the release entry of the desired agent; empty for the installed one
}

// setUpSigning creates a signing key, calls publish, and starts the api-server. It returns the
// files for each database host, including the public key.
func (p *releaseTest) setUpSigning(t *testing.T, publish func()) map[string]string {
	t.Helper()
	server := maps.Clone(serverFiles)
	server["/etc/ferryman/api-server.yaml"] = strings.ReplaceAll(server["/etc/ferryman/api-server.yaml"], "desired.yaml", "desired.json")
	p.installAPIServer(t, server)
	p.run(t, "api", "cd /etc/ferryman; ferryman desired keygen --out release >/dev/null")
	publish()
	p.run(t, "api", startServer)
	key, err := os.ReadFile(filepath.Join(p.lab(t, "root", "api"), "/etc/ferryman/release.pub"))
	if err != nil {
		t.Fatal(err)
	}
	files := maps.Clone(hostFiles)
	files["/etc/ferryman/release.pub"] = string(key)
	files["/etc/ferryman/agent.d/trust.yaml"] = "source: {trusted_keys: [/etc/ferryman/release.pub]}\n"
	return files
}

// signAndPublish signs and publishes a desired state with this database version and these entries
// under releases.
func (p *releaseTest) signAndPublish(t *testing.T, version, releases string) {
	t.Helper()
	p.generation++
	agent := ""
	if release, _, ok := strings.Cut(p.agent, ":"); ok {
		agent = fmt.Sprintf("agent: {version: %s}", strings.TrimPrefix(release, "ferryman/"))
	}
	p.put(t, "api", map[string]string{"/etc/ferryman/desired.yaml": fmt.Sprintf(`
cluster: orders
generation: %d
nodes: %d
database: {engine: redis, tls: {managed: false}, version: %s, restartGeneration: %d, failover: {mode: automatic}}
%s
rollout: {canary: 0, minHealthy: 2s}
releases:
%s  %s
`, p.generation, len(labHosts), version, p.restarts, agent, releases, p.agent)})
	p.run(t, "api", "cd /etc/ferryman && ferryman desired sign --key release desired.yaml >next.json && mv next.json desired.json")
}

// awaitPublished waits until the rollout of the last published generation has begun and the report
// satisfies f.
func (p *releaseTest) awaitPublished(t *testing.T, what string, f harness.Condition) model.Report {
	t.Helper()
	return p.awaitWith(t, harness.Fast, what, func(r model.Report) error {
		if r.State.Rollout == nil || r.State.Rollout.Generation != p.generation {
			return fmt.Errorf("the rollout of generation %d has not begun", p.generation)
		}
		return f(r)
	})
}

func (p *releaseTest) awaitRollout(t *testing.T, status model.PartStatus) model.Report {
	t.Helper()
	return p.awaitPublished(t, "the rollout is "+string(status), harness.RolloutIs(model.PartDatabase, status))
}

// databaseUnit inspects the database's systemd unit and installed software on every host.
type databaseUnit struct {
	cluster          labCluster
	unit             string
	installedCommand string // prints what a host has installed
}

// agentStarts counts each agent's finished start steps after the given step.
func agentStarts(r model.Report, since uint64) map[string]int {
	out := map[string]int{}
	for _, st := range r.State.Steps {
		if st.ID > since && st.Op == model.OpStart && !st.Open() {
			out[harness.NameOf(r, st.Node)]++
		}
	}
	return out
}

// expectStarts returns a function that computes how often systemd should have started each
// database: the count so far, plus the agents' later start steps.
func (p *releaseTest) expectStarts(t *testing.T) func() map[string]int {
	t.Helper()
	counted, last := p.database.startCounts(t), p.lastStep(t)
	return func() map[string]int {
		t.Helper()
		for h, n := range agentStarts(p.awaitHealthy(t), last) {
			counted[h] += n
		}
		return counted
	}
}

// installState returns what a refused rollout must not change on each host: the database process,
// its number of starts, and the installed software.
func (u databaseUnit) installState(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, h := range labHosts {
		out[h] = u.cluster.run(t, h, fmt.Sprintf("systemctl show --value --property=InvocationID %s; %s; %s", u.unit, u.countStartsCommand(), u.installedCommand))
	}
	return out
}

// startCounts returns how often systemd has started each database.
func (u databaseUnit) startCounts(t *testing.T) map[string]int {
	t.Helper()
	out := map[string]int{}
	for _, h := range labHosts {
		n := 0
		if _, err := fmt.Sscan(u.cluster.run(t, h, u.countStartsCommand()), &n); err != nil {
			t.Fatal(err)
		}
		out[h] = n
	}
	return out
}

func (u databaseUnit) countStartsCommand() string {
	return "journalctl --no-pager --output=cat --unit=" + u.unit + ignoreTornJournal + " | grep -c ^Started"
}
