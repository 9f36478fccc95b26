package importer

import (
	"fmt"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/ndb/internal/configini"
)

const (
	agentPort = "7440"
	sqlPort   = "3306"
	// healthListen is where load balancers check an SQL node.
	healthListen = ":8008"

	// PasswordFile, within Options.Dir, is where the operator puts the password of the SQL account.
	PasswordFile = "database-password"
)

// serviceKeys are the keys that Options.Settings may set, in the order of the generated file.
var serviceKeys = []string{
	"address", "listen", "data_dir", "program", "config_file", "connect", "username", "password_file",
	"health_listen", "unit",
}

// A service is an entry of services in agent.yaml.
type service struct {
	tier, slot string
	keys       map[string]string
}

// agent returns the agent's configuration for c.Host.
func (c *conversion) agent() ([]byte, error) {
	for key := range c.Settings {
		tier, name, _ := strings.Cut(key, ".")
		if !slices.Contains([]string{"management", "data", "sql"}, tier) || !slices.Contains(serviceKeys, name) {
			return nil, fmt.Errorf("cannot set %s with --set; use TIER.KEY, where TIER is management, "+
				"data or sql, and KEY is one of %s",
				key, strings.Join(serviceKeys, ", "))
		}
	}
	var join []string
	for _, host := range c.hosts {
		join = append(join, strconv.Quote(net.JoinHostPort(host, agentPort)))
	}
	text := fmt.Appendf(nil, "node: {name: %q, address: %q}\njoin: [%s]\nsource: {file: %q}\nservices:\n",
		nodeName(c.Host), net.JoinHostPort(c.Host, agentPort), strings.Join(join, ", "), path.Join(c.Dir, DesiredFile))
	dirs := map[string]string{}
	for _, s := range c.services() {
		guessed := s.keys["unit"]
		for _, name := range serviceKeys {
			if value, ok := c.Settings[s.tier+"."+name]; ok {
				s.keys[name] = value
			}
		}
		text = fmt.Appendf(text, "  - tier: %s\n    slot: %s\n    engine: %s\n    supervisor: systemd\n",
			s.tier, s.slot, c.engine())
		for _, name := range serviceKeys {
			if s.keys[name] != "" {
				text = fmt.Appendf(text, "    %s: %q\n", name, s.keys[name])
			}
		}
		c.checkService(s, guessed, dirs)
	}
	return text, nil
}

// nodeName returns a node name for a host name or an address.
func nodeName(host string) string {
	if net.ParseIP(host) != nil {
		return strings.Join(strings.FieldsFunc(host, func(r rune) bool { return r == '.' || r == ':' }), "-")
	}
	return strings.ToLower(host)
}

// services returns the services of c.Host.
func (c *conversion) services() (all []service) {
	for _, kind := range []configini.Kind{configini.Management, configini.Data} {
		nodes := slices.DeleteFunc(c.active(kind), func(n configini.Node) bool { return n.Host != c.Host })
		for i, n := range nodes {
			s := service{tier: roles[kind], slot: roles[kind], keys: map[string]string{}}
			s.keys["data_dir"], _ = c.config.Value(n, "DataDir")
			unit, port := "ndb_mgmd", c.config.Number(n, "PortNumber", configini.ManagementPort)
			if kind == configini.Data {
				unit, port = "ndbmtd", c.config.Number(n, "ServerPort", configini.DataPort+i)
				s.keys["connect"] = c.config.ManagementAddrs()[0]
			} else {
				s.keys["config_file"] = c.Path
			}
			if len(nodes) > 1 {
				s.slot, unit = fmt.Sprint(s.slot, n.ID), fmt.Sprint(unit, "@", n.ID)
			}
			s.keys["address"], s.keys["unit"] = net.JoinHostPort(c.Host, strconv.Itoa(port)), unit+".service"
			all = append(all, s)
		}
	}
	if slices.Contains(c.SQLHosts, c.Host) {
		all = append(all, service{tier: "sql", slot: "sql", keys: map[string]string{
			"address": net.JoinHostPort(c.Host, sqlPort), "data_dir": "/var/lib/mysql", "username": "ferryman",
			"password_file": path.Join(c.Dir, PasswordFile), "health_listen": healthListen, "unit": "mysql.service",
		}})
	}
	return all
}

// checkService reports the keys of a service that cannot be derived from config.ini. dirs holds the
// services that were checked before, by data directory.
func (c *conversion) checkService(s service, guessedUnit string, dirs map[string]string) {
	key := "service " + s.slot
	guesses := map[string]string{"unit": guessedUnit}
	switch s.tier {
	case "data":
		guesses["program"] = "ndbmtd"
	case "sql":
		maps.Copy(guesses, map[string]string{"address": s.keys["address"], "data_dir": s.keys["data_dir"]})
		c.remark(true, key, "create the MySQL account %s with all privileges, and write its password to %s; "+
			"set sql.config_file to the server's my.cnf to keep its options", s.keys["username"], s.keys["password_file"])
	}
	var assumed []string
	for _, name := range slices.Sorted(maps.Keys(guesses)) {
		if _, given := c.Settings[s.tier+"."+name]; !given {
			assumed = append(assumed, s.tier+"."+name+"="+guesses[name])
		}
	}
	if len(assumed) > 0 {
		c.remark(true, key, "config.ini does not say how the service is run on this host; check "+
			"these assumed values and correct them with --set: %s", strings.Join(assumed, " "))
	}

	dir := path.Clean(s.keys["data_dir"])
	switch other := dirs[dir]; {
	case !path.IsAbs(dir):
		c.remark(true, key, "the node has no absolute DataDir; give its working directory with --set %s.data_dir=DIR",
			s.tier)
	case other != "":
		c.remark(true, key, "this service shares directory %s with service %s, but each service "+
			"needs a data_dir of its own; give one of them another directory", dir, other)
	}
	dirs[dir] = s.slot
}
