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
// commands and package scripts, which the configuration would reject.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return slices.Contains([]string{socketEnv, "FERRYMAN_REDIS_RELEASES", "FERRYMAN_PURGE"}, name)
	})
}

// configFlag adds the flags --config and --instance, either of which sets path.
func configFlag(c *cobra.Command, path *string) {
	c.Flags().StringVar(path, "config", defaultConfig, "path of the agent configuration")
	c.Flags().Var(instanceFlag{path}, "instance", "select one of this host's named instances")
	c.MarkFlagsMutuallyExclusive("config", "instance")
}

// instanceFlag selects an instance by its configuration file, from which all else follows.
type instanceFlag struct{ path *string }

func (f instanceFlag) Type() string { return "name" }

func (f instanceFlag) String() string { return string(config.InstanceOf(*f.path)) }

func (f instanceFlag) Set(name string) error {
	i, err := config.ParseInstance(name)
	if err == nil {
		*f.path = i.ConfigFile()
	}
	return err
}

// agentUnit returns the unit of the agent with the configuration at path, as an operator types it.
func agentUnit(path string) string { return config.InstanceOf(path).Qualify("ferryman") }

// loadConfig reads the agent's configuration as the agent does.
func loadConfig(path string) (config.Config, error) { return config.Load(path, environment()) }
