package changes

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"ferryman/agent/rpc"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
	"ferryman/render"

	"github.com/spf13/cobra"
)

// upgrader is one run of `ferryman upgrade`.
type upgrader struct {
	desiredEditor
	agent, noWait     bool
	rehearse          bool
	approve           int // the major version that --approve names
	tarball, pkg      string
	archive           model.Archive // as far as the operator has given it
	engine, key, from string        // the engine of the releases, and the version's key and value
}

func upgradeCommand() *cobra.Command {
	var u upgrader
	c := &cobra.Command{Use: "upgrade VERSION", Short: "Upgrade the database or the agents to another version", Args: cobra.ExactArgs(1),
		Long: `Set database.version, or agent.version, and fill in its entry under "releases". The command
shows the plan, publishes the desired state, follows the rollout and exits with its result.

A version that is not listed yet comes from the package in use, as the node's repositories
offer it, or from --tarball. A tarball's digest comes from --sha256, a local file or HTTPS. The
digest of a listed release is never replaced.

If no version has been set so far, the installed package is rolled out first, so that a failed
upgrade can be rolled back to it. Servers that already run it are not restarted for that. It
is skipped if the hosts have different versions installed.

A higher major version of PostgreSQL is first rehearsed while the cluster serves. The command
prints the findings and asks before it stops anything. --yes does not answer that question: a
script passes --approve with the major version, or gets exit status 5 and runs "ferryman
rollout continue" later. If the rehearsal fails or you decline, the version is withdrawn from
the desired state. --rehearse always withdraws it; only the new programs stay on the hosts.

If the desired state is signed or kept in git, pass --out and publish that file.`,
		Example: `sudo ferryman upgrade 15.20
sudo ferryman upgrade 17.12 --rehearse
sudo ferryman upgrade 17.12 --yes --approve 17
sudo ferryman upgrade 9.7.3 --tarball /srv/mysql-cluster-9.7.3.tar.xz
sudo ferryman upgrade --agent 0.2.0 --tarball https://artefacts.example.com/ferryman-0.2.0.tar.gz`,
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case u.tarball != "" && u.pkg != "":
				return cli.Usage("--tarball cannot be combined with --package")
			case u.tarball == "" && u.archive != model.Archive{}:
				return cli.Usage("--url, --sha256 and --size need --tarball")
			case u.rehearse && (u.approve != 0 || u.noWait || u.out != ""):
				return cli.Usage("--rehearse cannot be combined with --approve, --no-wait or --out")
			case u.approve != 0 && u.out != "":
				return cli.Usage("--approve cannot be combined with --out; set rollout.majorUpgrade.approve in that file")
			}
			return u.open(c, func() error { return u.run(args[0]) })
		}}
	u.addFlags(c)
	f := c.Flags()
	f.BoolVar(&u.agent, "agent", false, "upgrade the agents instead of the database")
	f.StringVar(&u.pkg, "package", "", "install this `package`, given as NAME or NAME=VERSION (default: the one in use)")
	f.StringVar(&u.tarball, "tarball", "", "install this tarball, given as a `file or URL`")
	f.StringVar(&u.archive.URL, "url", "", "where the nodes download a local --tarball (default: the same path)")
	f.StringVar(&u.archive.SHA256, "sha256", "", "the digest that the tarball must have")
	f.Int64Var(&u.archive.Size, "size", 0, "the tarball's size in bytes; with --sha256, a URL is not downloaded here")
	f.BoolVar(&u.rehearse, "rehearse", false, "only rehearse a major upgrade, and print the findings")
	f.IntVar(&u.approve, "approve", 0, "upgrade to this `major` version without asking, if the rehearsal finds no risk")
	f.BoolVar(&u.dry, "dry-run", false, "show the plan without changing anything")
	f.BoolVar(&u.noWait, "no-wait", false, "return without waiting for the last rollout")
	return c
}

func (u *upgrader) run(version string) error {
	if u.before.State.Accepted == nil {
		return fmt.Errorf("%w: the cluster has no desired state yet; see `ferryman status`", model.ErrRefused)
	}
	doc := u.before.State.Accepted.Document
	u.engine, u.key, u.from = doc.Database.Engine, "database.version", doc.Database.Version
	for _, m := range u.before.State.Members { // a minimal desired state names no engine
		for _, s := range m.Services {
			u.engine = cmp.Or(u.engine, s.Engine)
		}
	}
	if u.agent {
		u.engine, u.key, u.from = model.AgentEngine, "agent.version", doc.Agent.Version
	}
	wanted, err := u.findRelease(version, doc)
	if err != nil {
		return err
	}
	if major, err := u.checkMajor(model.Goal{Target: model.Target{Version: version}, Release: wanted}); err != nil {
		return err
	} else if major {
		return u.upgradeMajor(version, wanted)
	}
	if u.from == "" && wanted.Package != nil && !u.agent {
		if declared, err := u.declareInstalled(version, *wanted.Package); err != nil || declared && u.dry {
			return err
		}
	}
	return u.rollOut(version, wanted, !u.noWait)
}

func (u *upgrader) findRelease(version string, doc model.Document) (r model.Release, err error) {
	listed, known := doc.Releases[model.ReleaseKey(u.engine, version)]
	switch {
	case u.tarball != "":
		r.Archive, err = u.describeTarball()
	case known && u.pkg == "":
		r = listed
	default:
		r.Package, err = u.findPackage(version, doc.Releases[model.ReleaseKey(u.engine, u.from)])
	}
	if err == nil && known && r.Digest() != listed.Digest() {
		err = fmt.Errorf("%w: the desired state lists another digest or package for %s, which is never replaced; "+
			"check the file, or give the new build another version name; after a rollback, first withdraw the release with "+
			"`ferryman desired set database.version=RUNNING_VERSION --unset releases.%s`", model.ErrRefused, version, model.ReleaseKey(u.engine, version))
	}
	return r, err
}

func (u *upgrader) describeTarball() (_ *model.Archive, err error) {
	found, given := u.archive, u.archive
	switch remote := strings.HasPrefix(u.tarball, "https://") || strings.HasPrefix(u.tarball, "http://"); {
	case !remote:
		if found, _, err = host.DescribeTarball(u.tarball); err == nil && given.URL == "" {
			err = host.CheckReadableByAgents(found)
		}
	case given.SHA256 == "" || given.Size == 0:
		found, err = host.DescribeTarballURL(u.cmd.Context(), http.Client{}, u.tarball, given.SHA256 != "")
	default:
		found.URL, found.SHA256 = u.tarball, strings.ToLower(given.SHA256)
	}
	if err == nil && (given.SHA256 != "" && !strings.EqualFold(given.SHA256, found.SHA256) || given.Size != 0 && given.Size != found.Size) {
		err = fmt.Errorf("%w: the tarball has %d bytes and the digest %s, not the given ones; download it again",
			model.ErrRefused, found.Size, found.SHA256)
	}
	found.URL = cmp.Or(given.URL, found.URL)
	return &found, err
}

func (u *upgrader) findPackage(version string, running model.Release) (*model.Package, error) {
	name, exact, _ := strings.Cut(u.pkg, "=")
	if name == "" && running.Package != nil {
		name = packageFor(running.Package.Name, version)
	}
	list, err := onhost.AllowedPackages.Call(u.cmd.Context(), &u.Console, u.client, onhost.None{})
	if err != nil {
		return nil, err
	}
	if allowed := serverPackages(list, u.engine); name == "" && u.from == "" && !u.agent && len(allowed) == 1 {
		name = packageFor(allowed[0], version)
	}
	switch {
	case name == "":
		return nil, fmt.Errorf("%w: version %s is not listed under releases; say where it comes from with "+
			"--package or --tarball", model.ErrInvalid, version)
	case exact != "" && (u.from != "" || u.out != ""): // staging checks it before any restart
		return &model.Package{Name: name, Version: exact}, nil
	}
	found, err := onhost.FindPackage.Call(u.cmd.Context(), &u.Console, u.client, model.Package{Name: name, Version: cmp.Or(exact, version)})
	return &found, err
}

// serverPackages returns the entries of a host's list that can be the database's own package.
func serverPackages(allowed []string, engine string) []string {
	return slices.DeleteFunc(allowed, func(entry string) bool {
		return strings.ContainsAny(entry, "*?[") || slices.Contains(builtin.Resolve(engine).ExtensionPackages, entry)
	})
}

// declareInstalled first rolls out the package version that is already installed, so that a failed
// upgrade has a version to roll back to. It reports whether that was necessary and possible.
func (u *upgrader) declareInstalled(label string, wanted model.Package) (bool, error) {
	installed, err := onhost.InstalledPackage.Call(u.cmd.Context(), &u.Console, u.client, wanted.Name)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(u.cmd.Context(), u.Timeout)
	defer cancel()
	if others := otherVersions(ctx, u.client, u.before, installed); len(others) > 0 { // it could downgrade those
		cli.Say(u.cmd, "warning: a failed upgrade cannot be rolled back, because no version is set and the hosts "+
			"differ: this one has %s %s, but %s", installed.Name, installed.Version, strings.Join(others, ", "))
		return false, nil
	}
	if installed == wanted {
		return false, nil
	}
	first := host.UpstreamVersion(installed.Version)
	if first == label { // another build of the same version
		first = host.WithoutEpoch(installed.Version)
	}
	if u.out != "" {
		return true, fmt.Errorf("%w: no version is set, so a failed upgrade could not be rolled back; first publish "+
			"the result of `ferryman upgrade %s --package %s=%s --out FILE`", model.ErrRefused, first, installed.Name, installed.Version)
	}
	// Dry-run the real upgrade first, so that nothing restarts if it would be refused.
	dry := u.dry
	u.dry = true
	err = u.rollOut(label, model.Release{Package: &wanted}, false)
	if u.dry = dry; err != nil {
		return true, err
	}
	cli.Say(u.cmd, "no version is set yet, so the installed version %s is rolled out first:", first)
	if err := u.rollOut(first, model.Release{Package: &installed}, true); err != nil {
		return true, err
	}
	u.before, err = u.Report(u.cmd, u.client)
	return true, err
}

// otherVersions describes the nodes that are known to have another version of a package than p.
func otherVersions(ctx context.Context, agent rpc.Preflighter, r model.Report, p model.Package) (others []string) {
	for _, m := range render.Members(r) {
		node := r.View.Nodes[m.ID]
		if len(node.Status.Services) == 0 {
			continue
		}
		var answer model.Result
		if node.Reachable { // without an answer, a node is judged by the version that its server runs
			answer, _ = agent.Preflight(ctx, rpc.PreflightRequest{Node: m.ID, Package: p.Name})
		}
		switch running := node.Status.Services[0].Instance.Version; {
		case answer.Installed != "" && answer.Installed != p.Version:
			others = append(others, m.Name+" has "+answer.Installed)
		case answer.Installed == "" && majorOf(running) > 0 && running != host.UpstreamVersion(p.Version):
			others = append(others, m.Name+" runs "+running)
		}
	}
	return others
}

func (u *upgrader) rollOut(label string, r model.Release, follow bool, more ...edit.Assignment) error {
	entry, err := json.Marshal(r)
	changes := []edit.Assignment{
		{Key: "releases." + model.ReleaseKey(u.engine, label), Value: string(entry)}, {Key: u.key, Value: label},
	}
	if !u.agent {
		changes = append(changes, edit.Assignment{Key: "database.engine", Value: u.engine})
	}
	if err == nil {
		err = u.assign(append(changes, more...))
	}
	if err != nil || !follow || u.dry || u.out != "" {
		return err
	}
	return u.followRollout()
}
