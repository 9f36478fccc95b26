package setup

import (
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
		RunE: func(c *cobra.Command, _ []string) (err error) {
			var cfg config.Config
			if server {
				_, err = config.LoadAPIServer(path, cli.Environment())
			} else {
				if cfg, err = cli.LoadConfig(path); err == nil {
					if err = agent.CheckFiles(cfg); err == nil {
						err = agent.CheckServices(c.Context(), cfg)
					}
					if err != nil {
						err = fmt.Errorf("%s: %w", path, err)
					}
				}
			}
			if err != nil {
				return cli.InvalidInput(err)
			}
			warnings := cfg.Warnings()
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
