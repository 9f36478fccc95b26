package changes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/dbhooks"
	"ferryman/dbhooks/builtin"
	"ferryman/internal/unattended"
	"ferryman/model"
	"ferryman/render"
)

// archiveTime is how long a copy waits for its source to archive the latest changes.
const archiveTime = time.Minute

// copyEnvPrefix marks the variables with the copy's own S3 key. The usual ones are likely to have
// the source's.
const copyEnvPrefix = "COPY_"

// clusterCopier is one run of `ferryman clusters copy`.
type clusterCopier struct {
	clusterCreator
	to   string
	keep cli.Outlets
}

// ClustersCopyCommand returns `ferryman clusters copy`.
func ClustersCopyCommand() *cobra.Command {
	var k clusterCopier
	c := &cobra.Command{Use: "copy SOURCE CLUSTER --to TARGET", Short: "Create a separate cluster from another's backups",
		Args: cobra.ExactArgs(2),
		Long: `Create CLUSTER on new hosts, like "ferryman clusters create", and restore the backups of SOURCE
there. The copy becomes the current context. Run it in the directory with SOURCE-backup-key.

The copy has the source's parameters, access rules, roles and their passwords. It gets its own CA,
superuser password, backup key and repository, by default beside the source's. It has DNS names
only with --dns-zone. Its foreign servers, subscriptions and scheduled jobs are disabled.

For S3, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY read the source's backups, and are removed from
the copy once it is restored. The copy keeps another key, from COPY_AWS_ACCESS_KEY_ID and
COPY_AWS_SECRET_ACCESS_KEY, which must have no access to the source's backups. If the source uses an
instance role, the copy needs a --template whose role can only read them.

The command is safe to repeat.`,
		Example: `ferryman clusters copy orders orders-copy --to "10m ago"`,
		RunE: func(c *cobra.Command, args []string) error {
			k.cmd, k.name = c, args[1]
			if k.to == "" {
				return cli.Usage("--to is required; name a time, a backup or latest")
			} else if k.location == "" && k.backups.s3 != (model.S3Repository{}) {
				return cli.Usage("the flags for S3 describe the copy's own repository, and need --backups")
			}
			return k.copy(args[0])
		}}
	k.addFlags(c)
	k.addContextFlag(c)
	k.keep.AddFlag(c)
	f := c.Flags()
	f.StringVar(&k.to, "to", "", "`target`, as for \"ferryman restore\", but not an LSN")
	f.IntVar(&k.nodes, "nodes", 0, "number of hosts (default: 1, or the source's for NDB Cluster)")
	f.Lookup("package").Usage = "the database's package (default: the source's)"
	f.Lookup("key-file").Usage = "`file` with the key of the source's backups (default: SOURCE-backup-key)"
	return c
}

func (k *clusterCreator) addContextFlag(c *cobra.Command) {
	c.Flags().StringVar(&k.context.Name, "context", "", "use the api-server of this saved context (default: $"+cli.ContextEnv+", or the current one)")
	c.MarkFlagsMutuallyExclusive("context", "login")
}

// console returns a connection to the cluster's agents. It must follow connect.
func (k *clusterCreator) console() cli.Console {
	to := k.context
	return cli.Console{To: &to, Timeout: cli.DefaultTimeout}
}

func (k *clusterCopier) copy(sourceName string) error {
	from := clusterCreator{cmd: k.cmd, name: sourceName, loginFile: k.loginFile, context: k.context}
	p, err := from.findCluster()
	if err != nil {
		return err
	}
	doc, _ := source.Parse([]byte(p.Desired), "") // the server has validated it
	if p.ID == "" || !doc.Backups.HasFirst() {
		return fmt.Errorf("%w: the api-server knows no cluster %s with backups; see `ferryman clusters`", model.ErrInvalid, sourceName)
	}
	k.engine = doc.Database.Engine
	k.context.Name = cmp.Or(k.context.Name, cli.DefaultContext(), sourceName)
	if k.settings.Networks == nil {
		k.settings.Networks = p.Networks
	}
	k.settings.Package = cmp.Or(k.settings.Package, p.Package)
	existing, err := k.findCluster()
	if err != nil {
		return err
	}
	old, _ := source.Parse([]byte(existing.Desired), "") // there may be none
	if existing.Desired != "" && !unattended.IsCopy(old) {
		return fmt.Errorf("%w: cluster %s exists, and is no copy; choose another name", model.ErrConflict, k.name)
	}
	origin := doc.Backups.Repository
	origin.Name, origin.Secrets = cmp.Or(origin.Name, sourceName), unattended.SourceSecrets
	// The backups of a deleted copy are kept, so a later one with its name needs another place.
	own := model.Repository{Path: origin.Path, S3: origin.S3, Name: k.name + time.Now().UTC().Format("-20060102-150405")}
	if existing.Desired != "" {
		own.Name = old.Backups.Repository.Name
	}
	last, err := from.lastReport()
	if err != nil {
		return err
	}
	if primary := last.View.Nodes[last.State.Primary.Node].Status.Host; primary != nil {
		k.order.Versions = primary.Packages
	}
	k.rememberCA(p, origin)
	if err := k.readSourceSecrets(sourceName, origin); err != nil {
		return err
	} else if err := cmp.Or(k.checkOwnAccess(origin, doc.Provisioning.Template),
		k.checkOwnAccess(origin, last.State.Complete[model.PartDatabase].Template)); err != nil {
		return err
	}
	backups := model.BackupPolicy{Repository: own}
	if existing.ID != "" {
		backups.Bootstrap = old.Backups.Bootstrap
		cli.Say(k.cmd, "warning: %s exists, so --to and --keep have no effect; delete it first, or choose another name", k.name)
	} else if backups.Bootstrap, err = k.chooseTarget(&from, last, origin); err != nil {
		return err
	}
	cli.Say(k.cmd, "%s is a copy of %s as of %s", k.name, render.PrintableLine(backups.Bootstrap.Repository.String()),
		render.PrintableLine(backups.BootstrapTarget().String()))
	if changes := revertUndeployed(last.State); len(changes) > 0 {
		cli.Say(k.cmd, "the last rollout of %s is not complete, so the copy gets the settings from before it", sourceName)
		raw, err := edit.Assign([]byte(p.Desired), changes)
		if err != nil {
			return err
		}
		p.Desired = string(raw)
		doc, _ = source.Parse(raw, "") // run validates the result
	}
	if k.copied, err = k.derive(p.Desired, doc, backups); err != nil {
		return err
	}
	if err := k.checkUsage(); err != nil {
		return err
	}
	k.backups.repository = own
	return k.run()
}

// checkOwnAccess refuses a copy that would keep the source's access to S3, with which its superuser
// could delete the source's backups.
func (k *clusterCopier) checkOwnAccess(origin model.Repository, template string) error {
	id := strings.TrimSpace(string(k.order.Secrets.Source[dbhooks.AccessKeyIDFile]))
	switch {
	case id != "" && id == strings.TrimSpace(os.Getenv(copyEnvPrefix+"AWS_ACCESS_KEY_ID")):
		return cli.Usage("%sAWS_ACCESS_KEY_ID is the key of the source's backups, which the copy could then delete; "+
			"create another key that has no access to them", copyEnvPrefix)
	case origin.S3 != nil && origin.S3.InstanceRole && cmp.Or(k.template, template) == template:
		return cli.Usage("the copy's hosts would have the source's instance role, and could delete its backups; " +
			"pass a --template whose role can only read them")
	}
	return nil
}

// findCluster connects to the api-server, and returns what it knows of the cluster.
func (k *clusterCreator) findCluster() (p unattended.Progress, err error) {
	if !source.ValidName(k.name) {
		return p, cli.Usage("%q is not a valid cluster name", k.name)
	} else if err := k.connect(); err != nil {
		return p, err
	}
	return k.progress()
}

func (k *clusterCopier) readSourceSecrets(sourceName string, origin model.Repository) error {
	key, err := os.ReadFile(cmp.Or(k.backups.keyFile, sourceName+"-backup-key"))
	if origin.Unencrypted {
		key = []byte("unused")
	} else if err != nil {
		return cli.Usage("the key of the source's backups: %w; name its file with --key-file", err)
	}
	k.backups.repository = origin
	files, err := k.backups.collectSecrets(key)
	k.order.Secrets.Source = map[string][]byte{}
	for _, f := range files.Backups {
		k.order.Secrets.Source[f.Name] = f.Content
	}
	k.backups.keyFile, k.backups.envPrefix = "", copyEnvPrefix // the other secrets are the copy's own
	return err
}

// chooseTarget refuses a target that the backups lack, before it costs a host.
func (k *clusterCopier) chooseTarget(from *clusterCreator, r model.Report, origin model.Repository) (*model.BackupBootstrap, error) {
	began, console := time.Now(), from.console()
	// Listing the backups makes the primary archive its latest changes.
	if err := console.With(k.cmd, func(client *rpc.ControlClient) error {
		_, err := console.RunBackupRequest(k.cmd, client, model.Request{Kind: model.RequestListBackups}, archiveTime, func(model.Report) {})
		if err != nil {
			return err
		}
		now, err := console.Report(k.cmd, client)
		if err == nil {
			r = now
		}
		return err
	}); err != nil {
		cli.Say(k.cmd, "warning: the backups may lack the latest changes of %s: %s", from.name, model.Brief(err.Error()))
	}
	catalog := cmp.Or(r.State.Backups, new(model.BackupState)).Catalog
	t, err := cli.ParseTarget(k.to, catalog, began)
	if err != nil {
		return nil, err
	} else if t.Position != 0 {
		return nil, cli.Usage("--to: a copy cannot be restored to an LSN; name a time or a transaction")
	}
	// The report may omit the oldest backups.
	if _, err := catalog.Base(t, builtin.Resolve(k.engine).ArchivesLog); err != nil && (catalog.Omitted == 0 || catalog.EndsBefore(t)) {
		return nil, err
	}
	return &model.BackupBootstrap{Repository: &origin, Time: t.Time, Backup: t.Backup, RestorePoint: t.RestorePoint,
		BeforeXID: t.BeforeXID, AfterXID: t.AfterXID, Keep: k.keep}, nil
}

// revertUndeployed returns the changes that take back the packages, parameters and template of a
// rollout that has failed or is unfinished.
func revertUndeployed(s model.State) (changes []edit.Assignment) {
	deployed, known := s.Complete[model.PartDatabase]
	if !known {
		return nil
	}
	desired := s.Desired(model.PartDatabase)
	if !slices.Equal(desired.Packages, deployed.Packages) {
		names, _ := json.Marshal(deployed.Packages) // strings cannot fail
		changes = append(changes, edit.Assignment{Key: "database.packages", Value: string(names), Remove: len(deployed.Packages) == 0})
	}
	// While a rollout makes progress, the data may already need the new parameters or larger disks.
	if status := s.Rollout.Part(model.PartDatabase).Status; status != model.PartHalted && status != model.PartReverting && status != model.PartReverted {
		return changes
	}
	revert := func(key, from, to string) {
		if from != to {
			changes = append(changes, edit.Assignment{Key: key, Value: to, Remove: to == ""})
		}
	}
	revert("provisioning.template", desired.Template, deployed.Template)
	for _, name := range slices.Sorted(maps.Keys(s.Accepted.Document.Database.Parameters)) {
		revert("database.parameters."+name, desired.Target.Parameters[name], deployed.Target.Parameters[name])
	}
	return changes
}

// derive returns the source's desired state without what names its hosts, or acts outside them.
func (k *clusterCopier) derive(text string, doc model.Document, backups model.BackupPolicy) (string, error) {
	encoded, _ := json.Marshal(backups) // plain data
	changes := []edit.Assignment{{Key: "cluster", Value: k.name}, {Key: "generation", Value: "1"}, {Key: "backups", Value: string(encoded)}}
	omitted := []string{"dns", "database.tls.names", "standby", "nodeSettings", "stopped", "paused", "expires", "confirmShrink",
		"rollout.windows", "provisioning.maxHosts"}
	if builtin.Resolve(k.engine).SinglePrimary {
		k.nodes = cmp.Or(k.nodes, 1)
	}
	if k.nodes != 0 && k.nodes < doc.Nodes { // commits must not wait for replicas that it lacks
		omitted = append(omitted, "database.failover", "database.durability", "database.syncReplicas", "database.syncAcrossZones")
	}
	for name := range doc.Database.Parameters {
		switch strings.ToLower(name) {
		case "archive_command", "archive_library", "archive_cleanup_command", "restore_command", "recovery_end_command",
			"synchronous_standby_names", "synchronized_standby_slots", "min-replicas-to-write":
			omitted = append(omitted, "database.parameters."+name)
		}
	}
	for _, key := range omitted {
		changes = append(changes, edit.Assignment{Key: key, Remove: true})
	}
	raw, err := edit.Assign([]byte(text), changes)
	return string(raw), err
}
