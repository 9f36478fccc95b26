package quickstart

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/config"
	"ferryman/model"
)

// header marks the file that a repeated quick start may replace.
const header = "# Written by `ferryman quickstart`. You may edit it; see `man ferryman-agent.yaml`.\n"

// NodeFile returns the path of the drop-in that describes the host.
func NodeFile(configPath string) string {
	return filepath.Join(config.DropIns(configPath), "node.yaml")
}

// IsNewInstance reports whether configPath belongs to a named instance and does not exist yet. The
// package installs a configuration file only for the default instance.
func IsNewInstance(configPath string) bool {
	_, err := os.Stat(configPath)
	return config.InstanceOf(configPath) != "" && errors.Is(err, fs.ErrNotExist)
}

// Base returns the host's configuration without the file of an earlier quick start. It need not be
// complete. Base fails if the operator has configured the node by hand.
func Base(configPath string) (config.Config, error) {
	old, err := os.ReadFile(NodeFile(configPath))
	if err == nil && !bytes.HasPrefix(old, []byte(header)) {
		return config.Config{}, configuredByHand(NodeFile(configPath))
	}
	cfg, err := loadWith(configPath, nil)
	switch {
	case cfg.Node.Name == "": // the files could not be read, or the name would be the host's
		return cfg, err
	case cfg.Database.Engine != "" || len(cfg.Services) > 0 || cfg.Node.Witness:
		return cfg, configuredByHand(configPath)
	}
	return cfg, nil
}

func configuredByHand(path string) error {
	return fmt.Errorf("%w: this host is already configured (see %s); continue with `ferryman setup` and "+
		"`ferryman init` or `ferryman join`, or remove those settings", model.ErrConflict, path)
}

// loadWith loads a copy of the configuration in which node is the content of NodeFile.
func loadWith(configPath string, node []byte) (config.Config, error) {
	files, err := config.Files(configPath)
	if err != nil {
		return config.Config{}, err
	}
	dir, err := os.MkdirTemp("", "ferryman-quickstart-")
	if err != nil {
		return config.Config{}, err
	}
	defer os.RemoveAll(dir)
	err = os.MkdirAll(dir+config.DropIns(configPath), 0o700)
	for _, file := range files {
		content, reading := os.ReadFile(file)
		if IsNewInstance(file) {
			reading = nil
		}
		err = cmp.Or(err, reading, os.WriteFile(dir+file, content, 0o600))
	}
	if err = cmp.Or(err, os.WriteFile(dir+NodeFile(configPath), node, 0o600)); err != nil {
		return config.Config{}, fmt.Errorf("cannot read the agent's configuration: %w", err)
	}
	cfg, err := config.Load(dir+configPath, nil)
	if errors.Is(err, model.ErrInvalid) {
		err = fmt.Errorf("%w: %s", model.ErrInvalid, strings.ReplaceAll(err.Error(), dir, ""))
	}
	return cfg, err
}

// nodeFile returns the content of NodeFile.
func (p *planner) nodeFile() ([]byte, error) {
	node := map[string]any{"name": p.Name, "address": net.JoinHostPort(p.Address, p.PeerPort())}
	if host, _, _ := net.SplitHostPort(p.Base.Node.Listen); p.Port != 0 {
		node["listen"] = net.JoinHostPort(host, p.PeerPort())
	}
	if p.Zone != "" {
		node["zone"] = p.Zone
	}
	if len(p.Services) == 0 {
		node["witness"] = true
	}
	all := map[string]any{"node": node}
	if p.Invitation != nil {
		all["join"] = p.Invitation.Members
	}
	if p.Base.Source.File == "" && p.Base.Source.URL == "" {
		all["source"] = map[string]string{"file": p.desiredFile()}
	}
	if p.TelemetryListen != "" {
		all["telemetry"] = map[string]string{"listen": p.TelemetryListen}
	}
	if len(p.BackupDirs) > 0 {
		all["backups"] = map[string][]string{"directories": p.BackupDirs}
	}
	var services []map[string]string
	for _, in := range p.Services {
		s := maps.Clone(in.Settings)
		s["engine"], s["supervisor"], s["unit"] = p.Engine.Name, config.SupervisorSystemd, in.Unit
		if s["address"] = net.JoinHostPort(p.Address, strconv.Itoa(in.Port)); strings.Contains(p.Address, ":") {
			delete(s, "listen") // a wildcard of IPv4
		}
		if p.HealthListen != "" && in.NeedsPassword { // only such a service has clients
			s["health_listen"] = p.HealthListen
		}
		if len(p.Tablespaces) > 0 {
			s["tablespace_dirs"] = strings.Join(p.Tablespaces, ", ")
		}
		if in.Tier != "" {
			s["tier"] = in.Tier
		}
		if in.NeedsPassword && len(p.password) > 0 {
			s["password_file"] = p.PasswordFile()
		}
		if p.Invitation != nil && in.NeedsPassword {
			if s["username"] = p.Invitation.Username; s["username"] == "" {
				delete(s, "username")
			}
		}
		if p.keepsData() {
			maps.Copy(s, p.Content.KeptSettings)
		}
		services = append(services, s)
	}
	if len(p.Engine.Roles) > 0 {
		all["services"] = services
	} else if len(services) > 0 {
		all["database"] = services[0]
	}
	text, err := config.Marshal(all)
	return append([]byte(header), text...), err
}

// PeerPort returns the port on which the agent will listen.
func (r Request) PeerPort() string {
	if r.Port != 0 {
		return fmt.Sprint(r.Port)
	}
	_, port, _ := net.SplitHostPort(r.Base.Node.Listen) // loading the configuration checks it
	return port
}

// PasswordFile returns where the database's password is kept.
func (r Request) PasswordFile() string {
	return filepath.Join(filepath.Dir(r.ConfigPath), "database-password")
}

func (r Request) desiredFile() string {
	return cmp.Or(r.Base.Source.File, filepath.Join(filepath.Dir(r.ConfigPath), "desired.yaml"))
}

// firstDesiredState returns the desired state for a new cluster. An adopted database keeps its
// settings, and gets manual failover, because its clients may not follow a new primary yet.
func (p *planner) firstDesiredState() []byte {
	mode := model.FailoverAutomatic
	if p.Adopt {
		mode = model.FailoverManual
	} else if p.Nodes < 3 {
		mode = model.FailoverWhenPossible
	}
	text := fmt.Appendf(nil, "cluster: %q\ngeneration: 1\nnodes: %d\ndatabase:\n  engine: %s\n  failover:\n    mode: %s\n",
		p.Cluster, p.Nodes, p.Engine.Name, mode)
	if p.wantsTLS() || p.NoTLS {
		text = fmt.Appendf(text, "  tls:\n    managed: %t\n", p.wantsTLS())
	}
	if p.Engine.SizeFor != nil && !p.Adopt && p.Memory > 0 {
		text = fmt.Appendf(text, "  # For %s of memory and %s of disk.\n  parameters:\n", p.Memory.Human(), p.Disk.Human())
		parameters := p.Engine.SizeFor(p.Memory, p.Disk, p.Nodes)
		for _, name := range slices.Sorted(maps.Keys(parameters)) {
			text = fmt.Appendf(text, "    %s: %s\n", name, parameters[name])
		}
	}
	return text
}
