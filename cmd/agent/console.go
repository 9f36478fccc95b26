package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/model"
)

// defaultTimeout is the default of --timeout.
const defaultTimeout = 10 * time.Second

// console is a command's connection to the local agent.
type console struct {
	socket  string
	config  string
	timeout time.Duration
}

// flags adds the flags of every command that contacts the agent.
func (k *console) flags(c *cobra.Command) {
	c.Flags().StringVar(&k.socket, "socket", "",
		"the agent's control socket (default: $"+socketEnv+", or control_socket in agent.yaml)")
	configFlag(c, &k.config)
	c.Flags().DurationVar(&k.timeout, "timeout", defaultTimeout, "how long to wait for a response")
}

// path returns the path of the control socket.
func (k *console) path(c *cobra.Command) (string, error) {
	switch {
	case k.timeout <= 0:
		return "", usage("--timeout %s: must be positive", k.timeout)
	case k.socket != "":
		return k.socket, nil
	case os.Getenv(socketEnv) != "" && !c.Flags().Changed("instance"):
		return os.Getenv(socketEnv), nil
	}
	cfg, err := loadConfig(k.config)
	if err == nil {
		return cfg.ControlSocket, nil
	}
	if c.Flags().Changed("config") {
		return "", err
	}
	// The agent may be running even if its configuration is invalid or unreadable.
	return config.InstanceOf(k.config).Default().ControlSocket, nil
}

// with calls f with a connection to the agent, and adds advice to its error.
func (k *console) with(c *cobra.Command, f func(*rpc.ControlClient) error) error {
	path, err := k.path(c)
	if err != nil {
		return err
	}
	client, err := rpc.DialControl(path)
	if err != nil {
		return err
	}
	defer client.Close()
	return k.explain(c, path, f(client))
}

// within calls f with the deadline of --timeout.
func (k *console) within(c *cobra.Command, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(c.Context(), k.timeout)
	defer cancel()
	return f(ctx)
}

// call is like with, but limited by --timeout.
func (k *console) call(c *cobra.Command, f func(context.Context, *rpc.ControlClient) error) error {
	return k.with(c, func(client *rpc.ControlClient) error {
		return k.within(c, func(ctx context.Context) error { return f(ctx, client) })
	})
}

// withReport is like call, and also passes f the leader's report.
func (k *console) withReport(c *cobra.Command, f func(context.Context, *rpc.ControlClient, model.Report) error) error {
	return k.call(c, func(ctx context.Context, client *rpc.ControlClient) error {
		report, err := client.Report(ctx)
		if err != nil {
			return err
		}
		return f(ctx, client, report)
	})
}

// explain adds advice to err, such as the next command to try.
func (k *console) explain(c *cobra.Command, path string, err error) error {
	var status exitStatus
	switch {
	case err == nil || errors.As(err, &status):
		return err
	case isNotListening(err):
		return exitf(exitUnreachable, "%w on %s; check `systemctl status %s`, "+
			"or pass its control_socket with --socket", errAbsent, path, agentUnit(k.config))
	case errors.Is(err, fs.ErrPermission):
		return exitf(exitUnreachable,
			"user %d %w on %s: run as root, as the agent's user, or as a member of the socket's group",
			os.Geteuid(), errForbidden, path)
	case errors.Is(err, context.Canceled) && c.Context().Err() != nil:
		return exitf(exitFailed, "interrupted")
	case errors.Is(err, context.DeadlineExceeded):
		return exitf(exitUnreachable,
			"no response within %s; check `ferryman status`, or increase --timeout: %w", k.timeout, err)
	case errors.Is(err, model.ErrRefused):
		return model.TrimRefusal(err)
	case errors.Is(err, model.ErrNotLeader):
		return exitf(exitUnreachable, "no Raft leader is reachable; see `ferryman status`: %w", err)
	case errors.Is(err, model.ErrUnavailable):
		return exitf(exitUnreachable,
			"the local agent or the Raft leader is not responding; see `ferryman status`: %w", err)
	}
	return err
}

// errForbidden means that the agent does not accept this user.
var errForbidden = errors.New("is not permitted to connect to the agent")

// errAbsent means that no process listens on the socket.
var errAbsent = errors.New("no agent is listening")

// isNotListening reports whether err means that no process listens on the socket.
func isNotListening(err error) bool {
	return errors.Is(err, errAbsent) || errors.Is(err, fs.ErrNotExist) ||
		errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOTSOCK)
}
