package setup

import (
	"context"
	"fmt"

	"ferryman/agent"
	"ferryman/agent/config"
	"ferryman/cmd/agent/internal/cli"

	"github.com/spf13/cobra"
)

func configCommand() *cobra.Command {
	return cli.Parent("config", "Check and show the configuration of this host", configValidateCommand(), configShowCommand())
}

func configValidateCommand() *cobra.Command {
	var path string
	var server bool
	c := &cobra.Command{Use: "validate", Short: "Check a configuration for errors", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			warnings, err := validateConfig(c.Context(), path, server)
			if err != nil {
				return cli.InvalidInput(err)
			}
			for _, w := range warnings {
				cli.Say(c, "warning: %s", w)
			}
			if len(warnings) > 0 {
				cli.Say(c, "%s is valid, with warnings", path)
				return nil
			}
			cli.Say(c, "%s is valid", path)
			return nil
		}}
	cli.ConfigFlag(c, &path)
	c.Flags().BoolVar(&server, "api-server", false, "validate an api-server configuration")
	return c
}

// validateConfig checks the configuration of an agent or an api-server, and returns its warnings.
func validateConfig(ctx context.Context, path string, server bool) ([]string, error) {
	if server {
		cfg, err := config.LoadAPIServer(path, cli.Environment())
		return cfg.Warnings(), err
	}
	cfg, err := cli.LoadConfig(path)
	if err != nil {
		return nil, err
	}
	if err = agent.CheckFiles(cfg); err == nil {
		err = agent.CheckServices(ctx, cfg)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return cfg.Warnings(), nil
}

func configShowCommand() *cobra.Command {
	var path string
	c := &cobra.Command{Use: "show", Short: "Print the effective configuration, without secrets", Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := cli.LoadConfig(path)
			if err != nil {
				return cli.InvalidInput(err)
			}
			raw, err := config.Marshal(cfg.Redacted())
			if err != nil {
				return err
			}
			_, err = c.OutOrStdout().Write(raw)
			return err
		}}
	cli.ConfigFlag(c, &path)
	return c
}
