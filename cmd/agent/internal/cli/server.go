package cli

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/contexts"
	"ferryman/internal/remote"
	"ferryman/model"
)

// ContextEnv is the variable that names a saved context for the commands.
const ContextEnv = "FERRYMAN_CONTEXT"

// ServerFlags are the flags that say how to reach an api-server.
type ServerFlags struct {
	// Given holds the flags' values. Its Name is that of --context.
	Given contexts.Context
}

// AddFlags adds the flags of the server itself, except one that the command already has.
func (s *ServerFlags) AddFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.Given.Server, "api-server", "", "`URL` of the api-server, to work from outside the cluster")
	f.StringVar(&s.Given.TokenFile, "token-file", "", "file that contains the bearer token for --api-server")
	if f.Lookup("ca-file") == nil {
		f.StringVar(&s.Given.CAFile, "ca-file", "", "CA certificates for --api-server (default: the system trust store)")
	}
}

// AddContextFlag adds --context.
func (s *ServerFlags) AddContextFlag(c *cobra.Command) {
	c.Flags().StringVar(&s.Given.Name, "context", "", "use this saved context (default: $"+ContextEnv+", or the current one)")
}

// AddClusterFlags adds the flags that signed commands need too.
func (s *ServerFlags) AddClusterFlags(c *cobra.Command) {
	c.Flags().StringVar(&s.Given.Cluster, "cluster", "", "name of the cluster, if the api-server has several")
	c.Flags().StringVar(&s.Given.KeyFile, "operator-key", "", "`file` with the private key that signs the command")
}

// Resolve returns the context that the flags select and amend. Without --api-server or --context,
// that is the saved context named fallback, if any. The result has no Server if nothing names one.
func (s *ServerFlags) Resolve(fallback string) (to contexts.Context, err error) {
	given := s.Given
	if given.Server == "" {
		given.Name = cmp.Or(given.Name, fallback)
	}
	if given.Name != "" {
		if to, err = contexts.Load(given.Name); err != nil {
			return to, err
		}
	}
	to = contexts.Context{Name: to.Name, Server: cmp.Or(given.Server, to.Server), Cluster: cmp.Or(given.Cluster, to.Cluster),
		TokenFile: cmp.Or(given.TokenFile, to.TokenFile), CAFile: cmp.Or(given.CAFile, to.CAFile),
		KeyFile: cmp.Or(given.KeyFile, to.KeyFile)}
	if to.Cluster != "" && !source.ValidName(to.Cluster) {
		return to, Usage("--cluster %q is not a valid cluster name", to.Cluster)
	}
	return to, nil
}

// DefaultContext returns the name of the context that applies if no flag names one, or "".
func DefaultContext() string { return cmp.Or(os.Getenv(ContextEnv), contexts.Current()) }

// remoteFlags are the flags of AddFlags that AddLocalFlags lacks, except --ca-file.
var remoteFlags = []string{"api-server", "context", "cluster", "token-file", "operator-key", "on"}

// Remote returns the cluster that the command reaches through an api-server, or nil if it uses the
// local agent. On a node, the current context applies only if it is asked for.
func (k *Console) Remote(c *cobra.Command) (*contexts.Context, error) {
	if k.server == nil || k.To != nil {
		return k.To, nil
	}
	changed, given := c.Flags().Changed, k.server.Given
	asked := slices.ContainsFunc(remoteFlags, changed) || given.CAFile != ""
	for _, local := range []string{"socket", "config", "instance"} {
		switch {
		case !changed(local):
		case !asked:
			return nil, nil
		// Released commands accept the others with --api-server.
		case local == "socket" || given.Server == "":
			return nil, Usage("--%s cannot be used with --api-server or a context", local)
		}
	}
	fallback := DefaultContext()
	if !asked && (fallback == "" || os.Getenv(SocketEnv) != "" || os.Getenv(ContextEnv) == "" && k.isNode(c)) {
		return nil, nil
	}
	switch to, err := k.server.Resolve(fallback); {
	case err != nil:
		return nil, err
	case changed("api-server") && given.Server == "":
		return nil, Usage("--api-server is empty; give it a URL, or leave it out")
	case changed("cluster") && given.Cluster == "":
		return nil, Usage(`--cluster "" is not a valid cluster name`)
	case to.Server != "":
		return &to, nil
	case changed("cluster"):
		return nil, Usage("--cluster requires --api-server or a context")
	case changed("on") || changed("operator-key"):
		return nil, Usage("--on and --operator-key require --api-server or a context")
	}
	return nil, Usage("--token-file and --ca-file require --api-server or a context")
}

// WorksOnlyOnNode reports whether c uses this host's agent or its files, and cannot use a context.
func WorksOnlyOnNode(c *cobra.Command) bool {
	return c.Flags().Lookup("instance") != nil && c.Flags().Lookup("context") == nil
}

// IgnoredContext returns the context that other commands would use here, if c cannot and its flags
// name no local agent. Otherwise it returns "".
func IgnoredContext(c *cobra.Command) string {
	k := Console{ConfigFile: defaultConfig, Timeout: DefaultTimeout}
	if !WorksOnlyOnNode(c) || slices.ContainsFunc([]string{"socket", "config", "instance"}, c.Flags().Changed) ||
		os.Getenv(SocketEnv) != "" || DefaultContext() == "" || k.isNode(c) {
		return ""
	}
	return DefaultContext()
}

// isNode reports whether this host has an agent, even one that is down. The package's configuration
// file proves nothing.
func (k *Console) isNode(c *cobra.Command) bool {
	socket, _ := k.SocketPath(c)
	if _, err := os.Stat(socket); !errors.Is(err, fs.ErrNotExist) {
		return true
	}
	cfg, _ := LoadConfig(k.ConfigFile) // it has the defaults after an error
	_, err := os.Stat(filepath.Join(cfg.DataDir, "node-id"))
	return err == nil
}

// openTunnel sets k.Tunnel, which all of the command's calls share.
func (k *Console) openTunnel(to contexts.Context) (err error) {
	if k.Timeout <= 0 {
		return Usage("--timeout %s: must be positive", k.Timeout)
	}
	keyless := to.KeyFile == ""
	if keyless {
		to.KeyFile, err = contexts.DefaultKeyFile()
	}
	if k.Tunnel == nil && err == nil {
		k.Tunnel, err = contexts.OpenTunnel(to, k.Node, k.Timeout)
	}
	if errors.Is(err, fs.ErrNotExist) && keyless && to.Name != "" {
		return Usage("context %s is read-only, and this command must be signed; see `ferryman operators --help`", to.Name)
	} else if errors.Is(err, fs.ErrNotExist) {
		return Usage("%w; commands through the api-server are signed, see `ferryman operators --help`", err)
	}
	return err
}

// explained is a tunnel whose errors have advice.
type explained struct{ *contexts.Tunnel }

func (t explained) Call(ctx context.Context, method string, arguments []byte, changes bool) ([]byte, error) {
	result, err := t.Tunnel.Call(ctx, method, arguments, changes)
	return result, ExplainServer(err)
}

// RequireNode refuses to let a command that concerns one host reach an arbitrary one.
func (k *Console) RequireNode(c *cobra.Command) error {
	to, err := k.Remote(c)
	if to != nil && k.Node == "" {
		return Usage("`%s` concerns one host; name it with --on NODE (`ferryman nodes` lists them)", c.CommandPath())
	}
	return err
}

// TargetFlags returns the flags with which another command reaches the same agent.
func (k *Console) TargetFlags(c *cobra.Command) ([]string, error) {
	to, err := k.Remote(c)
	if to == nil && err == nil {
		socket, err := k.SocketPath(c)
		return []string{"--socket", socket}, err
	} else if err != nil {
		return nil, err
	}
	key, _ := contexts.DefaultKeyFile() // openTunnel has reported any error
	flags := []string{"--api-server=" + to.Server, "--cluster=" + to.Cluster, "--token-file=" + to.TokenFile,
		"--ca-file=" + to.CAFile, "--operator-key=" + cmp.Or(to.KeyFile, key), "--on=" + k.Node}
	return slices.DeleteFunc(flags, func(flag string) bool { return strings.IndexByte(flag, '=') == len(flag)-1 }), nil
}

// ExplainServer adds advice to an error of the api-server or of the tunnel through it.
func ExplainServer(err error) error {
	status, _ := errors.AsType[*source.StatusError](err)
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, remote.ErrOtherCluster):
		return Exitf(ExitRefused, "%w; if the cluster was created again, get its fingerprint from `ferryman "+
			"operators` on a node or from a colleague, and run `ferryman context add NAME --fingerprint FINGERPRINT`", err)
	case errors.Is(err, contexts.ErrUncertain):
		return Exit(ExitUnreachable, err)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return Exitf(ExitUnreachable, "%w; name the CA of the api-server's certificate with --ca-file", err)
	case errors.Is(err, model.ErrRefused):
		return Exit(ExitRefused, model.TrimRefusal(err))
	case errors.Is(err, context.DeadlineExceeded):
		return Exitf(ExitUnreachable, "no response through the api-server; check `ferryman clusters`, or increase "+
			"--timeout: %w", err)
	case status == nil || !source.Unheard(err):
		return Exit(ExitCode(err), err)
	case status.Code == http.StatusUnauthorized:
		return Exitf(ExitRefused, "the api-server has rejected the request: %s; ask an operator for an invitation, or "+
			"save the administrator's current token with `ferryman context login`", status.Text)
	case errors.Is(err, model.ErrUnsupported):
		return Exitf(ExitFailed, "the api-server has no such cluster, or is too old to pass on commands: %w", err)
	case status.Code/100 == 4:
		return Exitf(ExitRefused, "%s", status.Text)
	}
	return Exitf(ExitUnreachable, "%s", status.Text)
}
