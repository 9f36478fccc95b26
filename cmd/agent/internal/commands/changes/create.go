package changes

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// clusterCreator is one run of `ferryman clusters create`.
type clusterCreator struct {
	name, loginFile, engine, template string
	nodes                             int
	zones, assignments                []string
	settings                          unattended.Settings
	location                          string
	backups                           backupsEnabler
	dns                               config.DNS
	fromBackups, noWait, pooler       bool
	costs                             cli.Costs

	cmd     *cobra.Command
	context contexts.Context
	login   contexts.Context // as saved, before it was renamed for the cluster
	order   unattended.Order
	// copied is the desired state that `clusters copy` has derived from that of its source.
	copied string
	// cluster reaches the routes below the cluster's URL, and server the read API.
	cluster, server *source.Client
}

// ClustersCreateCommand returns `ferryman clusters create`.
func ClustersCreateCommand() *cobra.Command {
	var k clusterCreator
	c := &cobra.Command{Use: "create CLUSTER", Short: "Create a production cluster on hosts that set themselves up",
		Args: cobra.ExactArgs(1),
		Long: `Have an api-server create the hosts of a new cluster, with automatic failover, TLS, backups and,
for PostgreSQL, synchronous replication. Then wait until the first backup has passed a test
restore. Run it on your own computer; it saves a context for the other commands.

It writes CLUSTER-backup-key, CLUSTER-password and CLUSTER-ca.pem to the current directory.
KEEP THE KEY: without it, no backup can be read. With these files, it is safe to repeat.

--from-backups replaces a lost cluster, and keeps its desired state, operators, CA and password.
It shows the restore point first. Later writes are lost, which a script must confirm with
--accept lost-writes; if a host survives, "ferryman recover" keeps them. The old cluster's token
is revoked, and its hosts are kept. It also restores a deleted cluster from CLUSTER-desired.yaml.`,
		Example: `ferryman clusters create orders --login login.json --engine postgresql --template small --zones a,b,c --backups /mnt/backups
ferryman clusters create orders --from-backups`,
		RunE: func(c *cobra.Command, args []string) error {
			k.cmd, k.name = c, args[0]
			if err := k.checkUsage(); err != nil {
				return err
			}
			return k.run()
		}}
	f := c.Flags()
	k.addFlags(c)
	f.StringVar(&k.engine, "engine", "", "database engine: postgresql, redis or ndb")
	f.IntVar(&k.nodes, "nodes", 0, "number of hosts (default: 3, or 4 for NDB Cluster)")
	f.BoolVar(&k.pooler, "pooler", false, "PostgreSQL: install and run PgBouncer on each host, under the DNS name CLUSTER-pool")
	f.BoolVar(&k.fromBackups, "from-backups", false, "restore the backups of a lost cluster with this name")
	k.costs.AddFlags(c, "with --from-backups: confirm that the old cluster is stopped")
	f.BoolVar(&k.noWait, "no-wait", false, "return once the first host has been requested")
	return c
}

// addFlags adds the flags that `clusters copy` has too.
func (k *clusterCreator) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&k.loginFile, "login", "", "`file` with the output of \"ferryman api-server setup\" (default: the current context's server)")
	f.StringVar(&k.settings.Package, "package", "", "the database's package, such as postgresql-17 (default: the image's, or the distribution's)")
	f.StringVar(&k.template, "template", "", "`name` of the hosts' size and image, for the provisioner")
	f.StringSliceVar(&k.zones, "zones", nil, "`zones` over which the hosts are spread")
	f.StringSliceVar(&k.settings.Networks, "network", nil, "`subnets` of the hosts, if there are several, or a host has several addresses")
	f.StringVar(&k.location, "backups", "", "`repository`: s3://BUCKET[/PREFIX], or a directory that the hosts share")
	k.backups.addRepositoryFlags(c)
	f.StringVar(&k.dns.Zone, "dns-zone", "", "`zone` for the names CLUSTER, of the primary, and CLUSTER-all")
	f.StringVar(&k.dns.Server, "dns-server", "", "`host:port` of the name server that accepts updates of that zone")
	f.StringVar(&k.dns.KeyFile, "dns-key-file", "", "`file` with the TSIG key for those updates, or with the hook's token")
	f.StringVar(&k.dns.Hook, "dns-hook", "", "a `script` that updates the names instead; it is copied to the hosts")
	f.StringArrayVar(&k.assignments, "set", nil, "`KEY=VALUE` in the desired state, as for \"ferryman desired set\"")
}

func (k *clusterCreator) checkUsage() error {
	for _, network := range k.settings.Networks {
		if _, err := netip.ParsePrefix(network); err != nil {
			return cli.Usage("--network %q: expected a subnet such as 10.1.0.0/16", network)
		}
	}
	d, hasUpdater := k.dns, k.dns.Server != "" || k.dns.Hook != ""
	switch {
	case !identity.ValidName(k.name) || !source.ValidName(k.name):
		return cli.Usage("cluster name %q: use letters and digits, separated by single -, _ or . characters", k.name)
	case builtin.Resolve(k.engine).Installed == nil && (k.engine != "" || !k.fromBackups):
		return cli.Usage("--engine must name a built-in engine, such as postgresql, redis or ndb")
	case k.location == "" && !k.fromBackups && k.copied == "":
		return cli.Usage("--backups is required")
	case hasUpdater != (d.Zone != "") || d.Hook == "" && (d.Server == "") != (d.KeyFile == "") || d.Server != "" && d.Hook != "":
		return cli.Usage("--dns-zone needs either --dns-server and --dns-key-file, or --dns-hook")
	}
	return nil
}

func (k *clusterCreator) run() error {
	if err := k.connect(); err != nil {
		return err
	}
	p, err := k.progress()
	if err != nil {
		return err
	}
	isNew := p.Desired == "" && !k.fromBackups
	if isNew {
		if err := k.checkIsNew(); err != nil {
			return err
		}
	}
	order := &k.order
	if order.Desired, order.Replaces, err = k.desiredState(p); err != nil {
		return err
	}
	doc, err := source.Parse([]byte(order.Desired), "the desired state")
	if err == nil && (p.ID == "" || order.Desired != p.Desired) { // a new cluster would reject it
		err = state.CheckApplicable(model.State{}, model.View{}, doc)
	}
	if err != nil {
		return cli.InvalidInput(err)
	}
	if name, known := k.settings.Package, builtin.Resolve(doc.Database.Engine).ServerPackage; name != "" &&
		(known == nil || !known.MatchString(name)) {
		return cli.Usage("--package %q is not a server package of engine %s; extensions belong in database.packages",
			name, doc.Database.Engine)
	}
	if order.Settings, err = k.hostSettings(p); err != nil {
		return err
	}
	if old, _ := source.Parse([]byte(p.Desired), ""); k.fromBackups && old.Backups != nil { // there may be none
		k.rememberCA(p, old.Backups.Repository)
	}
	resumes := p.Incomplete && order.Replaces == p.Former
	if k.fromBackups && !resumes {
		if err := k.confirmReplacement(p, order.Replaces); err != nil {
			return err
		}
	}
	if isNew {
		if err := k.succeedDeleted(doc); err != nil {
			return err
		}
	}
	if order.Secrets, err = k.secrets(doc, p.ID != "" && !k.fromBackups); err != nil {
		return err
	}
	if err := k.sendOrder(); err != nil {
		return err
	}
	if p.ID != "" && order.Replaces != p.ID {
		cli.Say(k.cmd, "cluster %s exists, so it stays as it is; `ferryman desired set` changes it", p.ID)
	} else if err := k.context.Remember(contexts.Known{}); err != nil { // the new cluster has another key
		return err
	}
	// The context helps to diagnose a failure, but only success makes it current or replaces one.
	if _, err := contexts.Load(k.name); err != nil {
		if err := contexts.Store(k.context); err != nil {
			return err
		}
	}
	cli.Say(k.cmd, "KEEP A COPY of %s: without it, no backup can be read", k.backups.keyFile)
	if k.noWait {
		cli.Say(k.cmd, "repeat the command without --no-wait soon, so that it learns the cluster's fingerprint")
		return contexts.Save(k.context)
	}
	return k.await()
}

// rememberCA uses the CA with which the cluster of p reached its repository for that S3 service.
func (k *clusterCreator) rememberCA(p unattended.Progress, r model.Repository) {
	if r.S3 != nil {
		k.backups.knownCAs = map[string]string{r.S3.Endpoint: p.BackupsCA}
	}
}

// connect prepares the context, whose files it stores with the user's other settings.
func (k *clusterCreator) connect() (err error) {
	if k.cluster != nil {
		return nil
	}
	if k.context, err = loginOrContext(k.cmd, k.loginFile, cmp.Or(k.context.Name, cli.DefaultContext(), k.name)); err != nil {
		return err
	}
	k.login = k.context
	k.context.Name, k.context.Cluster = k.name, k.name
	remote := k.context.Remote()
	if k.server, err = source.NewClient(remote); err != nil {
		return err
	}
	remote.URL = strings.TrimRight(remote.URL, "/") + "/clusters/" + k.name
	k.settings.URL = remote.URL
	k.cluster, err = source.NewClient(remote)
	return err
}

func (k *clusterCreator) progress() (p unattended.Progress, err error) {
	err = retryWhileUnavailable(k.cmd, func(ctx context.Context) error { return k.cluster.Get(ctx, unattended.PathSetup, nil, &p) })
	return p, explainRejection(k.login, err)
}

// checkIsNew refuses to create a cluster that the server does not know under an invalid name, or
// under that of one which this user has reached there before.
func (k *clusterCreator) checkIsNew() error {
	if err := unattended.CheckClusterName(k.name); err != nil {
		return cli.Usage("%w", err)
	}
	if saved, err := contexts.Load(k.name); err != nil || !k.isSameCluster(saved) {
		return nil
	}
	known, err := k.context.Known()
	if known.Cluster != "" {
		return fmt.Errorf("%w: the api-server does not know cluster %s, which may still be running; if the server was "+
			"lost, see `ferryman api-server restore --help`; if the cluster is gone, run `ferryman context remove %s`",
			model.ErrConflict, known.Cluster, k.name)
	}
	return err
}

func (k *clusterCreator) isSameCluster(c contexts.Context) bool {
	return strings.TrimRight(c.Server, "/") == strings.TrimRight(k.context.Server, "/") && c.Cluster == k.name
}

// sendOrder is safe to repeat.
func (k *clusterCreator) sendOrder() error {
	return retryWhileUnavailable(k.cmd, func(ctx context.Context) error {
		return k.cluster.Exchange(ctx, http.MethodPut, unattended.PathSetup, unattended.Hold, k.order, nil)
	})
}

// desiredState returns the text of the desired state, and the ID of the cluster that it replaces.
func (k *clusterCreator) desiredState(p unattended.Progress) (text, replaces string, err error) {
	var changes []edit.Assignment
	set := func(key string, value any) {
		raw, isText := value.(string)
		if !isText {
			encoded, _ := json.Marshal(value) // all values are plain data
			raw = string(encoded)
		}
		changes = append(changes, edit.Assignment{Key: key, Value: raw})
	}
	if k.fromBackups && p.Desired == "" && k.engine == "" {
		if p.Desired, p.ID, err = k.deletedCluster(); err != nil {
			return "", "", err
		}
	}
	old, _ := source.Parse([]byte(p.Desired), "") // there may be none
	switch {
	case k.fromBackups && p.Desired != "":
		text, k.engine = p.Desired, old.Database.Engine
	case k.copied != "":
		text = k.copied
	case k.engine == "" || k.location == "":
		return "", "", cli.Usage("the api-server does not know cluster %s, so its --engine, --backups and other flags are needed", k.name)
	default:
		text = k.productionDefaults()
	}
	if k.nodes != 0 {
		set("nodes", k.nodes)
	}
	if k.template != "" {
		set("provisioning.template", k.template)
	}
	if k.zones != nil {
		set("provisioning.zones", k.zones)
	}
	if k.location != "" {
		repository, err := parseRepository(k.location, k.backups.s3)
		if err != nil {
			return "", "", err
		}
		repository.Name = k.backups.repository.Name // only a copy has one
		set("backups.repository", repository)
	}
	if zone := strings.TrimSuffix(k.dns.Zone, "."); zone != "" {
		if builtin.Resolve(k.engine).SinglePrimary {
			set("dns.primary", k.name+"."+zone)
		}
		set("dns.members", k.name+"-all."+zone)
		if k.pooler {
			set("dns.pooler", k.name+"-pool."+zone)
		}
	}
	if k.pooler {
		set("database.pooler.enabled", true)
		if !slices.Contains(old.Database.Packages, "pgbouncer") {
			set("database.packages", append(old.Database.Packages, "pgbouncer"))
		}
	}
	if k.fromBackups {
		// An earlier run may have begun the replacement.
		if replaces = p.ID; p.Former != "" && (p.Incomplete || p.ID == "") {
			replaces = p.Former
		}
		set("backups.bootstrap", model.BackupBootstrap{TakeOverFrom: replaces})
		changes = append(changes, edit.Assignment{Key: "stopped", Remove: true})
		if old.NodeSettings != nil { // their hosts are gone
			changes = append(changes, edit.Assignment{Key: "nodeSettings", Remove: true})
		}
	}
	for _, assignment := range k.assignments {
		key, value, ok := strings.Cut(assignment, "=")
		if !ok {
			return "", "", cli.Usage("--set %s: expected KEY=VALUE", assignment)
		}
		set(key, value)
	}
	raw, err := edit.Assign([]byte(text), changes)
	return string(raw), replaces, err
}

// productionDefaults returns a desired state with what the production guide recommends.
func (k *clusterCreator) productionDefaults() string {
	d := builtin.Resolve(k.engine)
	nodes, database := 3, ""
	if len(d.Roles) > 0 { // two hosts for the data, and two for the other roles
		nodes, database = 4, "  roles:\n"
	}
	for _, role := range d.Roles {
		if !role.Optional || role.Clients {
			database += fmt.Sprintf("    %s: {count: 2}\n", role.Name)
		}
	}
	if nodes = cmp.Or(k.nodes, nodes); d.SinglePrimary && nodes >= 3 {
		database += "  failover:\n    mode: automatic\n"
		if d.CheckSynchronous != nil {
			database += "  durability: required\n"
		}
	} else if d.SinglePrimary {
		database += "  failover:\n    mode: whenPossible\n"
	}
	if d.ManagedTLS {
		database += "  tls:\n    managed: true\n"
	}
	return fmt.Sprintf("cluster: %q\ngeneration: 1\nnodes: %d\ndatabase:\n  engine: %s\n%s", k.name, nodes, d.Name, database)
}

// hostSettings returns what the server gives to every host. It creates a missing operator's key.
// The cluster accepts the administrators, and a replacement also the operators of the old cluster.
func (k *clusterCreator) hostSettings(p unattended.Progress) (s unattended.Settings, err error) {
	s = k.settings
	s.Files = map[string][]byte{}
	if !k.fromBackups {
		p.Operators = nil
	}
	keys := model.Remote{Added: p.Administrators}.Operators(p.Operators)
	if own, err := remote.ReadOperator(k.context.KeyFile); err != nil || !own.Key("").In(keys) {
		path, public, err := contexts.EnsureKey()
		if err != nil {
			return s, err
		}
		k.context.KeyFile, keys = path, model.Remote{Added: []model.OperatorKey{public}}.Operators(keys)
	}
	s.SetOperators(keys)
	if k.context.CAFile != "" {
		ca, err := os.ReadFile(k.context.CAFile)
		if s.CA = string(ca); err != nil {
			return s, err
		}
	}
	dir := filepath.Dir(config.Instance("").ConfigFile())
	switch d := k.dns; {
	case d.Hook != "":
		s.Files["agent.d/dns.yaml"] = fmt.Appendf(nil, "dns:\n  hook: %s/dns-hook\n", dir)
		if s.Files["dns-hook"], err = os.ReadFile(d.Hook); err == nil && !strings.HasPrefix(string(s.Files["dns-hook"]), "#!") {
			err = cli.Usage("--dns-hook %s: expected a script that begins with #!", d.Hook)
		} else if err == nil && d.KeyFile != "" {
			s.Files["agent.d/dns.yaml"] = fmt.Appendf(s.Files["agent.d/dns.yaml"], "  key_file: %s/dns.key\n", dir)
			s.Files["dns.key"], err = os.ReadFile(d.KeyFile)
		}
	case d.Server != "":
		s.Files["agent.d/dns.yaml"] = fmt.Appendf(nil, "dns:\n  server: %q\n  zone: %q\n  key_file: %s/dns.key\n", d.Server, d.Zone, dir)
		s.Files["dns.key"], err = os.ReadFile(d.KeyFile)
	}
	return s, err
}

// secrets returns the first hosts' secrets. New ones are on the operator's disk before any host has
// them, so no backup is ever encrypted with a key that the operator lacks.
func (k *clusterCreator) secrets(doc model.Document, exists bool) (s unattended.Secrets, err error) {
	if doc.Backups == nil {
		return s, cli.Usage("--backups is required, because the desired state has none")
	}
	keep := func(path string, mayCreate bool) (string, error) {
		content, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) && mayCreate {
			content = []byte(rand.Text() + rand.Text() + "\n")
			err = atomicfile.Write(path, content, 0o600)
		}
		return strings.TrimSpace(string(content)), err
	}
	b := &k.backups
	isNew := b.keyFile == "" && !k.fromBackups && !exists
	b.keyFile, b.repository = cmp.Or(b.keyFile, k.name+"-backup-key"), doc.Backups.Repository
	key, err := keep(b.keyFile, isNew)
	if errors.Is(err, fs.ErrNotExist) && exists {
		return s, fmt.Errorf("%w: cluster %s exists; choose another name, or pass --from-backups if it is lost", model.ErrConflict, k.name)
	} else if err != nil {
		return s, cli.Usage("the backups' key: %w; name its file with --key-file", err)
	}
	files, err := b.collectSecrets([]byte(key + "\n"))
	if err != nil {
		return s, err
	}
	s.Backups = map[string][]byte{}
	for _, f := range files.Backups {
		s.Backups[f.Name] = f.Content
	}
	s.Source = k.order.Secrets.Source
	s.Password, err = keep(k.name+"-password", !exists)
	return s, err
}
