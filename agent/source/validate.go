package source

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"math"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"ferryman/agent/desiredkey"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// Limits on a desired state.
const (
	MaxNodes      = 1000
	MaxArchive    = 16 << 30 // bytes
	maxNameLength = 63
)

var (
	// Names become parts of paths and of unit names: no slash, no leading dot or dash.
	namePattern    = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
	versionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+~:-]{0,99}$`)
	sha256Pattern  = regexp.MustCompile(`^[0-9a-f]{64}$`)
)

// Validate rejects a desired state that is invalid regardless of the cluster. It reports up to ten
// errors, each a [Problem] with its path.
func Validate(d model.Document) error { return join(check(d)) }

// checker collects problems.
type checker struct{ problems []Problem }

func (c *checker) refuse(bad bool, path, format string, args ...any) {
	if bad {
		c.problems = append(c.problems, Problem{Path: path, Reason: fmt.Sprintf(format, args...)})
	}
}

func check(d model.Document) []Problem {
	var c checker
	c.name("cluster", d.Cluster)
	if year := d.Expires.UTC().Year(); !d.Expires.IsZero() {
		// JSON times have four-digit years.
		c.refuse(year < 2000 || year > 9999, "expires", "the date is in the year %d; expected a year "+
			"from 2000 to 9999", year)
	}
	c.refuse(d.Nodes < 1 || d.Nodes > MaxNodes, "nodes", "is %d; expected 1 to %d", d.Nodes, MaxNodes)
	c.refuse(d.ConfirmShrink < 0, "confirmShrink", "must not be negative")
	// Require a match, or a leftover confirmShrink would approve a later, mistaken shrink.
	c.refuse(d.ConfirmShrink > 0 && d.ConfirmShrink != d.Nodes, "confirmShrink",
		"the value is %d, but nodes is %d; set confirmShrink to the same number as nodes, or remove "+
			"it", d.ConfirmShrink, d.Nodes)
	c.engineKeys(d)
	c.database(d)
	c.version("agent.version", d.Agent.Version)
	if d.Agent.Version != "" {
		c.listed(d, "agent.version", model.AgentEngine, d.Agent.Version)
	}
	for _, key := range slices.Sorted(maps.Keys(d.Releases)) {
		c.release(key, d.Releases[key])
	}
	c.policy(d.Rollout)
	c.nodeSettings(d)
	c.backups(d)
	c.standby(d)
	c.dns(d)
	c.oneOf("hosts.reboot", string(d.Hosts.Reboot), string(model.RebootAuto), string(model.RebootAlways), string(model.RebootNever))
	c.refuse(d.Hosts.Timeout != 0 && d.Hosts.Timeout.Std() < time.Minute, "hosts.timeout", "is %s; expected at least 1m", d.Hosts.Timeout)
	for i, name := range d.Hosts.Exclude {
		c.name(fmt.Sprintf("hosts.exclude[%d]", i), name)
	}
	c.provisioning(d)
	return c.problems
}

// engineKeys rejects the keys that the engine does not have.
func (c *checker) engineKeys(d model.Document) {
	engine := desiredkey.Engine{Descriptor: builtin.Resolve(d.Database.Engine), Given: short(d.Database.Engine)}
	for _, key := range desiredkey.All() {
		if key.Unsupported == nil || key.Added != nil {
			continue
		}
		why := key.Unsupported(engine)
		for _, path := range key.SetIn(d) {
			c.refuse(why != "", path, "%s", why)
		}
	}
}

func (c *checker) provisioning(d model.Document) {
	p := d.Provisioning
	c.name("provisioning.template", p.Template)
	for i, zone := range p.Zones {
		path := fmt.Sprintf("provisioning.zones[%d]", i)
		c.name(path, zone)
		c.refuse(zone == "" || slices.Index(p.Zones, zone) < i, path, "is empty or repeated; list each zone once")
	}
	c.refuse(p.MaxHosts != 0 && p.MaxHosts <= d.Nodes, "provisioning.maxHosts",
		"is %d; expected more than nodes (%d), because a host is replaced before it is removed", p.MaxHosts, d.Nodes)
}

func (c *checker) name(path, name string) {
	c.refuse(name != "" && !namePattern.MatchString(name), path,
		"%q is not a valid name: use up to %d letters, digits and ._-, starting with a letter or digit",
		short(name), maxNameLength)
}

func (c *checker) version(path, version string) {
	c.refuse(version != "" && !versionPattern.MatchString(version), path,
		"%q is not a valid version: use up to 100 letters, digits and ._+~:-, starting with a letter or digit", short(version))
}

// listed requires a version to have an entry under releases.
func (c *checker) listed(d model.Document, path, engine, version string) {
	key := model.ReleaseKey(engine, version)
	_, ok := d.Releases[key]
	c.refuse(!ok, path, "no release is defined for version %s; add releases[%s]", short(version), short(key))
}

func (c *checker) database(d model.Document) {
	db := d.Database
	c.name("database.engine", db.Engine)
	c.refuse(db.Engine == model.AgentEngine, "database.engine", "%s is the agent itself, not a database", db.Engine)
	c.version("database.version", db.Version)
	switch {
	case db.Version != "" && db.Engine == "":
		c.refuse(true, "database.version", "this key is set without database.engine")
	case db.Version != "":
		c.listed(d, "database.version", db.Engine, db.Version)
	}
	for _, key := range slices.Sorted(maps.Keys(db.Parameters)) {
		c.parameter(fmt.Sprintf("database.parameters[%s]", short(key)), key, db.Parameters[key])
	}
	for i, name := range db.Packages {
		c.refuse(model.Package{Name: name, Version: "0"}.Check() != nil || name == model.AgentEngine,
			fmt.Sprintf("database.packages[%d]", i), "%q is not the name of an extra package; give no version or path", short(name))
	}
	_, both := db.Parameters[model.ParameterAccess]
	c.refuse(both && len(db.Access) > 0, "database.access", "this key is also set under "+
		"database.parameters; remove one of the two")
	for i, line := range db.Access {
		c.refuse(strings.TrimSpace(line) == "" ||
			strings.ContainsFunc(line, func(r rune) bool { return unicode.IsControl(r) && r != '\t' }),
			fmt.Sprintf("database.access[%d]", i),
			"the value must be a single non-empty line without control characters")
	}
	f := db.Failover
	c.oneOf("database.failover.mode", string(f.Mode), string(model.FailoverManual), string(model.FailoverAutomatic),
		string(model.FailoverWhenPossible))
	c.refuse(f.LeaseTTL != 0 && (f.LeaseTTL < model.MinLeaseTTL || f.LeaseTTL > model.MaxLeaseTTL),
		"database.failover.leaseTTL",
		"is %s; expected %s to %s", f.LeaseTTL, model.MinLeaseTTL, model.MaxLeaseTTL)
	c.refuse(f.MaxLagBytes < 0, "database.failover.maxLagBytes", "must not be negative")
	c.oneOf("database.durability", string(db.Durability), string(model.DurabilityRequired),
		string(model.DurabilityPreferred), string(model.DurabilityLocal))
	c.refuse(db.SyncReplicas < 0, "database.syncReplicas", "must be at least 1")
	c.refuse(db.SyncReplicas > 0 && db.Confirms() == 0, "database.syncReplicas",
		"this key requires database.durability to be `required` (writes wait for the replicas) or "+
			"`preferred` (writes continue without them)")
	c.refuse(db.SyncAcrossZones && db.Confirms() == 0, "database.syncAcrossZones",
		"this key requires database.durability to be `required` or `preferred`")
	c.refuse(db.Guarantees() >= d.Nodes && d.Nodes > 0 && db.Guarantees() > 0, "database.durability",
		"durability is set to `required`, but a cluster of %d nodes cannot have %d synchronous "+
			"replicas, so no write would ever be acknowledged", d.Nodes, db.Guarantees())
	c.roles(d)
	c.tls(db)
	c.pooler(d)
}

// certificateName matches a host name, which may begin with a wildcard.
var certificateName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*$`)

func (c *checker) tls(db model.Database) {
	const maxNames = 100
	c.refuse(len(db.TLS.Names) > 0 && !db.TLS.Managed, "database.tls.names", "this key requires database.tls.managed")
	c.refuse(db.TLS.Port != 0 && !db.TLS.Managed, "database.tls.port", "this key requires database.tls.managed")
	c.refuse(db.TLS.Port < 0 || db.TLS.Port > 65535, "database.tls.port", "a port is a number from 1 to 65535")
	c.refuse(db.TLS.Only && db.TLS.Port == 0, "database.tls.only", "this key requires database.tls.port")
	c.refuse(len(db.TLS.Names) > maxNames, "database.tls.names", "there may be at most %d names", maxNames)
	for i, name := range db.TLS.Names {
		c.refuse(net.ParseIP(name) == nil && !certificateName.MatchString(name), fmt.Sprintf("database.tls.names[%d]", i),
			"%q is neither a host name nor an IP address", short(name))
	}
	for _, name := range slices.Sorted(maps.Keys(db.Parameters)) {
		c.refuse(db.TLS.Managed && model.IsTLSParameter(name),
			"database.parameters["+short(name)+"]", "database.tls.managed sets this parameter; remove one of the two")
	}
}

func (c *checker) release(key string, r model.Release) {
	path := fmt.Sprintf("releases[%s]", short(key))
	engine, version, ok := strings.Cut(key, "/")
	c.refuse(!ok || !namePattern.MatchString(engine) || !versionPattern.MatchString(version), path,
		"%q must have the form engine/version, such as valkey/8.1.0", short(key))
	c.refuse(r.Archive == nil && r.Package == nil, path, "the release needs either archive (a tarball) "+
		"or package (an OS package)")
	c.refuse(r.Archive != nil && r.Package != nil, path,
		"the release has both archive (a tarball) and package (an OS package); keep only one")
	if p := r.Package; p != nil {
		c.refuse(engine == model.AgentEngine, path+".package",
			"Ferryman cannot upgrade the agent from an OS package; use archive (a tarball) instead")
		if err := p.Check(); err != nil {
			c.refuse(true, path+".package", "%s", strings.TrimPrefix(err.Error(), model.ErrInvalid.Error()+": "))
		}
	}
	if a := r.Archive; a != nil {
		at := path + ".archive"
		c.archiveURL(at+".url", a.URL)
		isMD5 := len(a.SHA256) == 32 // what Oracle publishes
		c.refuse(isMD5, at+".sha256", "the value looks like an MD5 checksum, which can be forged; run "+
			"`ferryman desired archive TARBALL --checksum MD5` to check the download and print its entry")
		c.refuse(!isMD5 && !sha256Pattern.MatchString(a.SHA256), at+".sha256",
			"the value is not a SHA-256 digest; expected 64 lower-case hexadecimal digits, as printed by sha256sum")
		c.refuse(a.Size <= 0 || a.Size > MaxArchive, at+".size", "the tarball's size is %d; expected 1 "+
			"to %d bytes", a.Size, int64(MaxArchive))
	}
}

func (c *checker) archiveURL(path, raw string) {
	u, err := url.Parse(raw)
	switch {
	case err != nil:
		c.refuse(true, path, "is not a URL") // err may contain a password
	case u.Scheme == "http" || u.Scheme == "https":
		c.refuse(u.Host == "", path, "the URL has no host name")
		c.refuse(u.User != nil, path, "the URL contains a user name or password, which would be visible "+
			"on every agent and in reports")
	case u.Scheme == "file":
		c.refuse(u.Host != "" || !strings.HasPrefix(u.Path, "/"), path, "the URL must have the form "+
			"file:///absolute/path")
	default:
		c.refuse(true, path, "the URL must begin with https://, http:// or file:///")
	}
}

func (c *checker) policy(p model.Policy) {
	c.refuse(p.MaxUnavailable < 0, "rollout.maxUnavailable", "must be at least 1")
	c.refuse(p.Canary != nil && *p.Canary < 0, "rollout.canary", "must not be negative")
	c.refuse(p.KeepVersions < 0, "rollout.keepVersions", "must be at least 1")
	for _, d := range durations(p) {
		c.refuse(d.value < 0, d.path, "must not be negative")
	}
	c.oneOf("rollout.onFailure", string(p.OnFailure), string(model.FailureRevert), string(model.FailureHalt))
	c.oneOf("rollout.finalize", string(p.Finalize), string(model.FinalizeAutomatic), string(model.FinalizeManual))
	c.oneOf("rollout.primaryUpdate", string(p.PrimaryUpdate),
		string(model.PrimaryUpdateAuto), string(model.PrimaryUpdateSwitchover))
	c.refuse(p.MajorUpgrade.Approve < 0, "rollout.majorUpgrade.approve", "must be a major version, such as 17")
	c.oneOf("rollout.demoteOnRestart", string(p.DemoteOnRestart), string(model.DemoteSafe), string(model.DemoteAlways))
	for i, w := range p.Windows {
		day := 24 * time.Hour
		c.refuse(w.Start < 0 || w.Start >= day || w.End < 0 || w.End >= day || w.Start == w.End,
			fmt.Sprintf("rollout.windows[%d]", i), "the value must be a non-empty time range within a day")
	}
}

func (c *checker) oneOf(path, value string, known ...string) {
	last := len(known) - 1
	c.refuse(value != "" && !slices.Contains(known, value), path, "is %q; expected %s or %s",
		short(value), strings.Join(known[:last], ", "), known[last])
}

type namedDuration struct {
	path  string
	value model.Duration
}

func durations(p model.Policy) []namedDuration {
	return []namedDuration{
		{"rollout.bake", p.Bake},
		{"rollout.minHealthy", p.MinHealthy},
		{"rollout.stepDeadline", p.StepDeadline},
		{"rollout.progressDeadline", p.ProgressDeadline},
		{"rollout.switchoverTimeout", p.SwitchoverTimeout},
		{"rollout.writeBudget", p.WriteBudget},
		{"rollout.majorUpgrade.maxDowntime", p.MajorUpgrade.MaxDowntime},
	}
}

// zeros rejects explicit zeros that would silently become defaults. The author of maxUnavailable: 0
// did not mean 1.
func (d *decoder) zeros(doc model.Document) []Problem {
	var c checker
	refuse := func(zero bool, path, format string, args ...any) {
		_, present := d.Lines[path]
		c.refuse(zero && present, path, format, args...)
	}
	refuse(doc.Generation == 0, "generation", "must be at least 1")
	refuse(doc.Expires.IsZero(), "expires", "the date is in the year 1; expected a year from 2000 to 9999")
	refuse(doc.ConfirmShrink == 0, "confirmShrink", "the value must be at least 1, or left out")
	refuse(doc.Database.SyncReplicas == 0, "database.syncReplicas",
		"the value must be at least 1; for no synchronous replicas, remove this key and write durability: local")
	refuse(doc.DNS.TTL == 0, "dns.ttl", "the value must be at least 1s, or left out")
	refuse(doc.Rollout.MaxUnavailable == 0, "rollout.maxUnavailable", "must be at least 1")
	refuse(doc.Rollout.KeepVersions == 0, "rollout.keepVersions", "must be at least 1")
	refuse(doc.Database.Failover.LeaseTTL == 0, "database.failover.leaseTTL", "is 0s; expected %s to %s",
		model.MinLeaseTTL, model.MaxLeaseTTL)
	refuse(doc.Backups.BootstrapTarget().BeforeXID == 0, "backups.bootstrap.beforeXid", "0 is not a transaction ID")
	refuse(doc.Backups.BootstrapTarget().AfterXID == 0, "backups.bootstrap.afterXid", "0 is not a transaction ID")
	refuse(doc.Backups.BootstrapTarget().Time.IsZero(), "backups.bootstrap.time",
		"the date is in the year 1; expected a year from 2000 to 9999")
	for _, v := range durations(doc.Rollout) {
		if v.path != "rollout.bake" {
			refuse(v.value == 0, v.path, "the value must be more than 0s; leave the key out for the default")
		}
	}
	return c.problems
}

const maxStandbySources = 32

var hostPattern = regexp.MustCompile(`^[A-Za-z0-9:][A-Za-z0-9._:-]{0,252}$`)

func (c *checker) standby(d model.Document) {
	s := d.Standby
	if s == nil {
		return
	}
	c.refuse(len(s.Sources) == 0 && !d.Backups.HasFirst() && s.Promote == nil, "standby",
		"this block needs sources (servers to stream from), or a backups block that names the source "+
			"cluster's repository")
	c.refuse(d.Backups != nil && d.Backups.Bootstrap != nil, "backups.bootstrap",
		"this key cannot be combined with standby; a standby cluster restores the source cluster's "+
			"latest backup by itself")
	c.refuse(len(s.Sources) > maxStandbySources, "standby.sources", "the list has more than %d addresses", maxStandbySources)
	for i, address := range s.Sources {
		host, port, err := net.SplitHostPort(address)
		number, _ := strconv.ParseUint(port, 10, 16)
		c.refuse(err != nil || !hostPattern.MatchString(host) || number == 0 || strconv.FormatUint(number, 10) != port,
			fmt.Sprintf("standby.sources[%d]", i), "the value is not an address of the form HOST:PORT")
	}
	c.refuse(s.SourceCA != "" && !isCertificates(s.SourceCA), "standby.sourceCA", "the value must consist of "+
		"certificates in PEM format, with their line breaks; in YAML, indent them under `sourceCA: |`")
	c.refuse(s.SourceCA != "" && s.AllowUnverified, "standby", "this block has both sourceCA and allowUnverified; keep only one")
	p := s.Promote
	if p == nil {
		return
	}
	c.refuse(s.Demote, "standby", "this block has both demote and promote; keep only one")
	c.refuse((p.At != "") == p.AcceptDataLoss, "standby.promote",
		"this block needs either `at` (the position that `ferryman status` shows on the demoted "+
			"cluster) or `acceptDataLoss: true`")
	c.refuse(p.Attempt > 0 && !p.AcceptDataLoss, "standby.promote.attempt", "applies only to acceptDataLoss")
	_, ok := model.ParsePlaceToken(p.At)
	c.refuse(p.At != "" && (!ok || len(p.At) > 200), "standby.promote.at",
		"%q is not a replication position as shown by `ferryman status` on the demoted cluster", short(p.At))
}

// isCertificates reports whether text has nothing but certificates. A key must not be replicated.
func isCertificates(text string) bool {
	block, rest := pem.Decode([]byte(text))
	if block == nil || block.Type != "CERTIFICATE" {
		return false
	}
	_, err := x509.ParseCertificate(block.Bytes)
	return err == nil && (strings.TrimSpace(string(rest)) == "" || isCertificates(string(rest)))
}

// maxApplyDelay is the upper limit of PostgreSQL's recovery_min_apply_delay.
const maxApplyDelay = math.MaxInt32 * time.Millisecond

// nodeSettings checks each node's settings, and that together they leave a working cluster.
func (c *checker) nodeSettings(d model.Document) {
	promotable, synchronous, both := d.Nodes, d.Nodes, d.Nodes
	prioritized := false
	for _, name := range slices.Sorted(maps.Keys(d.NodeSettings)) {
		n := d.NodeSettings[name]
		c.settingsOfNode(name, n)
		prioritized = prioritized || n.FailoverPriority != 0
		if !n.Promotable() {
			promotable--
		}
		if !n.Synchronous() {
			synchronous--
		}
		if !n.Promotable() || !n.Synchronous() {
			both--
		}
	}
	c.refuse(d.Nodes > 0 && promotable < 1, "nodeSettings",
		"no node could be the primary; remove neverPromote and applyDelay from at least one node")
	c.refuse(d.Database.Failover.Failback && !prioritized, "database.failover.failback",
		"there is no preferred primary to return to; give it a failoverPriority under nodeSettings")
	if both > 0 {
		synchronous-- // one of them may be the primary
	}
	need := d.Database.Confirms()
	c.refuse(need > 0 && need < d.Nodes && synchronous < need, "nodeSettings",
		"database.durability needs %s, but only %d would be eligible; remove neverSynchronous or "+
			"applyDelay from a node, or add nodes",
		synchronousReplicas(need), max(0, synchronous))
}

func synchronousReplicas(n int) string {
	if n == 1 {
		return "1 synchronous replica"
	}
	return fmt.Sprintf("%d synchronous replicas", n)
}

func (c *checker) settingsOfNode(name string, n model.NodeSettings) {
	path := fmt.Sprintf("nodeSettings[%s]", short(name))
	c.refuse(!namePattern.MatchString(name), path, "%q is not a node name", short(name))
	c.refuse(n.FailoverPriority != 0 && !n.Promotable(), path+".failoverPriority",
		"this key has no effect on a node with neverPromote or applyDelay; remove it")
	if delay := n.ApplyDelay.Std(); delay != 0 {
		c.refuse(delay < time.Millisecond || delay > maxApplyDelay, path+".applyDelay",
			"the replication delay is %s; expected 1ms to 596h", delay)
	}
}
