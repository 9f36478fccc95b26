package servers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/agent/setup"
	"ferryman/agent/telemetry"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/onhost"
	"ferryman/internal/host/child"
	"ferryman/internal/pgbouncer"
	"ferryman/internal/text/redact"
	"ferryman/systemd"
)

func agentCommand(version string) *cobra.Command {
	var path string
	c := &cobra.Command{Use: "agent", Short: "Run the agent on this node", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, invalid, err := loadConfigOrLast(lastConfigDir(path), path)
			if err != nil {
				return err
			}
			if os.Geteuid() == 0 && cfg.Supervisor() == config.SupervisorSystemd {
				return errors.New("the agent must not run as root when systemd runs the database; " +
					"run `ferryman setup`, then `systemctl start ferryman`")
			}
			log := newLogger(c.ErrOrStderr(), cfg.Log)
			for _, w := range cfg.Warnings() {
				log.Warn("the configuration is valid but may not do what you intend", "because", w)
			}
			if invalid != nil {
				log.Error("the configuration is invalid; using the last valid one", "error", invalid)
			} else if agent.IsRelease(cfg) { // the installed agent, which starts first, may not understand the files
				log.Debug("leaving the copy of the configuration to the installed agent")
			} else if err := updateLastConfig(lastConfigDir(path), path, cfg); err != nil {
				log.Warn("cannot keep a copy of the configuration; a mistake in it would keep the "+
					"agent and the database from starting", "error", err)
			}
			if program := agent.Launch(cfg, log); program != "" {
				err := syscall.Exec(program, append([]string{program}, os.Args[1:]...), os.Environ())
				log.Error("the upgraded agent binary cannot be started; running the installed agent instead",
					"program", program, "error", err)
			}
			check := func() error { return checkConfigFiles(path, cfg) }
			methods := onhost.Methods(cfg, version)
			ready := func() {
				if err := systemd.Ready(); err != nil {
					log.Warn("could not notify systemd that the agent is ready", "error", err)
				}
			}
			a, err := agent.New(cfg, agent.Deps{Log: log, Version: version, CheckConfig: check, HostMethods: methods,
				Ready: ready, IsNeighbour: setup.Host{Instance: cfg.Instance}.IsNeighbour})
			if err != nil {
				return err
			}
			switch err := a.Run(c.Context()); {
			case errors.Is(err, agent.ErrRestart):
				return cli.Exit(cli.ExitRestart, nil)
			case errors.Is(err, agent.ErrStopped):
				return cli.Exit(cli.ExitStay, nil)
			case errors.Is(err, agent.ErrOldAgents) && agent.IsRelease(cfg):
				// After status 0, any supervisor starts the installed agent, which rolls back.
				fmt.Fprintln(c.ErrOrStderr(), "ferryman:", err)
				return nil
			case errors.Is(err, agent.ErrDeparted), errors.Is(err, agent.ErrCopy):
				// systemd treats an exit before readiness as a failure, whatever the status.
				_ = systemd.Ready()
				_ = systemd.Say(err.Error())
				if agent.IsRelease(cfg) && !errors.Is(err, agent.ErrCopy) { // an older one might join
					// This binary comes from an upgrade and may be at fault, so it must not keep
					// the node down. Exit with 0: systemd then starts the host's installed agent,
					// which checks again.
					fmt.Fprintln(c.ErrOrStderr(), "ferryman:", err)
					return nil
				}
				return cli.Exit(cli.ExitStay, err)
			default:
				return err
			}
		}}
	cli.ConfigFlag(c, &path)
	return c
}

// watchTrialCommand is the watchdog that the installed agent starts next to an unconfirmed upgrade.
func watchTrialCommand() *cobra.Command {
	var store string
	var pid int
	var step uint64
	var detach bool
	c := &cobra.Command{Use: "watch-trial", Short: "Stop an upgraded agent that does not rejoin the cluster in time",
		Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if detach {
				self, err := os.Executable()
				if err != nil {
					return err
				}
				again := child.Command(context.Background(), child.Options{Session: true},
					self, "watch-trial", "--store", store, "--agent", fmt.Sprint(pid), "--step", fmt.Sprint(step))
				again.Stderr = os.Stderr
				return again.Start()
			}
			return agent.WatchTrial(c.Context(), store, pid, step, newLogger(c.ErrOrStderr(), config.Default().Log))
		}}
	c.Flags().StringVar(&store, "store", "", "directory of installed releases")
	c.Flags().IntVar(&pid, "agent", 0, "process ID of the agent")
	c.Flags().Uint64Var(&step, "step", 0, "ID of the operation that started the upgrade")
	c.Flags().BoolVar(&detach, "detach", false, "detach from the parent process")
	return c
}

// newLogger returns a logger that writes to w or, if w is the journal's stream, sends structured
// entries to journald. It redacts secrets.
func newLogger(w io.Writer, l config.Log) *slog.Logger {
	return slog.New(redact.Handler(logHandler(w, l)))
}

func logHandler(w io.Writer, l config.Log) slog.Handler {
	var level slog.Level
	if err := level.UnmarshalText([]byte(l.Level)); err != nil {
		level = slog.LevelInfo
	}
	options := &slog.HandlerOptions{Level: level}
	if l.Format == "json" {
		return slog.NewJSONHandler(telemetry.NewLogWriter(w), options)
	}
	if telemetry.OnJournal(w) {
		return telemetry.NewJournal(w, level)
	}
	return slog.NewTextHandler(telemetry.NewLogWriter(w), options)
}

// poolerCommand runs PgBouncer for the agent. The pooler's systemd unit starts it.
func poolerCommand() *cobra.Command {
	var dir string
	c := &cobra.Command{Use: "pooler", Short: "Run this host's PgBouncer", Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			watched := make(chan error, 1)
			ctx, cancel := context.WithCancel(context.WithoutCancel(c.Context()))
			go func() { watched <- systemd.Watchdog(ctx, nil) }()
			err := pgbouncer.Run(c.Context(), dir, newLogger(c.ErrOrStderr(), config.Default().Log))
			cancel()
			return errors.Join(err, <-watched)
		}}
	c.Flags().StringVar(&dir, "dir", "", "directory of the pooler's files, created by the agent")
	_ = c.MarkFlagRequired("dir") // fails only for an undefined flag
	return c
}

// guardCommand runs the fencing watchdog. The agent or the watchdog's systemd unit starts it.
func guardCommand(version string) *cobra.Command {
	var path string
	var standby bool
	c := &cobra.Command{Use: "guard", Short: "Run the fencing watchdog, which fences the primary when its lease expires",
		Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return agent.RunGuard(c.Context(), path, standby, version, newLogger(c.ErrOrStderr(), config.Default().Log))
		}}
	c.Flags().StringVar(&path, "spec", "", "configuration file of the fencing watchdog, written by the agent")
	c.Flags().BoolVar(&standby, "standby", false,
		"run as the standby process that takes over if the active fencing watchdog exits or hangs")
	_ = c.MarkFlagRequired("spec") // fails only for an undefined flag
	return c
}
