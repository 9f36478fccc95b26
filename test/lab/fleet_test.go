//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// fleetServer serves orders, which Ansible installs on n1 to n3, and carts, which is on n4.
var fleetServer = map[string]string{
	"/etc/ferryman/api-server.yaml": `listen: 10.78.0.2:7480
clusters: {dir: /srv/clusters, tokens_dir: /etc/ferryman/tokens}
viewer: {token_file: /etc/ferryman/viewer-token}
`,
	"/srv/clusters/orders.yaml": "cluster: orders\ngeneration: 1\nnodes: 3\n" +
		"database: {engine: redis, tls: {managed: false}, failover: {mode: automatic}}\n",
	"/srv/clusters/carts.yaml":          "generation: 1\nnodes: 1\n",
	"/etc/ferryman/tokens/orders.token": "orders-secret",
	"/etc/ferryman/tokens/carts.token":  "carts-secret",
	"/etc/ferryman/viewer-token":        "viewer-secret",
}

const asViewer = " --api-server http://10.78.0.2:7480 --token-file /etc/ferryman/viewer-token"

// playbook returns a function that runs a sample playbook against the first n hosts.
func (s labCluster) playbook(t *testing.T, name string, n int) func(args ...string) (string, error) {
	dir := t.TempDir()
	script, err := filepath.Abs(s.script)
	inventory := "[orders]\n"
	for _, h := range labHosts[:n] {
		inventory += fmt.Sprintf("%s ferryman_address=%s zone=%[1]s\n", h, addressOf(h))
	}
	inventory += fmt.Sprintf(`[orders:vars]
ansible_python_interpreter=/usr/bin/python3
ansible_ssh_executable=%s/ssh
api_server=http://api:7480
api_token=orders-secret
backup_directory=/shared/backups
postgresql_package=postgresql-15
database_password=%s
ferryman_package=%s
`, dir, harness.Password, deb(t))
	// The hosts have no SSH server. The last two arguments of ssh are the host and the command.
	ssh := fmt.Sprintf("#!/bin/bash\nexec %q exec \"${@: -2:1}\" sh -c \"${@: -1}\"\n", script)
	if err := errors.Join(err, os.WriteFile(dir+"/inventory", []byte(inventory), 0o600),
		os.WriteFile(dir+"/ssh", []byte(ssh), 0o700)); err != nil {
		t.Fatal(err)
	}
	return func(args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "ansible-playbook",
			append([]string{"-i", dir + "/inventory", "../../configs/ansible/" + name}, args...)...)
		cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "ANSIBLE_HOME="+dir, "ANSIBLE_NOCOLOR=1",
			"ANSIBLE_PIPELINING=1", "ANSIBLE_SSH_TRANSFER_METHOD=piped", "ANSIBLE_SSH_ARGS=-C")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
}

var recap = regexp.MustCompile(`(?m)^(n\d) +: ok=\d+ +changed=(\d+)`)

// changedHosts returns the hosts that a run of Ansible changed, separated by spaces.
func changedHosts(t *testing.T, out string) string {
	t.Helper()
	rows := recap.FindAllStringSubmatch(out, -1)
	if len(rows) < 3 {
		t.Fatalf("the output has no recap of three hosts:\n%s", out)
	}
	var changed []string
	for _, row := range rows {
		if row[2] != "0" {
			changed = append(changed, row[1])
		}
	}
	return strings.Join(changed, " ")
}

// awaitServerOutput repeats a command on the api-server's host until it succeeds with matching
// output.
func (s labCluster) awaitServerOutput(t *testing.T, command, pattern string) {
	t.Helper()
	harness.Slow.Until(t, command, func() error {
		out, err := s.try("api", "sh", "-ec", command+asViewer)
		if err != nil || !regexp.MustCompile("(?m)"+pattern).MatchString(out) {
			return fmt.Errorf("got %v, want %q:\n%s", err, pattern, out)
		}
		return nil
	})
}

// converge runs the playbook and checks which hosts it changed.
func converge(t *testing.T, play func(...string) (string, error), changed string, args ...string) {
	t.Helper()
	out, err := play(args...)
	if err != nil || changedHosts(t, out) != changed {
		t.Fatalf("ansible-playbook %v: %v; want changes on %q:\n%s", args, err, changed, out)
	}
	if strings.Contains(out, "fm1.") || strings.Contains(out, "orders-secret") {
		t.Errorf("the output contains a token:\n%s", out)
	}
}

// TestAnsibleCreatesNoClusterByMistake runs the playbook in check mode, and on one host of three.
func TestAnsibleCreatesNoClusterByMistake(t *testing.T) {
	s := newLabCluster(t)
	play := s.playbook(t, "site.yml", 3)
	converge(t, play, "n1 n2 n3", "--check")
	s.run(t, "n1", "test ! -e /usr/bin/ferryman")
	if out, err := play("--limit", "n1"); err == nil || !strings.Contains(out, "not all of its hosts were checked") {
		t.Fatalf("a run on one host of three did not refuse to create a cluster: %v\n%s", err, out)
	}
}

// TestPostgreSQLWithAnsible reaches the cluster of docs/start/quick-start.md, and adds a host.
func TestPostgreSQLWithAnsible(t *testing.T) {
	s := newLabCluster(t)
	s.logUnitsOnFailure(t)
	play := s.playbook(t, "postgresql.yml", 3)
	s.run(t, "n3", "cd /; pg_ctlcluster 15 main status || pg_ctlcluster 15 main start; "+localPsql+"'create table kept ()'")
	if out, err := play(); err == nil || !strings.Contains(out, "may have data") || !strings.Contains(out, "not all of its hosts") {
		t.Fatalf("a host with data did not prevent the cluster: %v\n%s", err, out)
	}
	s.run(t, "n1", "test ! -e /etc/ferryman/agent.d/node.yaml; install -d -o postgres /shared/backups")
	s.run(t, "n3", "cd /; "+localPsql+"'drop table kept'")
	converge(t, play, "n1 n2 n3", "-v")
	s.run(t, "n2", quickRollouts)
	s.runBlock(t, "n2", productionCommands(t))
	(&productionTest{labCluster: s}).awaitCleanReview(t)

	s.ferryman(t, "n2", "desired set nodes=4")
	converge(t, s.playbook(t, "postgresql.yml", 4), "n4")
	s.run(t, "n4", `test -s /etc/ferryman/backup/encryption-key
		python3 -c 'import urllib.request as u; u.urlopen("http://localhost:7442/metrics")'
		python3 -c 'import socket; socket.create_connection(("localhost", 8008))'`)
	s.awaitVerifiedReplication(t)
}

// TestFleetWithAnsible installs one cluster with the Ansible role and another from the released
// package, and follows both through one api-server.
func TestFleetWithAnsible(t *testing.T) {
	s := newLabCluster(t)
	s.installAPIServer(t, fleetServer)
	s.run(t, "api", `cd /etc/ferryman && install -d -g ferryman -m 750 tokens && chmod -R a+rX /srv/clusters &&
		for f in api-server.yaml viewer-token tokens/*; do
			secret=$(cat $f) && echo "$secret" | install -g ferryman -m 640 /dev/stdin $f
		done && systemctl enable --now ferryman-api-server`)
	play := s.playbook(t, "site.yml", 3)

	t.Run("released agent", func(t *testing.T) {
		s.copy(t, "n4", "/srv/ferryman.deb", os.Getenv("FERRYMAN_RELEASED_DEB"))
		s.run(t, "n4", aptInstall+"/srv/ferryman.deb")
		s.put(t, "n4", map[string]string{"/etc/ferryman/token": "carts-secret",
			"/etc/ferryman/agent.yaml": `node: {name: NAME, address: "NAME:7440"}
source: {url: "http://api:7480/clusters/carts", token_file: /etc/ferryman/token}
database: {engine: demodb, address: "ADDRESS:7000", sync_replicas: 0}
`})
		s.run(t, "n4", "runuser -u ferryman -- ferryman init carts && systemctl start ferryman")
		s.awaitServerOutput(t, "ferryman clusters", `^carts +ok +available +demodb`)
		s.run(t, "api", `sed -i 's/generation: 1/generation: 2/' /srv/clusters/carts.yaml
		ferryman rollout status --cluster carts --generation 2 --timeout 2m`+asViewer)
	})
	if !t.Run("install", func(t *testing.T) {
		converge(t, play, "n1 n2 n3", "-v", "--diff")
		s.awaitServerOutput(t, "ferryman clusters orders --fail-on busy", `^orders +ok +available +redis .* 3/3 `)
	}) {
		return
	}
	t.Run("second run", func(t *testing.T) {
		const starts = "systemctl show --property=InvocationID ferryman redis-server"
		before := s.run(t, "n1", starts) + s.run(t, "n2", starts)
		converge(t, play, "")
		if after := s.run(t, "n1", starts) + s.run(t, "n2", starts); after != before {
			t.Errorf("the second run restarted something:\n%s\n%s", before, after)
		}
	})
	t.Run("history of a switchover", func(t *testing.T) {
		s.ferryman(t, "n1", "switchover")
		s.awaitServerOutput(t, "ferryman events --cluster orders", "switchover completed")
		s.run(t, "api", "systemctl restart ferryman-api-server")
		s.awaitServerOutput(t, `python3 -c 'import urllib.request as u; print(u.urlopen(u.Request(`+
			`"http://10.78.0.2:7480/api/v1/clusters/orders/history", `+
			`headers={"Authorization": "Bearer viewer-secret"})).read())'`, `"code":"switchover"`)
	})
}
