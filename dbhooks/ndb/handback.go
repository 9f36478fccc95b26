package ndb

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/internal/engines/handback"
)

// The files that a node uses after a hand-back, that is, once Ferryman no longer manages it.
const (
	standaloneOptions = "standalone.cnf"
	standaloneClient  = "standalone-client.cnf"
	standaloneConfig  = "standalone-config.ini"
	standaloneREST    = "standalone-rest.json"
)

// planStart sets p.Start to the command with which Ferryman would start the node. It stays nil for
// an unused service, and for an adopted process, whose unit still has its original command.
func (s *service) planStart(ctx context.Context, p *handback.Plan, e dbhooks.Engine) (snapshot, error) {
	v, err := s.snapshot()
	switch {
	case err != nil:
		return v, err
	case v.incomplete:
		return v, errors.New("a restore has not finished; complete it first")
	case !v.running() && (v.self.ID == 0 || !v.self.Runs()):
		p.Unused = true
		return v, nil
	case !v.running():
		return v, fmt.Errorf("the %s node is not running; start its unit first", s.role)
	case !s.isOwn(v.process.args):
		p.Note("the %s node has not restarted since its adoption, so its unit keeps its own command and "+
			"files; check that they have the parameters of the desired state", s.role)
		return v, nil
	}
	command, err := e.Command(ctx, p.Home) // it changes nothing while the node is running
	if err != nil {
		return v, err
	}
	rename := strings.NewReplacer(s.path(optionFile), s.path(standaloneOptions),
		s.path(restConfigFile), s.path(standaloneREST))
	p.Start, p.UsesOldPaths = []string{p.Program(command.Exec[0])}, true
	for _, arg := range command.Exec[1:] {
		if !strings.HasPrefix(arg, "--nowait-nodes=") { // consent to a partial start is for one start
			p.Start = append(p.Start, rename.Replace(arg))
		}
	}
	return v, nil
}

func (s *service) planOptions(p *handback.Plan, text []byte) {
	if p.Start == nil {
		return
	}
	p.Uses("the configuration of the "+s.role+" node", string(text))
	text = bytes.Replace(text, []byte(optionsHeader), []byte("# Written by `ferryman hand-back`.\n"), 1)
	p.Write(s.path(standaloneOptions), text, 0o600, "the options of the "+s.role+" node")
}

// PlanHandBack implements handback.Engine. The node goes on starting from its configuration cache,
// because the management nodes exit if their configurations differ.
func (m *managementNode) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	v, err := m.planStart(ctx, p, m)
	if err != nil || v.self.ID == 0 || p.Unused {
		return err
	}
	if p.Start != nil && len(m.cachedFiles()) == 0 {
		return errors.New("the management node has not confirmed its configuration; start the other one first")
	}
	m.planOptions(p, m.formatOptions(nil))
	_, text, err := m.desiredConfig(v)
	p.Uses("config.ini", string(text))
	p.Write(m.path(standaloneConfig), text, 0o600, "the cluster's config.ini")
	p.Note("to change the cluster's configuration, edit %s and start ndb_mgmd once with --reload and "+
		"--config-file", m.path(standaloneConfig))
	return err
}

// PlanHandBack implements handback.Engine.
func (d *dataNode) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	v, err := d.planStart(ctx, p, d)
	if err != nil || p.Start == nil {
		return err
	}
	d.planOptions(p, d.formatOptions(nil))
	client, err := d.tool(p.Home, "ndb_mgm")
	if err != nil {
		p.Note("the data node will be stopped with a signal, which aborts its transactions: %v", err)
		return nil
	}
	p.Stop = []string{p.Program(client), "--defaults-file=" + d.path(standaloneOptions), "--connect-retries=1",
		"--ndb-connectstring=" + v.connectString(), "-e", strconv.Itoa(v.self.ID) + " STOP"}
	return nil
}

// PlanHandBack implements handback.Engine.
func (s *sqlNode) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	v, err := s.planStart(ctx, p, s)
	if err != nil || p.Unused {
		return err
	}
	s.planOptions(p, s.options(v.stored.Parameters))
	// Save the password: it may exist only in password_file, which purging Ferryman deletes.
	p.Write(s.path(standaloneClient), fmt.Appendf(nil, "[client]\nuser=%s\npassword=%s\nsocket=%s\n",
		quoteOption(s.username()), quoteOption(s.cfg.CurrentPassword()), quoteOption(s.socket())),
		0o600, "the password of the account "+s.username())
	return nil
}

// PlanHandBack implements handback.Engine.
func (r *restServer) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	if _, err := r.planStart(ctx, p, r); err != nil || !slices.Contains(p.Start, r.path(standaloneREST)) {
		return err
	}
	text, err := os.ReadFile(r.path(restConfigFile))
	p.Uses("the configuration of the REST server", string(text))
	p.Write(r.path(standaloneREST), text, 0o600, "the configuration of the REST server")
	return err
}
