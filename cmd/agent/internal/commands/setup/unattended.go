package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/engine"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/unattended"
	"ferryman/model"

	"github.com/spf13/cobra"
)

// The listeners of a provisioned host, as in the production guide.
const (
	provisionedHealthListen    = ":8008"
	provisionedTelemetryListen = ":7442"
)

var errUnknownCA = errors.New("the certificate of the S3 service is from an unknown CA, whose file --ca-file must name")

// unattendedJoin is one attempt of a provisioned host to become a node.
type unattendedJoin struct {
	quickStart
	server *source.Client
	secret string
}

func joinUnattendedCommand() *cobra.Command {
	var u unattendedJoin
	c := &cobra.Command{Use: "join-unattended URL DIRECTORY", Hidden: true, Args: cobra.ExactArgs(2),
		Short: "Make this host a node, with the ticket that its user data have put in DIRECTORY",
		RunE: func(c *cobra.Command, args []string) error {
			u.cmd, u.yes = c, true
			if err := u.connect(args[0], args[1]); err != nil {
				return err
			}
			err := u.run(c.Context())
			if err != nil { // nobody reads this host's log
				_, _ = u.claim(c.Context(), unattended.Claim{Problem: err.Error(), Lasting: errors.Is(err, errUnknownCA)})
			}
			return err
		}}
	u.AddLocalFlags(c)
	return c
}

func (u *unattendedJoin) connect(url, dir string) error {
	path := filepath.Join(dir, "claim")
	secret, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) { // saved first, in case the response is lost
		secret = []byte(rand.Text())
		err = atomicfile.Write(path, secret, 0o600)
	}
	if err != nil {
		return err
	}
	remote := source.Remote{URL: url, TokenFile: filepath.Join(dir, unattended.TicketFile)}
	if info, err := os.Stat(filepath.Join(dir, unattended.CAFile)); err == nil && info.Size() > 0 {
		remote.CAFile = filepath.Join(dir, unattended.CAFile)
	}
	u.secret = string(secret)
	u.server, err = source.NewClient(remote)
	return err
}

func (u *unattendedJoin) claim(ctx context.Context, c unattended.Claim) (h unattended.Host, err error) {
	c.Secret = u.secret
	err = u.server.Exchange(ctx, http.MethodPost, unattended.PathTicket, unattended.Hold, c, &h)
	return h, err
}

func (u *unattendedJoin) run(ctx context.Context) error {
	u.ConfigPath, u.Host = u.ConfigFile, quickstart.Local{}
	if enrolled, err := u.isEnrolled(); err != nil {
		return err
	} else if enrolled { // the ticket may be gone
		return u.Apply(ctx, u.Start())
	}
	h, err := u.claim(ctx, unattended.Claim{})
	if err != nil {
		return err
	}
	doc, err := source.Read([]byte(h.Desired), "the desired state")
	if err != nil {
		return err
	}
	u.choice = quickstart.Choice{Engine: doc.Database.Engine, Roles: rolesOf(h, doc)}
	if err := u.installDatabase(ctx, h, builtin.Resolve(doc.Database.Engine)); err != nil {
		return err
	}
	if err := errors.Join(u.writeSettings(h), u.permitUpdates()); err != nil {
		return err
	}
	inherited, err := u.inheritedPassword(ctx, h, doc)
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return errUnknownCA
	} else if err != nil {
		return err
	}
	ready := unattended.Claim{Ready: true, OtherPassword: inherited != "" && inherited != h.Secrets.Password}
	if h.First {
		if ready.Desired, err = u.sizedDesiredState(ctx, h.Desired, doc); err != nil {
			return err
		}
		ready.Package, u.Cluster = u.Services[0].Package, h.Cluster
	}
	if h, err = u.claim(ctx, ready); err != nil {
		return err
	}
	if h.First { // the server's record now names the database's package
		if err := u.writeSettings(h); err != nil {
			return err
		}
	}
	u.Name, u.Zone, u.join, u.Token = h.Name, h.Zone, h.Join.Address, h.Join.Token
	u.HealthListen, u.TelemetryListen = provisionedHealthListen, provisionedTelemetryListen
	u.BackupDirs = quickstart.WrittenDirectories([]byte(h.Desired))
	if h.Secrets != nil {
		u.Password, u.BackupSecrets = []byte(cmp.Or(inherited, h.Secrets.Password)+"\n"), h.Secrets.Backups
		u.SourceSecrets = h.Secrets.Source
	}
	u.Networks, u.OptionalNetworks, u.ServedTLS = h.Networks, true, doc.CreatesWithTLS()
	if u.Address, err = quickstart.AddressIn(h.Networks); err != nil {
		return err
	}
	return u.prepareHost(ctx)
}

// rolesOf returns the roles that a host offers: those that the cluster asked for, or else all. The
// first host holds no data, so that an arbitrator can be placed apart from the data.
func rolesOf(h unattended.Host, doc model.Document) (roles []string) {
	if len(h.Roles) > 0 {
		return h.Roles
	}
	for _, role := range builtin.Resolve(doc.Database.Engine).Roles {
		count := doc.Database.Roles[role.Name].Count
		if count > 0 && !(h.First && role.Grouped && count < doc.Nodes) {
			roles = append(roles, role.Name)
		}
	}
	return roles
}

// installDatabase installs the package that the cluster runs. The first host keeps the one in its
// image, if the operator has named none.
func (u *unattendedJoin) installDatabase(ctx context.Context, h unattended.Host, d engine.Descriptor) (err error) {
	if packages, want := host.HostPackages(), h.Database; d.Packages != nil {
		usual, tools := d.Packages(packages.RPM)
		if found := d.Installed(""); len(found) > 0 {
			usual = found[0].Package
		}
		want.Name = cmp.Or(want.Name, usual)
		have, err := packages.Provide(ctx, want)
		if err != nil && h.First {
			return fmt.Errorf("%w; if the name is wrong, repeat `ferryman clusters create` with another --package", err)
		} else if err != nil {
			return err
		}
		for _, name := range tools { // pgBackRest needs the same version at both ends of a connection
			if _, err = packages.Provide(ctx, model.Package{Name: name, Version: h.Versions[name]}); errors.Is(err, host.ErrNotOffered) {
				_, err = packages.Provide(ctx, model.Package{Name: name}) // `review` reports the difference
			}
			if err != nil {
				return err
			}
		}
		cli.Say(u.cmd, "this host has %s %s; the cluster runs %s", have.Name, have.Version, cmp.Or(want.Version, "none yet"))
		for _, in := range d.Installed("") { // the image may have other major versions
			if in.Package == want.Name {
				u.choice.Unit = in.Unit
			}
		}
	}
	u.Engine, u.Services, err = quickstart.Detect("", u.choice)
	return err
}

// writeSettings writes the files that quickstart expects an operator to have provided.
func (u *unattendedJoin) writeSettings(h unattended.Host) error {
	dir := filepath.Dir(u.ConfigPath)
	section := map[string]any{"url": h.URL, "token_file": filepath.Join(dir, "api-token"), "issue_join_tokens": true}
	files := map[string][]byte{"api-token": []byte(h.Token + "\n")}
	if h.CA != "" {
		section["ca_file"], files["api-server-ca.pem"] = filepath.Join(dir, "api-server-ca.pem"), []byte(h.CA)
	}
	var err error
	if files["agent.d/source.yaml"], err = config.Marshal(map[string]any{"source": section}); err != nil {
		return err
	}
	maps.Copy(files, h.Files)
	group, err := user.LookupGroup("ferryman")
	if err != nil {
		return err
	}
	gid, _ := strconv.Atoi(group.Gid) // always a number on Linux
	for name, content := range files {
		if !filepath.IsLocal(name) {
			return fmt.Errorf("%w: the api-server has sent a file with the name %q", model.ErrInvalid, name)
		}
		mode := fs.FileMode(0o640)
		if strings.HasPrefix(string(content), "#!") {
			mode = 0o750
		}
		if err := atomicfile.Write(filepath.Join(dir, name), content, mode, atomicfile.Owner(0, gid)); err != nil {
			return err
		}
	}
	return nil
}

// permitUpdates gives root's consent to `hosts roll` and the usual extensions, because nobody logs
// in to do so. Files that the image has stay as they are.
func (u *unattendedJoin) permitUpdates() error {
	create := func(path, content string, mode fs.FileMode) error {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return atomicfile.Write(path, []byte(content), mode)
	}
	i := config.InstanceOf(u.ConfigPath)
	return errors.Join(create(installer.UpdateProgram(i), "#!/bin/sh\nexec /usr/lib/ferryman/host-update\n", 0o755),
		create(installer.ListOf(i), strings.Join(u.Engine.ExtensionPackages, "\n")+"\n", 0o644))
}

// sizedDesiredState returns the next generation of text, with the parameters for a host like this
// one that the operator has not set. It returns "" if there are none.
func (u *unattendedJoin) sizedDesiredState(ctx context.Context, text string, doc model.Document) (string, error) {
	if u.Measure(ctx); u.Engine.SizeFor == nil || u.Memory == 0 || source.Signed([]byte(text)) {
		return "", nil
	}
	var changes []edit.Assignment
	parameters := u.Engine.SizeFor(u.Memory, u.Disk, doc.Nodes)
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		if _, isSet := doc.Database.Parameters[name]; !isSet {
			changes = append(changes, edit.Assignment{Key: "database.parameters." + name, Value: parameters[name]})
		}
	}
	if changes == nil {
		return "", nil
	}
	sized, err := edit.Assign([]byte(text), append(changes, edit.Assignment{Key: "generation", Value: fmt.Sprint(doc.Generation + 1)}))
	return string(sized), err
}
