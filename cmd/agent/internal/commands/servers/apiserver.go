package servers

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"

	"ferryman/agent/config"
	"ferryman/apiserver"
	"ferryman/cmd/agent/internal/cli"

	"github.com/spf13/cobra"
)

func apiServerCommand() *cobra.Command {
	var path string
	c := &cobra.Command{Use: "api-server",
		Short: "Run the bundled api-server, which serves desired states and provisions hosts",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := config.LoadAPIServer(path, cli.Environment())
			if err != nil {
				return err
			}
			log := newLogger(c.ErrOrStderr(), cfg.Log)
			for _, w := range cfg.Warnings() {
				log.Warn("the configuration is valid but may not do what you intend", "because", w)
			}
			if os.Getenv("GOGC") == "" {
				debug.SetGCPercent(50) // decoding reports leaves much garbage
			}
			server := serverConfig(cfg, os.Getenv("STATE_DIRECTORY"))
			server.Log = log
			if cfg.TLS.Cert != "" {
				if server.TLS, err = apiserver.LoadTLS(cfg.TLS.Cert, cfg.TLS.Key, log); err != nil {
					return fmt.Errorf("tls: %w", err)
				}
			}
			switch cfg.Provisioner.Kind {
			case config.ProvisionExec:
				server.Provisioner = &apiserver.Exec{Program: cfg.Provisioner.Exec}
			case config.ProvisionProcess:
				return errors.New("provisioner.kind process works only in `ferryman demo`; " +
					"use exec with your own script, or none")
			}
			s, err := apiserver.New(server)
			if err != nil {
				return err
			}
			ln, err := net.Listen("tcp", cfg.Listen)
			if err != nil {
				return fmt.Errorf("listen: %w", err)
			}
			return s.Run(c.Context(), ln)
		}}
	c.Flags().StringVar(&path, "config", "/etc/ferryman/api-server.yaml", "path of the api-server configuration")
	c.AddCommand(apiServerSetupCommand(), apiServerRestoreCommand())
	return c
}

// LocateAPIServer returns where the api-server with that configuration has its files.
func LocateAPIServer(path string) (apiserver.Config, error) {
	cfg, err := config.LoadAPIServer(path, cli.Environment())
	if err != nil {
		return apiserver.Config{}, err
	}
	server := serverConfig(cfg, "")
	if _, err := os.Stat(server.Store); err != nil && cfg.DataDir == filepath.Dir(cfg.File) { // the unit cannot write there
		cfg.DataDir = apiServerData
		server = serverConfig(cfg, "")
	}
	return server, nil
}

// serverConfig returns the settings that need no loading or checking. unitDir is the state
// directory that systemd provides, if any.
func serverConfig(cfg config.APIServer, unitDir string) apiserver.Config {
	server := apiserver.Config{Artefacts: cfg.Artefacts, Viewer: apiserver.Viewer(cfg.Viewer),
		AdminTokenFile: cfg.Admin.TokenFile, StaleAfter: cfg.StaleAfter.Std()}
	if c := cfg.Clusters; c.Dir != "" {
		server.Fleet = apiserver.Fleet{Dir: c.Dir, TokensDir: c.TokensDir, ProvisionersDir: c.ProvisionersDir,
			Provisioner: c.Provisioner, StateDir: filepath.Join(cfg.DataDir, "hosts"),
			Keyring: filepath.Join(cfg.DataDir, apiserver.KeyringFile)}
		server.Store = filepath.Join(cfg.DataDir, "fleet.db")
		return server
	}
	server.Document, server.TokenFile = cfg.File, cfg.TokenFile
	const writable = 2
	beside := filepath.Dir(cfg.File)
	if cfg.DataDir == beside && unitDir != "" && syscall.Access(beside, writable) != nil {
		cfg.DataDir = unitDir // the packaged unit makes /etc read-only
	}
	// The files of several servers may share a directory.
	prefix := filepath.Join(cfg.DataDir, "api-server."+filepath.Base(cfg.File))
	server.Store, server.State = prefix+".db", filepath.Join(beside, "api-server.state.json")
	if _, err := os.Stat(server.State); cfg.DataDir != beside && errors.Is(err, fs.ErrNotExist) {
		server.State = prefix + ".state.json"
	}
	return server
}
