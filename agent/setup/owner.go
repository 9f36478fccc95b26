package setup

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/agent/config"
)

// configComment starts the line of the agent's drop-in that records a non-default configuration
// path. The line is needed only if no database unit names that path.
const configComment = "# Configuration: "

var configInDropIn = regexp.MustCompile(
	`(?m)^(?:ExecStart=/usr/bin/ferryman database --config |` + configComment + `)(\S+)`)

// previous describes the files of an earlier setup.
type previous struct {
	config string   // the configuration for which they were written
	units  []string // the database units
}

// readPrevious returns nil if the host has not been set up.
func (h Host) readPrevious() (*previous, error) {
	paths, err := h.written()
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	p := &previous{config: h.Instance.ConfigFile()}
	for _, path := range paths {
		if filepath.Base(filepath.Dir(filepath.Dir(path))) != filepath.Base(unitsDir) {
			continue
		}
		raw, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		if m := configInDropIn.FindSubmatch(raw); m != nil {
			p.config = unescapeArgument(string(m[1]))
		}
		if strings.Contains(string(raw), "\nExecStart=/usr/bin/ferryman database") {
			p.units = append(p.units, unitOf(path))
		}
	}
	return p, nil
}

// unitOf returns the unit to which a drop-in belongs.
func unitOf(dropIn string) string {
	return strings.TrimSuffix(filepath.Base(filepath.Dir(dropIn)), ".d")
}

func (p *previous) isFor(configPath string) bool {
	return config.InstanceOf(configPath) != "" || filepath.Clean(p.config) == filepath.Clean(configPath)
}

// checkSameCluster refuses to replace the files that another configuration's cluster depends on. A
// configuration that was only moved or copied may take them over.
func (h Host) checkSameCluster(cfg config.Config, configPath string, dbs []*database) error {
	p, err := h.readPrevious()
	if err != nil || p == nil || p.isFor(configPath) {
		return err
	}
	dropsUnit := slices.ContainsFunc(p.units, func(unit string) bool {
		return !slices.ContainsFunc(dbs, func(db *database) bool { return db.unit == unit })
	})
	old, unreadable := config.Load(filepath.Join(h.Root, p.config), nil)
	sameDatabase := func(a, b config.Database) bool { return a.DataDir == b.DataDir && a.Address == b.Address }
	sameNode := old.DataDir == cfg.DataDir && slices.EqualFunc(old.All(), cfg.All(), sameDatabase)
	if !dropsUnit && (unreadable != nil || sameNode) {
		return nil
	}
	return fmt.Errorf("nothing was written: this host is set up for the cluster in %s, which depends on the "+
		"files that would be replaced; for a second cluster, use a named instance (--instance); "+
		"to replace the first, run `ferryman setup --remove`", p.config)
}

// CheckConfig returns an error if the instance was set up for another configuration.
func (h Host) CheckConfig(configPath string) error {
	p, err := h.readPrevious()
	if err != nil || p == nil || p.isFor(configPath) {
		return err
	}
	return fmt.Errorf("this host is set up for %s, not for %s; check --config", p.config, configPath)
}
