package quickstart

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/internal/text"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// Request is what the operator has asked for, and what has been found on the host.
type Request struct {
	Host Host
	Out  io.Writer
	// Program is the ferryman executable, and Base the existing configuration at ConfigPath.
	Program, ConfigPath string
	Base                config.Config
	Name, Address, Zone string
	Networks            []string
	// OptionalNetworks accepts Networks even if the engine has no use for them.
	OptionalNetworks bool
	// Port replaces the port in node.listen, unless it is zero.
	Port uint16
	// HealthListen, TelemetryListen and BackupDirs are optional settings of the agent.
	HealthListen, TelemetryListen string
	BackupDirs                    []string
	// Tablespaces are never taken from another host, because setup changes their owner as root.
	Tablespaces []string
	// Memory and Disk are the database's share of the host. They are zero if they are unknown.
	Memory, Disk model.Bytes
	// Neighbours are the host's other instances.
	Neighbours []config.Config

	Engine engine.Descriptor
	// Services is empty for a witness. Content describes the data of a host's only service.
	Services []engine.Installation
	Content  engine.Content
	// Running reports that the service's unit is active.
	Running bool
	// Adopt and ReplaceData say what is to become of a database that has data.
	Adopt, ReplaceData bool

	// Cluster, Nodes and the optional Desired describe a new cluster.
	Cluster string
	Nodes   int
	Desired []byte
	// TLS insists on database.tls.managed, which a new database gets by default. NoTLS declines it.
	TLS, NoTLS bool
	// Pooler sets database.pooler.enabled, and AcceptVulnerabilities the key beside it.
	// PoolerVersion is that of this host's PgBouncer.
	Pooler                bool
	AcceptVulnerabilities []string
	PoolerVersion         string
	// ServedTLS reports that the desired state at source.url is known to have that key.
	ServedTLS bool
	// Password and BackupSecrets, by file name, are optional. An Invitation's take precedence.
	Password      []byte
	BackupSecrets map[string][]byte
	// SourceSecrets are those of the repository from which a copy is restored.
	SourceSecrets map[string][]byte

	// Invitation and Token are set for joining a cluster.
	Invitation *rpc.Invitation
	Token      string
}

// User returns the database's user, as which the agent will run.
func (r Request) User() string {
	if len(r.Services) == 0 {
		return "ferryman"
	}
	return r.Services[0].User
}

// Instance returns the instance that is being set up.
func (r Request) Instance() config.Instance { return config.InstanceOf(r.ConfigPath) }

type planner struct {
	Request
	password []byte
	// isNewPassword is set if no other server knows the password.
	isNewPassword bool
	// managedTLS is database.tls.managed of a new cluster.
	managedTLS bool
	changes    []engine.Change
}

// Plan returns the changes that make the host a node, in order. If the invitation's secrets have
// not been fetched yet, the plan is only a preview and must not be applied.
func Plan(r Request) ([]engine.Change, error) {
	p := &planner{Request: r, managedTLS: r.ServedTLS}
	for _, step := range []func() error{
		p.checkInvitation, p.addUser, p.addPassword, p.addBackupDirs, p.addBackupSecrets, p.addConfiguration, p.checkContent,
		p.addDesiredState, p.allowPackage, p.prepareDatabase, p.startAgent,
	} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return p.changes, nil
}

func (p *planner) add(apply func(context.Context) error, format string, args ...any) {
	p.changes = append(p.changes, engine.Change{Description: fmt.Sprintf(format, args...), Apply: apply})
}

func (p *planner) run(user, stdin string, argv ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := p.Host.Run(ctx, user, stdin, argv...)
		return err
	}
}

func (p *planner) runAndPrint(user string, argv ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		out, err := p.Host.Run(ctx, user, "", argv...)
		fmt.Fprint(p.Out, out)
		return err
	}
}

func (p *planner) write(path string, content []byte, owner string) func(context.Context) error {
	return func(context.Context) error { return p.Host.Write(path, content, owner) }
}

// nothing is the action of a plan entry that is only informational.
func nothing(context.Context) error { return nil }

func indented(content []byte) string {
	return "\n    " + strings.ReplaceAll(strings.TrimSpace(strings.TrimPrefix(string(content), header)), "\n", "\n    ")
}

// plainName validates names received from a peer, which end up in paths and in access rules.
var plainName = regexp.MustCompile(`^([A-Za-z0-9_][A-Za-z0-9._-]{0,99})?$`)

func (p *planner) checkInvitation() error {
	switch in := p.Invitation; {
	case in == nil:
	case in.Served && p.Base.Source.URL == "", in.Signed && len(p.Base.Source.TrustedKeys) == 0:
		return fmt.Errorf("%w: the cluster's desired state is signed or comes from a server, and those settings are "+
			"never taken from another host; copy the source section and its files from a member to %s, and run "+
			"the command again", model.ErrRefused, config.DropIns(p.ConfigPath))
	case len(p.Services) == 0:
	case in.Engine == "":
		return fmt.Errorf("%w: the contacted member is a witness, which does not know the database's settings; "+
			"name a database node with --join", model.ErrRefused)
	case in.Engine != p.Engine.Name:
		return fmt.Errorf("%w: the cluster runs %q, not %s", model.ErrRefused, in.Engine, p.Engine.Name)
	case p.Memory > 0 && p.Memory < in.Memory && p.Memory < 2*in.FixedMemory:
		return fmt.Errorf("%w: this host has %s of memory for the database, and the cluster's parameters allocate %s at "+
			"once; use a host with twice that, or lower them with `ferryman desired set`", model.ErrRefused,
			p.Memory.Human(), in.FixedMemory.Human())
	case p.Disk > 0 && p.Disk < in.Disk && p.Disk < 2*in.FixedDisk && !p.keepsData(): // a replica may have more volumes
		return fmt.Errorf("%w: this host has a disk of %s for the database, and the cluster's parameters allow %s for "+
			"WAL alone (max_wal_size); mount a disk of at least twice that, or lower them with `ferryman desired set`",
			model.ErrRefused, p.Disk.Human(), in.FixedDisk.Human())
	case !plainName.MatchString(in.Username):
		return fmt.Errorf("%w: the agents log in as %q, which needs quoting; copy a member's configuration, and "+
			"run `ferryman setup` and `ferryman join`", model.ErrRefused, in.Username)
	}
	return nil
}

// keepsData reports whether the host's database stays in place, and keeps running.
func (p *planner) keepsData() bool { return p.Content.Kind >= engine.ReplicaData && !p.ReplaceData }

func (p *planner) checkContent() error {
	c, joins := p.Content, p.Invitation != nil
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("%w: the database of %s "+format, append([]any{model.ErrRefused, p.Services[0].Unit}, args...)...)
	}
	const replace = "pass --replace-data to stop it and move its files aside"
	switch {
	case p.Adopt && (c.Kind != engine.PrimaryData || joins || p.ReplaceData):
		return fmt.Errorf("%w: --adopt needs a primary that has data, on the first host", model.ErrRefused)
	case c.Kind == engine.NoDatabase && p.Running:
		return refuse("is running, but not with its package's directory and port, so it cannot be examined; " +
			"stop it if it is unused, or else configure the agent by hand, as docs/start/adoption.md describes")
	case len(p.Networks) > 0 && c.Admit == nil && !p.OptionalNetworks:
		return fmt.Errorf("%w: --network does not apply to this engine", model.ErrInvalid)
	case !p.keepsData() && c.Kind != engine.NoDatabase && c.Unmovable != "":
		return refuse("cannot be moved aside, because %s; stop it, move its files away yourself, leave the "+
			"empty directory, and run the command again", c.Unmovable)
	case !p.keepsData(), joins && c.Kind == engine.ReplicaData:
	case c.Kind == engine.ReplicaData:
		return refuse("is a replica; create the cluster on its primary's host and join this one, or %s", replace)
	case joins:
		return refuse("may have data and is not a replica; %s", replace)
	case c.Unadoptable != "":
		return refuse("may have data, and cannot be adopted because %s; or %s", c.Unadoptable, replace)
	case !p.Adopt:
		return refuse("has data; pass --adopt to make it the cluster's primary, or %s", replace)
	}
	return nil
}

func (p *planner) addUser() error {
	if user := p.User(); !p.Host.HasUser(user) {
		home := filepath.Dir(p.Services[0].Settings["data_dir"])
		p.add(p.run("", "", "useradd", "--system", "--user-group", "--home-dir", home, "--shell", "/usr/sbin/nologin", user),
			"create the system user %s", user)
		p.add(p.CheckPermissions, "check that this user may control the database's units")
	}
	return nil
}

func (p *planner) addPassword() error {
	if !slices.ContainsFunc(p.Services, func(in engine.Installation) bool { return in.NeedsPassword }) {
		return nil
	}
	path := p.PasswordFile()
	existing, err := p.Host.Read(path)
	if err != nil {
		return err
	}
	// Hosts share one password, unless the engine has roles: then each server has its own.
	in, from, shared := p.Invitation, "", len(p.Engine.Roles) == 0
	switch {
	case in != nil && in.HasSecrets && in.Secrets == nil: // they are fetched after the confirmation
		p.password, from = []byte("pending"), "the cluster's password"
	case in != nil && in.Secrets != nil && (shared || len(in.Secrets.Password) > 0):
		p.password, from = in.Secrets.Password, "the cluster's password"
	case p.Password != nil:
		p.password, from = p.Password, "the cluster's password"
	case in == nil && p.Content.Password != nil:
		p.password, from = []byte(*p.Content.Password), "the server's present password"
	case len(existing) > 0:
		p.password, from = existing, "the password that it has"
	case in != nil && shared:
		return fmt.Errorf("%w: the join token cannot fetch the database's password from the contacted member; create "+
			"one there with `ferryman certs token --with-secrets`, or put the password in %s", model.ErrRefused, path)
	default:
		p.password, p.isNewPassword, from = []byte(rand.Text()+"\n"), true, "a new random password"
	}
	if len(p.password) > 0 {
		p.add(p.write(path, p.password, p.User()), "write %s with %s, for user %s only", path, from, p.User())
	}
	return nil
}

// addBackupDirs prepares the host for `ferryman backups enable`. It changes no existing directory.
func (p *planner) addBackupDirs() error {
	const create = `for dir; do [ -e "$dir" ] || install -d -o "$0" -m 700 -- "$dir" || exit; done`
	if p.takesBackups() {
		p.add(p.run("", "", "sh", "-c", create, p.User(), p.Base.Backups.SecretsDir),
			"create %s for user %s, unless it exists", p.Base.Backups.SecretsDir, p.User())
	}
	return nil
}

func (p *planner) takesBackups() bool {
	return slices.ContainsFunc(p.Services, func(s engine.Installation) bool { return p.Engine.UsesRepository(s.Tier) })
}

func (p *planner) addBackupSecrets() error {
	in, dir := p.Invitation, p.Base.Backups.SecretsDir
	if !p.takesBackups() || p.BackupSecrets == nil && (in == nil || !in.HasSecrets) {
		return nil
	}
	files := map[string][]byte{}
	for name, content := range p.BackupSecrets {
		files[filepath.Join(dir, filepath.Base(name))] = content
	}
	if copied := filepath.Join(dir, unattended.SourceSecrets); len(p.SourceSecrets) > 0 {
		// The agent removes these files after the restore, so their directory is its own.
		p.add(p.run("", "", "install", "-d", "-o", p.User(), "-m", "700", "--", copied), "create %s for user %s", copied, p.User())
		for name, content := range p.SourceSecrets {
			files[filepath.Join(copied, filepath.Base(name))] = content
		}
	}
	if in != nil && in.Secrets != nil {
		known := dbhooks.SecretFiles()
		for _, s := range in.Secrets.Backups {
			if !plainName.MatchString(s.Set) || !slices.Contains(known, s.Name) {
				return fmt.Errorf("%w: the contacted member has sent a secret with the unknown name %q; upgrade "+
					"Ferryman on this host", model.ErrRefused, s.Set+"/"+s.Name)
			}
			files[filepath.Join(dir, s.Set, s.Name)] = s.Content
		}
	}
	p.add(func(context.Context) error {
		for path, content := range files {
			// Never overwrite a different key: it may be the only one that decrypts some backups.
			if old, err := p.Host.Read(path); err != nil {
				return err
			} else if old != nil && !bytes.Equal(bytes.TrimSpace(old), bytes.TrimSpace(content)) {
				return fmt.Errorf("%s differs from the cluster's; move it away, and use a new token", path)
			}
			if err := p.Host.Write(path, content, p.User()); err != nil {
				return err
			}
		}
		return nil
	}, "write the secrets of the cluster's backups to %s, if it has any", dir)
	return nil
}

func (p *planner) addConfiguration() error {
	node, err := p.nodeFile()
	if err != nil {
		return err
	}
	cfg, err := loadWith(p.ConfigPath, node)
	if err != nil {
		return err
	}
	for _, other := range p.Neighbours { // setup would notice only after the database has been stopped
		if err := cfg.CheckBeside(other); err != nil {
			return fmt.Errorf("%w: %w; choose another database with --unit or another peer port with --port, or "+
				"see docs/start/instances.md", model.ErrRefused, err)
		}
	}
	if IsNewInstance(p.ConfigPath) {
		p.add(p.write(p.ConfigPath, []byte(header), ""), "create %s", p.ConfigPath)
	}
	p.add(p.write(NodeFile(p.ConfigPath), node, ""), "write %s:%s", NodeFile(p.ConfigPath), indented(node))
	return nil
}

func (p *planner) addDesiredState() error {
	if (p.TLS || p.NoTLS) && (!p.Engine.ManagedTLS || p.Base.Source.URL != "") {
		return fmt.Errorf("%w: --tls does not apply to this engine, or to a desired state from source.url", model.ErrInvalid)
	}
	if p.Pooler && p.Base.Source.URL != "" {
		return fmt.Errorf("%w: --pooler has no effect, because source.url is set; set database.pooler.enabled there", model.ErrInvalid)
	}
	if p.Invitation != nil || p.Base.Source.URL != "" && p.Desired == nil {
		return nil
	}
	path := p.desiredFile()
	existing, err := p.Host.Read(path)
	content := p.Desired
	switch {
	case err != nil:
		return err
	case p.Base.Source.URL != "":
		return fmt.Errorf("%w: --desired has no effect, because source.url is set", model.ErrInvalid)
	case content != nil:
	case existing != nil:
		content = existing
	case len(p.Engine.Roles) > 0 || len(p.Base.Source.TrustedKeys) > 0:
		return fmt.Errorf("%w: this cluster needs its roles or signatures in the desired state; pass one with --desired",
			model.ErrInvalid)
	default:
		content = p.firstDesiredState()
	}
	given := content
	if content, err = p.withTLS(content, path); err == nil && p.Pooler {
		content, err = withPooler(content, path, p.AcceptVulnerabilities)
	}
	if err != nil {
		return err
	}
	doc, err := source.Read(content, path)
	p.managedTLS = doc.Database.TLS.Managed
	switch {
	case err != nil:
		return err
	case existing != nil && !bytes.Equal(existing, given) && !bytes.Equal(existing, content):
		return fmt.Errorf("%w: %s exists and differs from --desired; remove one of them", model.ErrConflict, path)
	case doc.Cluster != "" && doc.Cluster != p.Cluster || doc.Database.Engine != "" && doc.Database.Engine != p.Engine.Name:
		return fmt.Errorf("%w: the desired state is for cluster %q and engine %q, not for %s and %s", model.ErrInvalid,
			doc.Cluster, doc.Database.Engine, p.Cluster, p.Engine.Name)
	case p.Pooler && model.PoolerIsVulnerable(p.PoolerVersion) && !doc.Database.Pooler.AcceptsVulnerability():
		return fmt.Errorf("%w: %s, or pass --accept-vulnerability %s", model.ErrRefused,
			model.DescribePoolerVulnerability(p.PoolerVersion), model.PoolerVulnerability)
	case p.TLS && !doc.Database.TLS.Managed, p.NoTLS && doc.Database.TLS.Managed:
		return fmt.Errorf("%w: --tls has no effect on a desired state with its own choice; set database.tls.managed in it", model.ErrInvalid)
	case bytes.Equal(existing, content):
		p.add(nothing, "keep the desired state in %s, with %d nodes", path, doc.Nodes)
	case !bytes.Equal(given, content):
		p.add(p.write(path, content, ""), "write the desired state to %s, with %s added", path, p.addedKeys(given, path))
	case p.Desired != nil:
		p.add(p.write(path, content, ""), "copy the desired state to %s", path)
	default:
		p.add(p.write(path, content, ""), "write %s:%s", path, indented(content))
	}
	return p.checkSourceSecrets(doc)
}

// wantsTLS reports whether a new cluster gets database.tls.managed unless its desired state says
// otherwise. An adopted server keeps its settings, as does one with the operator's certificates.
func (p *planner) wantsTLS() bool {
	ownCertificates := p.Engine.TLSOnly && p.Base.Database.TLSCAFile != ""
	return p.TLS || p.Engine.ManagedTLS && !p.NoTLS && !p.Adopt && !ownCertificates
}

// withTLS adds database.tls.managed to a desired state that has no choice of its own about TLS.
func (p *planner) withTLS(text []byte, path string) ([]byte, error) {
	const key = "database.tls.managed"
	doc, err := source.Read(text, path)
	switch {
	case err != nil || !p.wantsTLS() && !p.NoTLS || doc.Database.TLS.Managed || doc.Database.DeclinesTLS():
		return text, err
	case !source.Signed(text):
		return edit.Assign(text, []edit.Assignment{
			{Key: "database.engine", Value: cmp.Or(doc.Database.Engine, p.Engine.Name)},
			{Key: key, Value: fmt.Sprint(p.wantsTLS())},
		})
	}
	return nil, fmt.Errorf("%w: the desired state is signed, so %s cannot be added to it; set that key to true or "+
		"false, and sign it again", model.ErrRefused, key)
}

// withPooler adds database.pooler.enabled to a desired state, and any accepted vulnerabilities.
func withPooler(text []byte, path string, accepted []string) ([]byte, error) {
	doc, err := source.Read(text, path)
	var changes []edit.Assignment
	if !doc.Database.Pooler.Enabled {
		changes = append(changes, edit.Assignment{Key: "database.pooler.enabled", Value: "true"})
	}
	if len(accepted) > 0 && !slices.Equal(accepted, doc.Database.Pooler.AcceptVulnerabilities) {
		list, _ := json.Marshal(accepted) // cannot fail for strings
		changes = append(changes, edit.Assignment{Key: "database.pooler.acceptVulnerabilities", Value: string(list)})
	}
	switch {
	case err != nil || len(changes) == 0:
		return text, err
	case source.Signed(text):
		return nil, fmt.Errorf("%w: the desired state is signed; set %s in it, and sign it again", model.ErrRefused, changes[0].Key)
	}
	return edit.Assign(text, changes)
}

// addedKeys names what withTLS and withPooler have added to a valid desired state.
func (p *planner) addedKeys(given []byte, path string) string {
	var keys []string
	doc, _ := source.Read(given, path)
	if (p.managedTLS || p.NoTLS) && !doc.Database.TLS.Managed && !doc.Database.DeclinesTLS() {
		keys = append(keys, "database.tls.managed")
	}
	if p.Pooler && !doc.Database.Pooler.Enabled {
		keys = append(keys, "database.pooler.enabled")
	}
	if len(p.AcceptVulnerabilities) > 0 && !doc.Database.Pooler.AcceptsVulnerability() {
		keys = append(keys, "database.pooler.acceptVulnerabilities")
	}
	return strings.Join(keys, " and ")
}

// checkSourceSecrets fails if doc copies another cluster's database, and this host lacks that
// cluster's secrets. The agent would keep retrying.
func (p *planner) checkSourceSecrets(doc model.Document) error {
	if doc.Standby != nil && p.isNewPassword {
		return fmt.Errorf("%w: a standby cluster needs the source cluster's password; put it in %s",
			model.ErrRefused, p.PasswordFile())
	}
	b := doc.Backups
	if b == nil || !b.HasFirst() || b.Bootstrap == nil && doc.Standby == nil || len(p.Engine.Roles) > 0 {
		return nil
	}
	r := b.Repository
	if b.Bootstrap != nil && b.Bootstrap.Repository != nil {
		r = *b.Bootstrap.Repository
	}
	var needed []string
	if !r.Unencrypted {
		needed = append(needed, dbhooks.EncryptionKeyFile)
	}
	if r.S3 != nil && !r.S3.InstanceRole {
		needed = append(needed, dbhooks.AccessKeyIDFile, dbhooks.SecretKeyFile)
	}
	for _, name := range needed {
		path := filepath.Join(p.Base.Backups.SecretsDir, r.Secrets, name)
		if secret, err := p.Host.Read(path); err != nil {
			return err
		} else if len(secret) == 0 {
			return fmt.Errorf("%w: the backups in %s cannot be read without %s; copy that file from the "+
				"cluster that wrote them, for user %s", model.ErrRefused, r, path, p.User())
		}
	}
	return nil
}

// allowPackage lets a later `ferryman upgrade` install other versions of the installed package.
func (p *planner) allowPackage() error {
	if len(p.Services) == 0 || p.Services[0].Package == "" || len(p.Base.Source.TrustedKeys) > 0 {
		return nil
	}
	name, path := p.Services[0].Package, installer.ListOf(p.Instance())
	list, err := p.Host.Read(path)
	if err == nil && !slices.Contains(strings.Fields(string(list)), name) {
		list = bytes.TrimLeft(fmt.Appendf(bytes.TrimSpace(list), "\n%s\n", name), "\n")
		if pattern := p.Services[0].OtherMajors; pattern != "" {
			list, name = fmt.Appendln(list, pattern), name+" and its other major versions"
		}
		p.add(p.write(path, list, ""), "allow upgrades of the package %s in %s", name, path)
	}
	return err
}

// moveAside renames those of its arguments that exist. The suffix is $0.
const moveAside = `for path; do [ ! -e "$path" ] || mv -T -- "$path" "$path$0" || exit; done`

func (p *planner) moveDatabaseAside() {
	what, paths := "unused database", p.Content.Paths
	if p.Content.Kind != engine.UnusedDatabase {
		what = "DATA"
	}
	suffix := time.Now().UTC().Format(".before-ferryman-20060102T150405Z")
	if p.Content.OnVolumes {
		p.add(p.runAndPrint(p.User(), p.Program, "move-aside", p.Engine.Name, paths[0], suffix),
			"move its %s out of %s and its other volumes, to a directory on each that ends in %s", what, paths[0], suffix)
		return
	}
	p.add(p.run(p.User(), "", append([]string{"sh", "-c", moveAside, suffix}, paths...)...),
		"move its %s aside, to %s%s", what, paths[0], suffix)
}

func (p *planner) prepareDatabase() error {
	if len(p.Services) == 0 || p.Services[0].Examine == nil {
		return nil
	}
	in := p.Services[0]
	if !p.keepsData() {
		p.add(p.run("", "", "systemctl", "stop", in.Unit), "stop %s", in.Unit)
	} else if p.Content.Kind == engine.ReplicaData {
		p.add(nothing, "make the replica in %s follow THIS cluster, whichever server it follows now", in.Unit)
	}
	if !p.keepsData() && p.Content.Kind != engine.NoDatabase {
		p.moveDatabaseAside()
	}
	for _, dir := range p.Tablespaces {
		p.add(nothing, "give the directory %s to user %s, if it is missing or empty", dir, p.User())
	}
	if p.Content.Admit == nil {
		return nil
	}
	a := engine.Admission{Username: in.Settings["username"], Networks: p.Networks, Running: p.keepsData()}
	if p.Invitation != nil {
		a.Username, p.managedTLS = p.Invitation.Username, p.Invitation.DemandsTLS
	}
	a.TLS = p.managedTLS && !a.Running // a running server may have clients without TLS
	a.Username = cmp.Or(a.Username, in.User)
	if p.Adopt {
		password, err := text.Decode(p.password)
		if err != nil {
			return fmt.Errorf("%s: %w", p.PasswordFile(), err)
		}
		a.Password = strings.TrimRight(string(password), "\r\n")
	}
	p.changes = append(p.changes, p.Content.Admit(a)...)
	return nil
}

func (p *planner) startAgent() error {
	own := func(args ...string) []string {
		return slices.Concat([]string{p.Program}, args, []string{"--config", p.ConfigPath})
	}
	// Setup lists the database's settings that Ferryman overrides.
	p.add(p.runAndPrint("", own("setup")...), "run `ferryman setup`, which configures the units")
	if p.Invitation == nil {
		p.add(p.run(p.User(), "", own("init", p.Cluster)...), "run `ferryman init %s` as user %s", p.Cluster, p.User())
	} else {
		p.add(p.run(p.User(), p.Token, own("join")...), "run `ferryman join` as user %s", p.User())
	}
	p.changes = append(p.changes, p.Start())
	return nil
}

// Start returns the final change, which starts the agent. A rerun on a member applies only this.
func (r Request) Start() engine.Change {
	unit := r.Instance().AgentUnit()
	return engine.Change{Description: "enable and start " + unit, Apply: func(ctx context.Context) error {
		_, err := r.Host.Run(ctx, "", "", "systemctl", "enable", "--now", unit)
		return err
	}}
}
