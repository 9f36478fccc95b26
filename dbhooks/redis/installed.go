package redis

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"ferryman/dbhooks"
	"ferryman/internal/engine"
)

// findInstalled returns the servers of Debian's and the RHEL family's packages.
func findInstalled(root string) (all []engine.Installation) {
	exists := func(path string) bool {
		_, err := os.Stat(filepath.Join(root, path))
		return err == nil
	}
	for _, name := range []string{"redis", "valkey"} {
		packages := []string{name + "-server", name} // each is named like its unit
		i := slices.IndexFunc(packages, func(unit string) bool {
			return exists("/usr/lib/systemd/system/"+unit+".service") || exists("/lib/systemd/system/"+unit+".service")
		})
		config := fmt.Sprintf("/etc/%s/%[1]s.conf", name)
		if i < 0 || !exists(config) {
			continue
		}
		lines, unreadable := readDirectives(filepath.Join(root, config))
		value := func(directive, otherwise string) string {
			if d, ok := lastDirective(lines, directive); ok && len(d.args) == 1 {
				return d.args[0]
			}
			return otherwise
		}
		port, _ := strconv.Atoi(value("port", "6379"))
		dir := value("dir", "/var/lib/"+name)
		if unreadable == nil && (port == 0 || !filepath.IsAbs(dir) || value("aclfile", "") != "") {
			unreadable = fmt.Errorf("%s uses TLS only, an ACL file or a relative dir; configure the agent by hand", config)
		}
		local := New(dbhooks.Config{Address: fmt.Sprint("127.0.0.1:", port), Dir: dir, Password: value("requirepass", "")})
		all = append(all, engine.Installation{
			Unit: packages[i] + ".service", User: name, Port: port, Package: packages[i], NeedsPassword: true,
			Settings: map[string]string{"data_dir": dir, ConfigFile: config},
			Examine: func(ctx context.Context, _ engine.Runner) (engine.Content, error) {
				if unreadable != nil {
					return engine.Content{}, unreadable
				}
				return local.examine(ctx, exists), nil
			},
		})
	}
	return all
}

// examine reports what a server holds that runs with its package's configuration.
func (e *Engine) examine(ctx context.Context, exists func(path string) bool) engine.Content {
	c := engine.Content{Kind: engine.PrimaryData, KeptSettings: map[string]string{Connect: e.cfg.Address}}
	for _, name := range []string{snapshotName, logName, oldLogName} {
		c.Paths = append(c.Paths, filepath.Join(e.cfg.Dir, name))
	}
	if e.cfg.Password != "" {
		c.Password = &e.cfg.Password
	}
	client, err := e.connectWith(ctx, e.cfg.Address, e.cfg.Password)
	if isNotListening(err) && !slices.ContainsFunc(c.Paths, exists) {
		c.Kind = engine.NoDatabase // it may still be running on another address, so it is stopped
		return c
	}
	var in info
	var protected map[string]string
	if err == nil {
		defer client.Close()
		var configErr error
		in, err = queryInfo(ctx, client)
		protected, configErr = client.ConfigGet(ctx, "protected-mode").Result()
		err = cmp.Or(err, configErr)
	}
	switch replicas, _ := in.replicas(); {
	case err != nil:
		c.Unadoptable = fmt.Sprintf("it cannot be queried at %s (%v); start it, and let it listen there", e.cfg.Address, err)
	case !in.master():
		c.Kind = engine.ReplicaData
	case !in.hasData() && !in.loading() && len(replicas) == 0:
		c.Kind = engine.UnusedDatabase
	case e.cfg.Password == "" && protected["protected-mode"] == "yes":
		c.Unadoptable = "it has no password, so it refuses other hosts; set requirepass, which its clients then need"
	case e.cfg.Password == "":
		c.Password = new("") // a new password would lock its clients out
	}
	return c
}
