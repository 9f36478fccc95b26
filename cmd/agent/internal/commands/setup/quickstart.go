package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/plan/judge"
	"ferryman/agent/rpc"
	"ferryman/agent/setup"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/dbhooks/engine"
	"ferryman/internal/pgbouncer"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// quickStart is one run of `ferryman quickstart`.
type quickStart struct {
	cli.Console
	quickstart.Request
	choice quickstart.Choice

	join, tokenFile, desiredFile string
	witness, dry, yes            bool

	cmd   *cobra.Command
	token identity.Token
	// previewed is set once the effects of the adoption have been shown.
	previewed bool
}

func quickstartCommand() *cobra.Command {
	var q quickStart
	c := &cobra.Command{Use: "quickstart {CLUSTER | --join HOST}", Args: cobra.MaximumNArgs(1),
		Short: "Create or join a cluster with this host's database (as root)",
		Long: `With CLUSTER, make this host the first node of a new cluster, and print a join token for each
of the other nodes. With --join, add this host to the cluster of HOST, which must have created
the token. The token is read from standard input or --token-file, and also fetches the
database's password and the secrets of its backups.

The command finds the installed database, shows what it will do and, on a terminal, asks for
confirmation. It writes ordinary configuration files, starts the agent, and waits until the
node is healthy. It is safe to repeat.

A database is never deleted. An unused one is moved aside. One that has data is adopted as the
primary, without a restart (--adopt), or moved aside (--replace-data). A replica keeps running.`,
		Example: `sudo ferryman quickstart orders --nodes 3
sudo ferryman quickstart --join n1
sudo ferryman quickstart cache --instance cache --port 7441 --unit redis-server`,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				q.Cluster = args[0]
			}
			q.cmd = c
			if err := q.checkUsage(); err != nil {
				return err
			}
			if err := q.prepareHost(c.Context()); err != nil || q.dry {
				return err
			}
			return q.With(c, q.finish)
		}}
	q.AddLocalFlags(c)
	f := c.Flags()
	f.StringVar(&q.join, "join", "", "join the cluster of this `host`, with an optional port")
	f.StringVar(&q.tokenFile, "token-file", "", "file that contains the join token (default: standard input)")
	f.IntVar(&q.Nodes, "nodes", 3, "number of database nodes of a new cluster")
	f.StringVar(&q.desiredFile, "desired", "", "`file` with the desired state of a new cluster; required for NDB Cluster")
	f.BoolVar(&q.TLS, "tls", true, "a new database accepts only TLS, with certificates that Ferryman issues; false allows plaintext")
	f.BoolVar(&q.Pooler, "pooler", false, "PostgreSQL: run PgBouncer on each host; install it there first")
	f.StringSliceVar(&q.AcceptVulnerabilities, "accept-vulnerability", nil, "with --pooler: run a PgBouncer that has this `CVE`")
	f.StringVar(&q.Name, "name", "", "name of this node (default: the host name)")
	f.StringVar(&q.Address, "address", "", "name or IP address by which the other hosts reach this one (default: detected)")
	f.Uint16Var(&q.Port, "port", 0, "port on which the agents reach this one; each instance needs its own (default: 7440)")
	f.StringVar(&q.Zone, "zone", "", "failure zone of this host, such as a rack or region")
	f.StringSliceVar(&q.Networks, "network", nil, "PostgreSQL: `subnets` of the other hosts, if they are not this host's")
	f.StringVar(&q.HealthListen, "health-listen", "", "`address` for the health checks of load balancers, such as :8008, or none")
	f.StringVar(&q.TelemetryListen, "telemetry-listen", "", "`address` for metrics, such as :7442, or none")
	f.StringSliceVar(&q.BackupDirs, "backup-directory", nil, "shared `directory` to which backups may be written")
	f.StringSliceVar(&q.Tablespaces, "tablespace", nil, "PostgreSQL: `directory` of a tablespace; pass it on every host")
	f.StringVar(&q.choice.Engine, "engine", "", "database engine (default: detected)")
	f.StringVar(&q.choice.Unit, "unit", "", "the database's systemd unit, if the host has several")
	f.StringSliceVar(&q.choice.Roles, "roles", nil, "NDB Cluster: the `roles` of this host, such as management,sql")
	f.BoolVar(&q.witness, "witness", false, "join as a witness, which votes but runs no database")
	f.BoolVar(&q.Adopt, "adopt", false, "make this host's database, which has data, the primary of the new cluster")
	f.BoolVar(&q.ReplaceData, "replace-data", false, "stop this host's database and move its data aside")
	f.BoolVar(&q.dry, "dry-run", false, "show what would be done without changing anything")
	f.BoolVarP(&q.yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (q *quickStart) checkUsage() error {
	changed := q.cmd.Flags().Changed
	q.TLS, q.NoTLS = q.TLS && changed("tls"), !q.TLS
	if q.Pooler {
		var err error
		if _, q.PoolerVersion, err = pgbouncer.Find(q.cmd.Context()); err != nil {
			return fmt.Errorf("%w: %w", model.ErrRefused, err)
		}
	} else if changed("accept-vulnerability") {
		return cli.Usage("--accept-vulnerability needs --pooler")
	}
	for _, network := range q.Networks {
		if _, err := netip.ParsePrefix(network); err != nil {
			return cli.Usage("--network %q: expected a subnet such as 10.1.0.0/16", network)
		}
	}
	switch joins := q.join != ""; {
	case joins == (q.Cluster != ""):
		return cli.Usage("name a new cluster, or pass --join HOST")
	case joins && (changed("nodes") || changed("desired") || q.Adopt || changed("tls") || q.Pooler):
		return cli.Usage("--nodes, --desired, --tls, --pooler and --adopt are for the first host only")
	case q.TLS && q.Adopt:
		return cli.Usage("--tls cannot be combined with --adopt, which keeps the server as it is; set database.tls.managed later")
	case !joins && (q.witness || changed("token-file")):
		return cli.Usage("--witness and --token-file need --join")
	case changed("nodes") && changed("desired"):
		return cli.Usage("--nodes cannot be combined with --desired, which has the number of nodes")
	case q.witness && (q.choice.Engine != "" || q.choice.Unit != "" || q.choice.Roles != nil || q.Networks != nil || q.ReplaceData ||
		q.HealthListen != "" || q.BackupDirs != nil || q.Tablespaces != nil):
		return cli.Usage("a witness runs no database, so the flags that describe one do not apply")
	case q.choice.Roles != nil && (q.choice.Unit != "" || q.ReplaceData):
		return cli.Usage("--unit and --replace-data cannot be combined with --roles")
	case os.Geteuid() != 0:
		return errors.New("quickstart: root is required to configure the host; run it with sudo")
	case !joins:
		return checkClusterName(q.Cluster)
	}
	return nil
}

// prepareHost shows the changes and makes them. The last one starts the agent.
func (q *quickStart) prepareHost(ctx context.Context) (err error) {
	q.Host, q.Out = quickstart.Local{}, q.cmd.ErrOrStderr()
	if q.ConfigPath, err = filepath.Abs(q.ConfigFile); err != nil {
		return err
	}
	changes := []engine.Change{q.Start()}
	enrolled, err := q.isEnrolled()
	if err == nil && !enrolled {
		if err = q.inspect(ctx); err == nil {
			q.Inherit() // only once, so that the operator sees all that is written
			changes, err = quickstart.Plan(q.Request)
		}
	}
	if err != nil {
		return model.TrimRefusal(err)
	}
	out := q.cmd.ErrOrStderr()
	if q.dry {
		out = q.cmd.OutOrStdout()
	}
	if q.Adopt {
		changes = append(changes, engine.Change{Description: "adopt the running database as the primary, without a restart"})
	}
	fmt.Fprintf(out, "On %s, this will:\n", q.Name)
	for _, change := range changes {
		fmt.Fprintln(out, "  "+change.Description)
	}
	if q.dry {
		return nil
	}
	if !q.yes && (!enrolled || !q.isActive(q.Instance().AgentUnit())) && !cli.Agreed(q.cmd, "Continue?") {
		return cli.ErrDeclined
	}
	if !enrolled { // before the token is used up
		if err := q.CheckPermissions(ctx); err != nil {
			return model.TrimRefusal(err)
		}
	}
	if in := q.Invitation; in != nil && in.HasSecrets && !q.witness {
		if err = q.fetchInvitation(ctx, true); err == nil {
			changes, err = quickstart.Plan(q.Request)
		}
	}
	for _, change := range changes {
		if err == nil && change.Apply != nil {
			err = q.Apply(ctx, change)
		}
	}
	if err != nil {
		return fmt.Errorf("quickstart: %w; fix the cause, and run the command again", err)
	}
	return nil
}

func (q *quickStart) isActive(unit string) bool {
	_, err := q.Host.Run(q.cmd.Context(), "", "", "systemctl", "is-active", unit)
	return err == nil
}

// isEnrolled reports whether an earlier run has obtained this node's certificate. If so, the agent
// manages the database, and quickstart must not touch it even if it looks unused.
func (q *quickStart) isEnrolled() (bool, error) {
	if quickstart.IsNewInstance(q.ConfigPath) {
		return false, nil
	}
	cfg, invalid := cli.LoadConfig(q.ConfigPath)
	if cfg.TLS.Dir == "" {
		return false, cli.InvalidInput(invalid)
	}
	cert, exists, err := ownCertificate(cfg.TLS.Dir, cfg.Node.Name)
	switch {
	case err != nil || !exists:
		return false, err
	case invalid != nil:
		return false, cli.InvalidInput(invalid)
	case q.Cluster != "" && model.ClusterName(cert.Cluster) != q.Cluster:
		return false, fmt.Errorf("%w: this host belongs to cluster %s", model.ErrConflict, cert.Cluster)
	}
	cli.Say(q.cmd, "%s already belongs to cluster %s, so its configuration stays as it is", cert.Node, cert.Cluster)
	for _, flag := range []string{"nodes", "desired", "name", "address", "port", "zone", "network", "unit", "roles", "witness",
		"tls", "pooler", "replace-data", "health-listen", "telemetry-listen", "backup-directory", "tablespace"} {
		if q.cmd.Flags().Changed(flag) {
			cli.Say(q.cmd, "warning: --%s has no effect now; to change the setting, edit the files that the first run wrote, "+
				"run `ferryman setup` and restart the agent", flag)
		}
	}
	q.Name, q.Base, q.Port = cfg.Node.Name, cfg, 0
	q.Address, _, _ = net.SplitHostPort(cfg.Node.Address) // valid, because the configuration is
	return true, nil
}

// inspect fills in the request with facts about the host and, for a joining node, the cluster.
func (q *quickStart) inspect(ctx context.Context) (err error) {
	if q.Base, err = quickstart.Base(q.ConfigPath); err != nil {
		return err
	}
	if q.Program, err = os.Executable(); err != nil {
		return err
	}
	if q.Neighbours, err = (setup.Host{Instance: q.Instance()}).Neighbours(); err != nil {
		return err
	}
	if q.Name = cmp.Or(q.Name, q.Base.Node.Name); q.Address == "" {
		if q.Address, err = quickstart.OwnAddress(ctx, q.Name); err != nil {
			return err
		}
	}
	if q.desiredFile != "" {
		if q.Desired, err = os.ReadFile(q.desiredFile); err != nil {
			return cli.Usage("--desired: %w", err)
		}
	}
	if q.join != "" {
		if err := q.meetCluster(ctx); err != nil || q.witness {
			return err
		}
	}
	if q.Engine, q.Services, err = quickstart.Detect("", q.choice); err != nil || q.Services[0].Examine == nil {
		return err
	}
	q.Running = q.isActive(q.Services[0].Unit)
	q.Measure(ctx)
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	q.Content, err = q.Services[0].Examine(ctx, func(_ context.Context, stdin string, argv ...string) (string, error) {
		return q.Host.Run(q.cmd.Context(), q.User(), stdin, argv...) // also used after the examination
	})
	undecided := q.join == "" && !q.Adopt && !q.ReplaceData && q.Content.Kind == engine.PrimaryData && q.Content.Unadoptable == ""
	if err == nil && undecided && !q.yes && cli.IsTerminal(q.cmd.InOrStdin()) {
		q.Adopt = cli.Agreed(q.cmd, "The database of "+q.Services[0].Unit+" has data. Adopt it as the cluster's primary?")
	}
	return err
}

func (q *quickStart) meetCluster(ctx context.Context) (err error) {
	if _, _, err := net.SplitHostPort(q.join); err != nil {
		q.join = net.JoinHostPort(q.join, q.PeerPort())
	}
	if q.Token == "" {
		if q.Token, err = readToken(q.cmd, q.tokenFile); err != nil {
			return err
		}
	}
	if q.token, err = identity.ParseToken(q.Token); err != nil {
		return cli.InvalidInput(err)
	}
	if err := q.fetchInvitation(ctx, false); err != nil {
		return err
	}
	if q.choice.Engine = cmp.Or(q.choice.Engine, q.Invitation.Engine); q.Invitation.Full && !q.witness {
		cli.Say(q.cmd, "warning: the cluster has all the nodes that it asks for; unless this host replaces a lost "+
			"one, first raise the number with `ferryman desired set nodes=N`")
	}
	return nil
}

func (q *quickStart) fetchInvitation(ctx context.Context, withSecrets bool) error {
	var tiers []string
	for _, s := range q.Services {
		if withSecrets {
			tiers = append(tiers, s.Tier)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	in, err := rpc.FetchInvitation(ctx, q.token, q.join, q.Name, tiers)
	q.Invitation = &in
	return err
}

// stalledAfter is how long the command waits for a node whose progress does not change.
const stalledAfter = 10 * time.Minute

// finish adopts the database if asked to, waits for the node, and invites the missing ones.
func (q *quickStart) finish(client *rpc.ControlClient) error {
	c := q.cmd
	if err := q.Within(c, func(ctx context.Context) error {
		return quickstart.AwaitAgent(ctx, q.Host, config.InstanceOf(q.ConfigFile).AgentUnit(), func() bool {
			_, err := client.Local(ctx)
			return err == nil
		})
	}); err != nil {
		return err
	}
	var last, shown string
	var changed, printed time.Time
	var refusal error
	r, err := q.Await(c, client, 0, func(r model.Report) (bool, error) {
		text, done := quickstart.Progress(r, q.Name)
		if q.Adopt && !r.State.Initialised && r.State.Accepted != nil {
			text = "the database is being adopted"
			if refusal = q.adopt(client, r); refusal != nil {
				text = "the database cannot be adopted yet: " + model.TrimRefusal(refusal).Error()
			}
		}
		if text != last {
			last, changed = text, time.Now()
		}
		if text != shown && (done || time.Since(printed) > quickstart.PauseBetween(shown, text)) {
			shown, printed = text, time.Now()
			cli.Say(c, "%s", text)
		}
		if refusal != nil && time.Since(changed) > q.Timeout || time.Since(changed) > stalledAfter {
			return true, fmt.Errorf("%s; the agent keeps running, so see `ferryman status`, fix the cause, and run the "+
				"command again", text)
		}
		return done, nil
	})
	if q.Adopt && !r.State.Initialised {
		cli.Say(c, "warning: the database has not been adopted, and will not start again after a stop or a reboot; run "+
			"`ferryman adopt %s%s`, or undo the setup with `systemctl disable --now %s; ferryman setup --remove%[2]s`",
			q.Name, q.Instance().Flag(), cli.AgentUnit(q.ConfigPath))
	}
	if q.Cluster == "" || err != nil && refusal == nil { // an adoption may need the replicas' agents
		return err
	}
	return errors.Join(q.inviteOthers(client, r.State), err)
}

func (q *quickStart) adopt(client *rpc.ControlClient, r model.Report) error {
	err := judge.CheckAdoptable(r, q.Name)
	if err == nil && !q.previewed {
		err = previewAdoption(q.Out, r, q.Name)
		q.previewed = err == nil
	}
	if err != nil {
		return err
	}
	return q.Submit(q.cmd, client, model.Request{Kind: model.RequestAdopt, Node: q.Name})
}

// inviteOthers prints the tokens, and nothing else, to standard output.
func (q *quickStart) inviteOthers(client *rpc.ControlClient, s model.State) error {
	missing, command := s.MissingNodes(), "sudo ferryman quickstart --join "+q.Address+q.Instance().Flag()
	if missing == 0 {
		return nil
	}
	if _, usual, _ := net.SplitHostPort(config.Default().Node.Listen); q.PeerPort() != usual {
		command += " --port " + q.PeerPort()
	}
	if q.choice.Unit != "" {
		command += " --unit " + q.choice.Unit
	}
	if len(s.Accepted.Document.Database.Roles) > 0 {
		command += " --roles ROLE,..."
	}
	cli.Say(q.cmd, "\nOn each of the other hosts, install the packages and run:\n  %s\nIt asks for one of these tokens. "+
		"They give access to the database, and are valid for an hour:", command)
	for range missing {
		err := q.Within(q.cmd, func(ctx context.Context) error {
			token, err := client.Token(ctx, rpc.TokenRequest{TTL: model.Duration(time.Hour), Secrets: true})
			if err == nil {
				_, err = fmt.Fprintln(q.cmd.OutOrStdout(), token)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
