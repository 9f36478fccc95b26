package servers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/apiserver"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/internal/dbca"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/unattended"
	"ferryman/model"
)

func apiServerRestoreCommand() *cobra.Command {
	var s serverSetup
	c := &cobra.Command{Use: "restore", Args: cobra.NoArgs,
		Short: "Make this host the replacement of a lost api-server (as root)",
		Long: `Read the output of "ferryman api-server setup" from standard input, and set up the same server here.
This host must have the lost one's name and provisioner, and the lost one must stay off.

The administrator and the viewers get new tokens. The command prints a new recovery file; pass that
to "ferryman clusters reattach" on your own computer. Do not redirect the output to the file that is
being read.`,
		Example: "ferryman api-server restore --package ferryman_*.deb <login.json >new-login.json",
		RunE: func(c *cobra.Command, _ []string) error {
			if cli.IsTerminal(c.InOrStdin()) || json.NewDecoder(c.InOrStdin()).Decode(&s.lost) != nil || s.lost.Recovery == nil ||
				len(s.lost.Recovery.Names) == 0 || s.lost.Recovery.Keyring.Key == "" {
				return cli.Usage("standard input is not a recovery file; `ferryman api-server setup` prints one since version 0.7.0")
			}
			r := s.lost.Recovery
			s.names, s.port, s.provisioner = r.Names, r.Port, cmp.Or(s.provisioner, r.Provisioner)
			if len(r.Packages) > 0 && len(s.packages)+len(offeredPackages()) == 0 {
				return cli.Usage("--package is required, because new hosts got %s from the lost server", strings.Join(r.Packages, ", "))
			}
			return s.execute(c)
		}}
	s.addFlags(c)
	c.Flag("provisioner").Usage += " (default: the lost server's path)"
	return c
}

// offeredPackages returns the names of Ferryman's packages among the artefacts.
func offeredPackages() (names []string) {
	entries, _ := os.ReadDir(apiServerData + "/artefacts") // a new host has none
	for _, entry := range entries {
		if unattended.ArchitectureOf(entry.Name()) != "" {
			names = append(names, entry.Name())
		}
	}
	return names
}

// restoreSecrets gives this host the identity of the lost server. It replaces that of a server
// which has no clusters, such as one that was set up by mistake.
func (s *serverSetup) restoreSecrets(ctx context.Context) error {
	ca, _ := os.ReadFile(apiServerSecrets + "/ca.pem") // a new host has none
	if tokens, _ := filepath.Glob(apiServerData + "/tokens/*.token"); len(tokens) > 0 && string(ca) != s.lost.CA {
		return fmt.Errorf("%w: another api-server on this host has clusters, which would lose it; use a new host", model.ErrConflict)
	}
	if string(ca) != s.lost.CA { // another server's administrators must not inherit the clusters
		if err := install(ctx, apiserver.RosterFile, []byte("{}")); err != nil {
			return err
		}
	}
	r := s.lost.Recovery
	if err := dbca.Authority(s.lost.CA).SaveKey(apiServerSecrets, []byte(r.CAKey)); err != nil {
		return fmt.Errorf("the recovery file is damaged: %w", err)
	}
	for name, content := range map[string]string{"ca.pem": s.lost.CA, "recovery-key": r.Keyring.Key} {
		err := atomicfile.Write(filepath.Join(apiServerSecrets, name), []byte(strings.TrimSpace(content)+"\n"), 0o640, atomicfile.Owner(0, s.gid))
		if err != nil {
			return err
		}
	}
	return nil
}

// prepareRecovery gives the server its keyring, and returns what would restore the server.
func (s *serverSetup) prepareRecovery(c *cobra.Command, data fs.FS, ca string) (*unattended.Recovery, error) {
	key, keyErr := s.keep("recovery-key", newToken)
	caKey, caErr := dbca.Authority(ca).ReadKey(apiServerSecrets)
	// The keyring has the records of the clusters that have not been reattached yet.
	keyring := unattended.Keyring{Records: map[string]string{}}
	raw, err := fs.ReadFile(data, apiserver.KeyringFile)
	if err == nil {
		err = json.Unmarshal(raw, &keyring)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err = cmp.Or(keyErr, caErr, err); err != nil {
		return nil, err
	}
	if keyring.Key = strings.TrimSpace(key); s.lost.Recovery != nil {
		maps.Copy(keyring.Records, s.lost.Recovery.Keyring.Records)
		keyring.Restored = true
	}
	raw, _ = json.Marshal(keyring) // it is plain data
	if err := install(c.Context(), apiserver.KeyringFile, raw); err != nil {
		return nil, err
	}
	if keyring, err = apiserver.WithRecords(keyring, data, apiserver.Fleet{TokensDir: "tokens", StateDir: "hosts"}); err != nil {
		cli.Say(c, "warning: the recovery file is incomplete: %v", err)
	}
	return &unattended.Recovery{Names: s.names, Port: s.port, Provisioner: s.provisioner, Packages: offeredPackages(),
		CAKey: string(caKey), Keyring: keyring}, nil
}
