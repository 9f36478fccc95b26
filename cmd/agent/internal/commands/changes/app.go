package changes

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/plan/assess"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/dbhooks/engine"
	"ferryman/internal/unattended"
	"ferryman/model"
	"ferryman/upgrade"
)

func appCommand() *cobra.Command {
	return cli.Parent("app", "Prepare the database for an application", appCreateCommand())
}

// appCreator is one run of `ferryman app create`.
type appCreator struct {
	desiredEditor
	name     string
	reads    string // the database of a read-only role
	networks []string
	reset    bool
	driver   clients.Driver
	proxy    string
	pooled   bool
	// deployed is set if no rule was missing, and none awaits a rollout.
	deployed bool
	// copied is set if the hosts' own rules have been copied to the desired state.
	copied bool
}

func appCreateCommand() *cobra.Command {
	a := appCreator{incidental: true}
	var driver string
	c := &cobra.Command{Use: "create NAME", Short: "Create a PostgreSQL database, its owner and its access rule", Args: cobra.ExactArgs(1),
		Long: `Create a role and a database with this name, admit the role to that database, and print a
connection string that follows the primary: it has the name dns.primary if that is set, and otherwise
the current members. Run it as root on any database host, or from outside.

Drivers differ in the URLs that they accept, so name yours with --driver. Without it, the URL is for
libpq. asyncpg, jdbc, lib/pq, node-postgres, pgx and rails cannot leave a lost host in time, and are
sent through the HAProxy that 'ferryman haproxy' configures.

The rule admits the subnet of the database hosts. If they are in several, --network is required.

The rule goes first in database.access or, if the role exists, last but before a rule that rejects
everyone. If the desired state has no rules yet, those of the hosts' own pg_hba.conf are copied
there, so that none is lost. Once the reachable hosts have the rule, the command sets the password
and, if the rules admit this host, tries it. It fails if the primary would refuse the login. A
password that it has set is printed even then.

` + readerHelp + `

It is safe to repeat, for example with another --network, but prints the password only once.`,
		Example: `ferryman app create shop --network 10.1.0.0/16 --driver psycopg`,
		RunE: func(c *cobra.Command, args []string) error {
			if a.name = args[0]; !onhost.ApplicationName.MatchString(a.name) {
				return cli.Usage("%q: a name has up to 63 lower-case letters, digits and underscores, and begins with no digit", a.name)
			}
			for _, network := range a.networks {
				if _, err := netip.ParsePrefix(network); err != nil && network != "samenet" {
					return cli.Usage("--network %q: expected a subnet such as 10.1.0.0/16", network)
				}
			}
			if err := cmp.Or(a.checkReaderFlag(c), a.chooseDriver(driver)); err != nil {
				return err
			}
			return a.open(c, a.create)
		}}
	a.addFlags(c)
	c.Flags().StringSliceVar(&a.networks, "network", nil, "`subnets` from which the application connects (default: that of the database hosts)")
	c.Flags().StringVar(&a.reads, "read-only", "", "create a role that may only read this existing `database`")
	c.Flags().BoolVar(&a.reset, "new-password", false, "replace the password of an existing role, and give it LOGIN")
	c.Flags().StringVar(&driver, "driver", "", "`name` of the application's driver: "+strings.Join(driverNames(), ", "))
	c.Flags().BoolVar(&a.pooled, "pooled", false, "connect through the poolers (database.pooler), which hide planned work")
	c.Flags().StringVar(&a.proxy, "proxy", "", "connect through the HAProxy at this `host:port` (default "+
		clients.DefaultProxy+", or port 5002 with --pooled, if the driver needs one)")
	return c
}

func driverNames() (names []string) {
	for _, d := range clients.Drivers {
		names = append(names, d.Name)
	}
	return names
}

// proxyAddress is a HOST:PORT that needs no quoting in a URL.
var proxyAddress = regexp.MustCompile(`^([\w.-]+|\[[0-9A-Fa-f:.]+\]):[1-9][0-9]{0,4}$`)

func (a *appCreator) chooseDriver(name string) error {
	a.driver = clients.DefaultDriver
	if i := slices.Index(driverNames(), name); i >= 0 {
		a.driver = clients.Drivers[i]
	} else if name != "" {
		return cli.Usage("--driver %q: expected one of %s", name, strings.Join(driverNames(), ", "))
	}
	if a.pooled && a.reads != "" {
		return cli.Usage("--pooled cannot be combined with --read-only, because the poolers forward only to the primary")
	} else if a.proxy == "" && a.driver.NeedsProxy {
		a.proxy = a.defaultProxy()
	}
	if a.proxy != "" && !proxyAddress.MatchString(a.proxy) {
		return cli.Usage("--proxy %q: expected a host and a port, such as %s", a.proxy, clients.DefaultProxy)
	}
	return nil
}

// printURL prints the connection string, and says what else the application needs.
func (a *appCreator) printURL(password string) error {
	login := clients.NewLogin(a.before, a.name, password)
	if a.reads != "" {
		login = login.Reading(a.before.State, a.reads)
	}
	if login.CAFile != "" {
		cli.Say(a.cmd, "the application also needs the file that sslrootcert names; `ferryman certs database-ca` prints it")
	}
	command := "ferryman haproxy"
	if a.pooled {
		login, command = login.Pooling(clients.Poolers(a.before.State)), command+" --poolers"
	}
	if a.proxy != "" {
		login.Hosts, login.Proxied = []string{a.proxy}, true
		cli.Say(a.cmd, "the application needs HAProxy at %s; `%s` prints its configuration", a.proxy, command)
		host, _, _ := net.SplitHostPort(a.proxy)
		if login.CAFile != "" && a.proxy != a.defaultProxy() && host != a.before.State.DNSPolicy().Pooler &&
			!slices.Contains(a.before.State.TLSPolicy().Names, host) {
			cli.Say(a.cmd, "the servers' certificates must be valid for %s; if they are not, add it to database.tls.names", host)
		}
	} else if a.driver.Caveat != "" && !a.pooled {
		cli.Say(a.cmd, "%s", a.driver.Caveat)
	}
	if a.pooled {
		if !slices.Contains(a.before.State.PoolerPolicy().SessionRoles(), a.name) {
			cli.Say(a.cmd, "SET, LISTEN, session advisory locks and temporary tables last for only one transaction; make lasting "+
				"settings with ALTER ROLE, and run migrations with the direct URL, which this command prints without --pooled")
		}
		for _, caveat := range a.driver.PoolerCaveats(login) {
			cli.Say(a.cmd, "%s", caveat)
		}
	}
	direct := a.proxy == "" && !a.pooled
	if r, name := a.before, a.before.State.DNSPolicy().Primary; direct && name != "" && r.View.DNS.Primary != r.State.Primary.Node {
		cli.Say(a.cmd, "warning: %s may not resolve to the primary yet; see `ferryman status`", name)
	}
	if names := a.before.State.DNSPolicy(); direct && names.Primary != "" && a.before.View.DNS.Lags(names) {
		cli.Say(a.cmd, "DNS is slow to show a new primary, and libpq and JDBC try only one server of a name; for "+
			"those, pass --proxy %s, which needs dns.members", a.defaultProxy())
	}
	if password != "" {
		cli.ProtectOutput(a.cmd)
	}
	_, err := fmt.Fprintln(a.cmd.OutOrStdout(), a.driver.URL(login))
	return err
}

func (a *appCreator) create() error {
	// After a failover, clients can commit a moment before the leader observes that.
	canCommit := func(r model.Report) (bool, error) { return assess.Writes(r).CanCommit(), nil }
	if r, err := a.Await(a.cmd, a.client, 5*time.Second, canCommit); err == nil {
		a.before = r
	}
	if a.pooled && !a.before.State.PoolerPolicy().Enabled {
		return fmt.Errorf("%w: the cluster has no poolers; run `ferryman desired set database.pooler.enabled=true --wait` first", model.ErrRefused)
	}
	primary, err := clients.Primary(a.before)
	if err != nil {
		return err
	}
	if nodes := clients.Uncertified(a.before.State); len(nodes) > 0 {
		return fmt.Errorf("%w: the database on %s does not present Ferryman's certificate yet, so the application "+
			"could not verify it; wait a few seconds, or see `ferryman status`, which may ask for a restart",
			model.ErrRefused, strings.Join(nodes, ", "))
	}
	app := onhost.Application{Address: primary, Name: a.name, Reset: a.reset, Reads: a.reads}
	if a.pooled {
		app.PooledDriver = a.driver.Name
	}
	check, create := a.functions()
	var exists bool
	if err := a.Within(a.cmd, func(ctx context.Context) (err error) {
		exists, err = check.Call(ctx, &a.Console, a.client, app)
		return err
	}); err != nil {
		return err
	}
	if admitted, err := a.admit(exists); err != nil || !admitted {
		return err
	}
	// Until the login can work, an existing role keeps the password that applications may be using.
	if err := a.awaitRules(); err != nil {
		return err
	}
	if a.before, err = a.Await(a.cmd, a.client, 5*time.Second, canCommit); err == nil { // a rollout can switch over
		app.Address, err = clients.Primary(a.before)
	}
	if err != nil {
		return fmt.Errorf("the cluster accepts no writes: %w; repeat the command", err)
	}
	if err := a.checkLogin(app.Address, "", exists && !a.reset); err != nil {
		return err
	}
	password, isSet := rand.Text(), false
	app.Password = password
	// CREATE DATABASE can take long, and is not worth interrupting.
	if isSet, err = create.Call(a.cmd.Context(), &a.Console, a.client, app); err != nil {
		if exists && !a.reset { // applications may be using its password
			return fmt.Errorf("%w; fix that, and repeat the command", err)
		}
		return fmt.Errorf("%w; fix that, and repeat the command with --new-password", err)
	} else if !isSet {
		password = ""
		cli.Say(a.cmd, "the role exists, and keeps its password; --new-password replaces it")
	} else if err := a.checkLogin(app.Address, password, false); err != nil {
		// The former password is gone, so the new one must not be lost.
		return errors.Join(a.printURL(password), fmt.Errorf("%w; the password has been set, so keep the URL and fix that", err))
	}
	return a.printURL(password)
}

// checkLogin returns why the primary would refuse the application. It tries password, if that is
// set.
func (a *appCreator) checkLogin(primary, password string, keepsPassword bool) error {
	l := engine.Login{Role: a.name, Database: a.database(), Password: password, KeepsPassword: keepsPassword,
		Networks: a.networks, RequiresTLS: clients.OffersTLS(a.before)}
	if len(l.Networks) == 0 {
		l.Networks = a.admittedNetworks()
	}
	if a.pooled {
		l.PoolerPort = a.before.State.PoolerPolicy().Port
	}
	_, err := onhost.CheckLogin.Call(a.cmd.Context(), &a.Console, a.client, onhost.Application{Address: primary, Login: l})
	if errors.Is(err, model.ErrUnsupported) {
		cli.Say(a.cmd, "warning: the login has not been checked, because the agent is of an older release")
		return nil
	}
	return err
}

// awaitRules waits until the reachable nodes have the application's access rules.
func (a *appCreator) awaitRules() error {
	// After a failed change nothing was published, and checkLogin judges the rules in effect.
	if a.deployed || a.out != "" || preview.HasFailedChange(a.before.State) {
		return nil
	}
	a.keys = []string{"database.access"}
	return a.awaitRollout(func(r model.Report) bool {
		if a.copied && onlyAwaitsBake(r, a.published) {
			// The planner skips the bake time of added rules, but cannot know that all others are
			// the hosts' own. After a failure, the rollout merely takes longer.
			a.copied = a.Submit(a.cmd, a.client, model.Request{Kind: model.RequestContinue}) != nil
		}
		return onlyAwaitsReplication(r, a.published)
	})
}

// onlyAwaitsBake reports whether `rollout continue` would do nothing but skip the bake time of a
// generation that changes only the access rules.
func onlyAwaitsBake(r model.Report, generation uint64) bool {
	s := r.State
	if !s.Rollout.Open() || s.Rollout.Generation != generation || s.Policy().Finalize == model.FinalizeManual {
		return false
	}
	part := s.Rollout.Part(model.PartDatabase)
	return part.Status == model.PartOpen && s.Rollout.Part(model.PartAgents).Status.Done() && upgrade.OnlyChangesAccess(part)
}

// onlyAwaitsReplication reports whether every reachable node has the access rules of a generation,
// whose rollout cannot finish because a replica is unreachable or not streaming.
func onlyAwaitsReplication(r model.Report, generation uint64) (cutOff bool) {
	if !r.State.Rollout.Open() || r.State.Rollout.Generation != generation {
		return false
	}
	rules := r.State.Rollout.Part(model.PartDatabase).To.Target.Parameters[model.ParameterAccess]
	for id, n := range r.View.Nodes {
		if n.Unreachable() && id != r.State.Primary.Node {
			cutOff = cutOff || !r.State.Members[id].Witness
			continue
		}
		for _, svc := range n.Status.Services {
			if svc.Launched.Parameters[model.ParameterAccess] != rules && r.State.Members[id].Want != model.WantLeaving {
				return false
			}
			cutOff = cutOff || svc.Instance.Role == model.RoleReplica && !svc.Instance.Streaming
		}
	}
	return cutOff
}

// admit publishes the application's rules. It returns false if the operator has yet to do that.
func (a *appCreator) admit(exists bool) (admitted bool, err error) {
	if a.before.State.Accepted == nil {
		return false, fmt.Errorf("%w: the cluster has no desired state", model.ErrRefused)
	}
	rules, kind := a.before.State.Accepted.Document.Database.Access, "host"
	if clients.OffersTLS(a.before) {
		kind = "hostssl"
	}
	if len(a.networks) == 0 && a.needsDefaultRule(rules, exists) {
		if a.networks, err = a.subnetsOfHosts(); err != nil {
			return false, err
		}
	}
	added := a.missingRules(rules, kind)
	if len(added) == 0 {
		a.published, a.deployed = a.before.State.Accepted.Document.Generation, a.areDeployed(rules, a.before.State)
		return true, nil
	}
	if a.copied = len(rules) == 0; a.copied {
		if rules, err = a.rulesOfHosts(); err != nil {
			return false, err
		}
	}
	list, err := json.Marshal(insertRules(rules, added, exists))
	if err == nil {
		err = a.assignAsMessages(edit.Assignment{Key: "database.access", Value: string(list)})
	}
	if err == nil && a.out != "" {
		cli.Say(a.cmd, "then repeat this command to create the role and the database")
	}
	return a.out == "", err
}

// areDeployed reports whether a completed rollout had all of the application's rules among rules.
func (a *appCreator) areDeployed(rules []string, s model.State) bool {
	deployed := s.Complete[model.PartDatabase].Target.Parameters[model.ParameterAccess]
	return !slices.ContainsFunc(rules, func(rule string) bool {
		return strings.Contains(rule, " "+a.database()+" "+a.name+" ") && !strings.Contains(deployed, rule)
	})
}

// hasRule reports whether one of rules is for the application, and continues with rest.
func (a *appCreator) hasRule(rules []string, rest string) bool {
	rest = fmt.Sprintf(" %s %s %s", a.database(), a.name, rest)
	return slices.ContainsFunc(rules, func(rule string) bool {
		return strings.HasPrefix(rule, "host"+rest) || strings.HasPrefix(rule, "hostssl"+rest)
	})
}

// admittedNetworks returns the addresses in the rules that the command has added earlier.
func (a *appCreator) admittedNetworks() (networks []string) {
	for _, rule := range a.before.State.Accepted.Document.Database.Access {
		if f := strings.Fields(rule); len(f) == 5 && f[4] == "scram-sha-256" && a.hasRule([]string{rule}, "") {
			networks = append(networks, f[3])
		}
	}
	return networks
}

// needsDefaultRule reports whether to add a rule although the operator has named no network. The
// default must not widen the access that a role has, except in a copy, whose roles may be older
// than its rules.
func (a *appCreator) needsDefaultRule(rules []string, exists bool) bool {
	accepted := a.before.State.Accepted
	return !a.hasRule(rules, "") && (!exists || !a.reset || accepted != nil && unattended.IsCopy(accepted.Document))
}

// subnetsOfHosts returns the subnets that all database hosts share. Unlike samenet, they mean the
// same on a later primary in another subnet.
func (a *appCreator) subnetsOfHosts() (shared []string, err error) {
	err = a.Within(a.cmd, func(ctx context.Context) error {
		found, err := onhost.FindSubnets.Call(ctx, &a.Console, a.client, clients.Addresses(a.before.State))
		if shared = found.Shared; err == nil && len(found.Outside) > 0 {
			err = fmt.Errorf("%w: the database hosts share no subnet (%s is not in this host's)", model.ErrRefused, found.Outside[0])
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%w; name the subnets from which the application connects with --network", err)
	}
	return shared, nil
}

// missingRules returns the rules to add.
func (a *appCreator) missingRules(rules []string, kind string) (added []string) {
	for _, network := range a.networks {
		if rest := network + " scram-sha-256"; !a.hasRule(rules, rest) {
			added = append(added, fmt.Sprintf("%s %s %s %s", kind, a.database(), a.name, rest))
		}
	}
	return added
}

// rejectsEveryone matches a rule that rejects all roles from anywhere.
var rejectsEveryone = regexp.MustCompile(`^\s*host(ssl)?\s+all\s+all\s+(all|0\.0\.0\.0/0|::0?/0)\s+reject\b`)

// insertRules adds a role's rules. No rule should hide those of a new role. Those of an existing
// one must not hide its earlier rules, so they only precede a rule that rejects everyone.
func insertRules(rules, added []string, exists bool) []string {
	i := slices.IndexFunc(rules, func(rule string) bool { return !exists || rejectsEveryone.MatchString(rule) })
	if i < 0 {
		i = len(rules)
	}
	return slices.Concat(rules[:i], added, rules[i:])
}

// rulesOfHosts returns the rules of the hosts' own files, which must agree.
func (a *appCreator) rulesOfHosts() (common []string, err error) {
	addresses := clients.Addresses(a.before.State)
	for i, address := range addresses {
		var rules []string
		if err := a.Within(a.cmd, func(ctx context.Context) (err error) {
			rules, err = onhost.AccessRules.Call(ctx, &a.Console, a.client, onhost.Application{Address: address})
			return err
		}); err != nil {
			return nil, fmt.Errorf("cannot keep the hosts' own access rules: %w", err)
		}
		if i > 0 && !slices.Equal(rules, common) {
			return nil, fmt.Errorf("%w: pg_hba.conf differs between %s and %s, and one list would replace both; make them "+
				"the same, or set database.access first\n%[2]s:\n  %[4]s\n%[3]s:\n  %[5]s", model.ErrRefused,
				addresses[0], address, strings.Join(common, "\n  "), strings.Join(rules, "\n  "))
		}
		common = rules
	}
	return common, nil
}
