package servers

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/cmd/agent/internal/support/quickstart"
	"ferryman/internal/dbca"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"

	"github.com/spf13/cobra"
)

const (
	apiServerConfig = "/etc/ferryman/api-server.yaml"
	apiServerUnit   = "ferryman-api-server.service"
	// apiServerSecrets belongs to root, and apiServerData to the server.
	apiServerSecrets = "/etc/ferryman/api-server"
	apiServerData    = "/var/lib/ferryman-api-server"
	setupHeader      = "# Written by `ferryman api-server setup`. Put your own settings in api-server.d/*.yaml.\n"
)

// serverSetup is one run of `ferryman api-server setup` or `restore`.
type serverSetup struct {
	names, packages []string
	port            uint16
	provisioner     string
	gid             int
	lost            unattended.Login // of the server that is restored, if any
}

func apiServerSetupCommand() *cobra.Command {
	var s serverSetup
	c := &cobra.Command{Use: "setup NAME...", Args: cobra.MinimumNArgs(1),
		Short: "Set up and start the api-server on this host, with TLS and tokens (as root)",
		Long: `Create a CA, a certificate for these host names or IP addresses, and the tokens of the
administrator and of viewers. Then configure and start the server. Database hosts and operators
connect to the first NAME.

The command prints the administrator's login, for "ferryman clusters create --login". That is also
the recovery file for "ferryman api-server restore": keep it secret, and away from this host.
Repeating the command keeps the CA, the tokens and the clusters.`,
		Example: "ferryman api-server setup api.example.com --provisioner /usr/local/bin/provisioner --package ferryman_*.deb >login.json",
		RunE: func(c *cobra.Command, names []string) error {
			s.names = names
			return s.execute(c)
		}}
	s.addFlags(c)
	c.Flags().Uint16Var(&s.port, "port", 7480, "port to listen on")
	return c
}

func (s *serverSetup) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&s.provisioner, "provisioner", "", "the `program` that creates and removes hosts")
	c.Flags().StringArrayVar(&s.packages, "package", nil, "Ferryman's deb or rpm `file` for new hosts, unless their image or repositories have it")
}

func (s *serverSetup) execute(c *cobra.Command) error {
	if err := s.check(); err != nil {
		return err
	}
	login, err := s.run(c)
	if err != nil {
		return fmt.Errorf("api-server %s: %w", c.Name(), err)
	}
	cli.Say(c, "the dashboard is at %s; sign in with the token in %s/viewer-token", login.Server, apiServerData)
	cli.Say(c, "KEEP A COPY of the output away from this host: it is the server's recovery file")
	if s.lost.Recovery != nil {
		cli.Say(c, "now run `ferryman clusters reattach --login FILE` with it on your own computer")
	}
	cli.ProtectOutput(c)
	return cli.WriteJSON(c.OutOrStdout(), login, "  ")
}

func (s *serverSetup) check() error {
	for _, name := range s.names {
		if net.ParseIP(name) == nil && !source.ValidName(name) {
			return cli.Usage("%q is neither a host name nor an IP address", name)
		}
	}
	for _, path := range s.packages {
		if unattended.ArchitectureOf(filepath.Base(path)) == "" {
			return cli.Usage("--package %s: expected a name such as ferryman_1.0.0_amd64.deb or ferryman-1.0.0-1.x86_64.rpm", path)
		}
	}
	old, err := os.ReadFile(apiServerConfig)
	switch {
	case !filepath.IsAbs(s.provisioner):
		return cli.Usage("--provisioner must be the absolute path of a program")
	case s.port < 1024:
		return cli.Usage("--port %d: the server is unprivileged, and needs a port from 1024", s.port)
	case os.Geteuid() != 0:
		return errors.New("root is required to configure the host; run it with sudo")
	case err == nil && !bytes.HasPrefix(old, []byte(setupHeader)):
		return fmt.Errorf("%w: %s was written by hand; move it away, or add admin.token_file and "+
			"clusters.provisioner to it", model.ErrConflict, apiServerConfig)
	}
	return nil
}

func (s *serverSetup) run(c *cobra.Command) (login unattended.Login, err error) {
	ctx, machine := c.Context(), quickstart.Local{}
	_, owner, err := host.LookupAccount("ferryman")
	if err != nil {
		return login, err
	}
	s.gid = int(owner.Gid)
	// The unit hides the home directories and /tmp.
	if _, err := machine.Run(ctx, "", "", "systemd-run", "--quiet", "--wait", "--collect", "--uid=ferryman", "-pProtectHome=yes",
		"-pPrivateTmp=yes", "test", "-f", s.provisioner, "-a", "-x", s.provisioner); err != nil {
		return login, fmt.Errorf("user ferryman cannot run %s; install it with mode 755, outside /home, /root and /tmp", s.provisioner)
	}
	if _, err := machine.Run(ctx, "", "", "install", "-d", "-m750", "-gferryman", apiServerSecrets); err != nil {
		return login, err
	}
	if _, err := machine.Run(ctx, "", "", "install", "-d", "-m700", "-oferryman", "-gferryman", apiServerData); err != nil {
		return login, err
	}
	if _, err := machine.Run(ctx, "ferryman", "", "mkdir", "-p", apiServerData+"/clusters", apiServerData+"/tokens",
		apiServerData+"/provisioners", apiServerData+"/artefacts"); err != nil {
		return login, err
	}
	if s.lost.Recovery != nil {
		if err := s.restoreSecrets(ctx); err != nil {
			return login, err
		}
	}
	for _, path := range s.packages {
		content, err := os.ReadFile(path)
		if err == nil {
			err = install(ctx, "artefacts/"+filepath.Base(path), content)
		}
		if err != nil {
			return login, err
		}
	}
	login.Server = "https://" + net.JoinHostPort(s.names[0], strconv.Itoa(int(s.port)))
	if login.CA, err = s.issueCertificate(); err != nil {
		return login, err
	}
	// The directory's owner could have planted a link to one of root's files.
	data, err := os.OpenRoot(apiServerData)
	if err != nil {
		return login, err
	}
	defer data.Close()
	if login.Recovery, err = s.prepareRecovery(c, data.FS(), login.CA); err != nil {
		return login, err
	}
	if login.Token, err = s.keepToken(ctx, data.FS(), "admin-token"); err != nil {
		return login, err
	}
	if _, err := s.keepToken(ctx, data.FS(), "viewer-token"); err != nil {
		return login, err
	}
	if err := s.writeConfig(); err != nil {
		return login, err
	}
	for _, verb := range []string{"enable", "restart"} {
		if _, err := machine.Run(ctx, "", "", "systemctl", verb, apiServerUnit); err != nil {
			return login, err
		}
	}
	if err := cmp.Or(atomicfile.SyncHost(apiServerData), atomicfile.Remove(apiServerSecrets+"/admin-token"),
		atomicfile.Remove(apiServerSecrets+"/viewer-token")); err != nil {
		return login, err
	}
	return login, awaitServer(ctx, login.Server)
}

// keep returns a file of apiServerSecrets, which it creates if it is missing.
func (s *serverSetup) keep(name string, create func() (string, error)) (string, error) {
	path := filepath.Join(apiServerSecrets, name)
	old, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return string(bytes.TrimSpace(old)) + "\n", err
	}
	content, err := create()
	if err != nil {
		return "", err
	}
	return content, atomicfile.Write(path, []byte(content), 0o640, atomicfile.Owner(0, s.gid))
}

// install writes a file below apiServerData, as the owner of that directory.
func install(ctx context.Context, name string, content []byte) error {
	_, err := quickstart.Local{}.Run(ctx, "ferryman", string(content), "sh", "-c",
		`umask 077 && cat >"$0.part" && sync "$0.part" && mv "$0.part" "$0"`, filepath.Join(apiServerData, name))
	return err
}

func newToken() (string, error) { return rand.Text() + rand.Text() + "\n", nil }

// keepToken returns a token that the server can replace. A restore always creates a new one: the
// lost host may be in other hands, and a recovery file would not know of a rotation.
func (s *serverSetup) keepToken(ctx context.Context, data fs.FS, name string) (string, error) {
	token, err := fs.ReadFile(data, name)
	if errors.Is(err, fs.ErrNotExist) { // older versions kept it with root's files
		token, err = os.ReadFile(filepath.Join(apiServerSecrets, name))
	}
	if errors.Is(err, fs.ErrNotExist) || s.lost.Recovery != nil {
		token, err = []byte(rand.Text()+rand.Text()+"\n"), nil
	}
	if err != nil {
		return "", err
	}
	return string(bytes.TrimSpace(token)), install(ctx, name, token)
}

func (s *serverSetup) issueCertificate() (ca string, err error) {
	if ca, err = s.keep("ca.pem", func() (string, error) {
		created, err := dbca.Create(apiServerSecrets, "api-server", time.Now())
		return string(created), err
	}); err != nil {
		return "", err
	}
	order, path := dbca.Order{Signer: dbca.Authority(ca), Names: s.names, Life: dbca.ServerLife}, dbca.ServerFile(apiServerSecrets)
	if err := order.IssueSeries(apiServerSecrets, time.Now()); err != nil {
		return "", err
	}
	return ca, errors.Join(os.Chown(path, 0, s.gid), os.Chmod(path, 0o640))
}

func (s *serverSetup) writeConfig() error {
	type section = map[string]string
	certificate := dbca.ServerFile(apiServerSecrets)
	text, err := config.Marshal(map[string]any{
		"listen": fmt.Sprint(":", s.port), "artefacts": apiServerData + "/artefacts",
		"tls":    section{"cert": certificate, "key": certificate},
		"admin":  section{"token_file": apiServerData + "/admin-token"},
		"viewer": section{"token_file": apiServerData + "/viewer-token"},
		"clusters": section{"dir": apiServerData + "/clusters", "tokens_dir": apiServerData + "/tokens",
			"provisioners_dir": apiServerData + "/provisioners", "provisioner": s.provisioner},
	})
	if err != nil {
		return err
	}
	return atomicfile.Write(apiServerConfig, append([]byte(setupHeader), text...), 0o640, atomicfile.Owner(0, s.gid))
}

func awaitServer(ctx context.Context, url string) error {
	client, err := source.NewClient(source.Remote{URL: url, CAFile: apiServerSecrets + "/ca.pem"})
	if err != nil {
		return err
	}
	for end := time.Now().Add(cli.DefaultTimeout); ; {
		if err = client.Get(ctx, fleet.PathSession, nil, new(fleet.Session)); err == nil {
			return nil
		} else if time.Now().After(end) || !wait.Sleep(ctx, cli.PollEvery) {
			return fmt.Errorf("%w; check that the name leads to this host, and see `journalctl -u %s`", err, apiServerUnit)
		}
	}
}
