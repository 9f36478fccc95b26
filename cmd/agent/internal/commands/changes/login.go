package changes

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/render"
)

// restartPatience is how long a command waits for an api-server that may be restarting.
const restartPatience = time.Minute

// retryWhileUnavailable repeats a request that is safe to repeat.
func retryWhileUnavailable(c *cobra.Command, request func(context.Context) error) error {
	for end, first := time.Now().Add(restartPatience), true; ; first = false {
		err := request(c.Context())
		if !errors.Is(err, model.ErrUnavailable) || errors.As(err, new(*tls.CertificateVerificationError)) || time.Now().After(end) {
			return err
		} else if first {
			cli.Say(c, "%s; retrying for %s", render.PrintableLine(err.Error()), restartPatience)
		}
		if !wait.Sleep(c.Context(), time.Second) {
			return err
		}
	}
}

// ContextLoginCommand returns the command with which a colleague takes over a new token.
func ContextLoginCommand() *cobra.Command {
	return &cobra.Command{Use: "login FILE", Short: "Save a new administrator's token in the contexts of its api-server",
		Long: `Read the output of "ferryman rotate admin-token", "ferryman api-server setup" or "ferryman api-server
restore". Contexts that have an operator key and an outdated token get the new token. The last two
are recovery files, which also enroll your key as an administrator's.`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			login, err := readLogin(c, args[0])
			if err == nil {
				_, err = useLogin(c, args[0], login)
			}
			return err
		}}
}

func errOutdatedLogin(path string) error {
	return cli.Exitf(cli.ExitRefused, "the api-server rejects the token in %s; repeat `ferryman "+
		"api-server setup` on its host, which prints the current one", path)
}

func readLogin(c *cobra.Command, path string) (login unattended.Login, _ error) {
	if err := hostfs.ReadJSON(path, &login); err != nil {
		return login, cli.Usage("cannot read the login: %w", err)
	}
	if u, err := url.Parse(login.Server); err != nil || u.Scheme != "https" || u.Host == "" || login.Token == "" {
		return login, cli.Usage("%s lacks the server's https URL or the token", path)
	}
	cli.ProtectFile(c, path) // it came through ssh, which hides the file from its writer
	return login, nil
}

// loginOrContext returns a context for the server of a login's file, or else the named context.
// All contexts of that server share the login's token, so it is tried before it is stored.
func loginOrContext(c *cobra.Command, path, name string) (to contexts.Context, err error) {
	if path == "" {
		if to, err = contexts.Load(name); err != nil {
			return to, cli.Usage("--login is required, or a context: %w", err)
		}
		return to, nil
	}
	login, err := readLogin(c, path)
	if err != nil {
		return to, err
	}
	if err := tryLogin(c, login); errors.Is(err, source.ErrUnauthorized) { // it has been rotated since
		saved, _ := contexts.Path("servers", loginName(login)+".token")
		if token, err := source.ReadToken(saved); err == nil {
			login.Token = token
		}
	} else if err != nil {
		return to, err
	}
	return useLogin(c, path, login)
}

// useLogin stores a login, and returns a context for its server. With a recovery file it enrolls
// the user's key, and then needs no valid token.
func useLogin(c *cobra.Command, path string, login unattended.Login) (to contexts.Context, err error) {
	rejected := tryLogin(c, login)
	if rejected != nil && !errors.Is(rejected, source.ErrUnauthorized) {
		return to, rejected
	}
	var keyFile string
	if login.Recovery != nil {
		own, key, err := contexts.EnsureKey()
		if err == nil {
			_, err = sendEnrollment(c, login, remote.Enrollment{Key: key})
		}
		if err == nil {
			keyFile = own
		} else if !errors.Is(err, model.ErrUnsupported) && !errors.Is(err, source.ErrUnauthorized) { // another or older server
			return to, cli.ExplainServer(err)
		}
	}
	if rejected != nil && keyFile == "" {
		return to, errOutdatedLogin(path)
	} else if rejected != nil {
		login.Token = ""
	}
	to, err = storeLogin(c, login)
	to.KeyFile = keyFile
	return to, err
}

// sendEnrollment authenticates with the login's recovery key.
func sendEnrollment(c *cobra.Command, login unattended.Login, e remote.Enrollment) (tokens remote.Tokens, err error) {
	login.Token = login.Recovery.Keyring.EnrollmentToken()
	err = withLogin(login, func(settings source.Remote) error {
		server, err := source.NewClient(settings)
		if err != nil {
			return err
		}
		return retryWhileUnavailable(c, func(ctx context.Context) error {
			return server.Exchange(ctx, http.MethodPost, remote.PathAdministrators, 0, e, &tokens)
		})
	})
	return tokens, err
}

// explainRejection says why the api-server has rejected the token of a context. It returns other
// errors unchanged.
func explainRejection(to contexts.Context, err error) error {
	switch {
	case !errors.Is(err, source.ErrUnauthorized):
		return err
	case to.Name != "" && to.KeyFile == "":
		return cli.Usage("context %s is read-only, and this command requires an operator or administrator; see "+
			"`ferryman operators --help`", to.Name)
	}
	return cli.ExplainServer(err)
}

func loginName(login unattended.Login) string {
	u, _ := url.Parse(login.Server) // it has been used
	return u.Host
}

// storeLogin stores the CA and a working token, if any, with the user's other settings. Operators'
// contexts whose own token no longer works get this one; a viewer's context never does.
func storeLogin(c *cobra.Command, login unattended.Login) (to contexts.Context, err error) {
	if to.Server = login.Server; login.CA != "" {
		to.CAFile, err = contexts.Write([]byte(login.CA), "servers", loginName(login)+".pem")
	}
	if err != nil || login.Token == "" {
		return to, err
	}
	to.TokenFile, err = contexts.Write([]byte(login.Token+"\n"), "servers", loginName(login)+".token")
	if err != nil {
		return to, err
	}
	saved, err := to.OfSameServer()
	for _, other := range saved {
		unsigned := other.Remote()
		unsigned.Sign = nil
		if other.KeyFile != "" && other.TokenFile != "" && other.TokenFile != to.TokenFile &&
			errors.Is(tryServer(c, unsigned), source.ErrUnauthorized) {
			other.TokenFile = to.TokenFile
			err = errors.Join(err, contexts.Store(other))
		}
	}
	return to, err
}

func tryLogin(c *cobra.Command, login unattended.Login) error {
	return withLogin(login, func(settings source.Remote) error { return tryServer(c, settings) })
}

// withLogin calls use with the settings of a login that is not stored.
func withLogin(login unattended.Login, use func(source.Remote) error) error {
	dir, err := os.MkdirTemp("", "ferryman-login")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	remote := source.Remote{URL: login.Server, TokenFile: filepath.Join(dir, "token")}
	if login.CA != "" {
		remote.CAFile = filepath.Join(dir, "ca.pem")
		err = atomicfile.Create(remote.CAFile, []byte(login.CA), 0o600)
	}
	if err = cmp.Or(err, atomicfile.Create(remote.TokenFile, []byte(login.Token), 0o600)); err != nil {
		return fmt.Errorf("cannot try the login: %w", err)
	}
	return use(remote)
}

func tryServer(c *cobra.Command, remote source.Remote) error {
	server, err := source.NewClient(remote)
	if err != nil {
		return err
	}
	return retryWhileUnavailable(c, func(ctx context.Context) error {
		return server.Get(ctx, fleet.PathClusters, nil, new(fleet.Fleet))
	})
}
