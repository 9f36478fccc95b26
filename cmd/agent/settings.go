package main

import (
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/config"
	"ferryman/agent/setup"
)

// defaultConfig is the default path of the agent's configuration.
const defaultConfig = setup.DefaultConfig

// socketEnv is the variable that names the control socket for the commands.
const socketEnv = "FERRYMAN_SOCKET"

// environment returns the variables that override the configuration, without those meant for the
// commands, which the configuration would reject.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(kv string) bool {
		return strings.HasPrefix(kv, socketEnv+"=") || strings.HasPrefix(kv, "FERRYMAN_REDIS_RELEASES=")
	})
}

// configFlag adds the --config flag.
func configFlag(c *cobra.Command, path *string) {
	c.Flags().StringVar(path, "config", defaultConfig, "path of the agent configuration")
}

// loadConfig reads the agent's configuration as the agent does.
func loadConfig(path string) (config.Config, error) { return config.Load(path, environment()) }
