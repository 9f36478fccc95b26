package mgm

import (
	"context"
	"strconv"
	"strings"
)

// A Config is the configuration that a management node serves, with all defaults filled in.
type Config struct {
	Generation uint32
	Nodes      map[int]map[string]string // by node ID and lower-case parameter name; sizes in bytes
}

// Active reports whether a node may connect. Only RonDB has inactive nodes.
func (c Config) Active(id int) bool { return c.Nodes[id]["nodeactive"] != "0" }

// configSections leaves out the connections, whose number grows with the square of the nodes. The
// generation is in SYSTEM, which is read twice to notice a change between the requests.
var configSections = []string{"SYSTEM", "ndbd(DB)", "ndb_mgmd(MGM)", "mysqld(API)", "SYSTEM"}

// Config returns the configuration in a management node's cache, which may differ from config.ini.
func (c *Client) Config(ctx context.Context) (Config, error) {
	return query(ctx, c, func(s *session) (Config, error) {
		for {
			config, first := Config{Nodes: map[int]map[string]string{}}, uint32(0)
			for i, section := range configSections {
				err := s.send(request{command: "show config", args: []arg{{"Section", section}}, reply: "show config reply"})
				if err == nil {
					err = s.in.config(&config)
				}
				if err != nil {
					return Config{}, err
				}
				if i == 0 {
					first = config.Generation
				}
			}
			if len(config.Nodes) == 0 {
				return Config{}, protocolErrorf("the configuration has no nodes")
			}
			if config.Generation == first {
				return config, nil
			}
		}
	})
}

// config adds the sections of a reply to config.
func (r *reader) config(config *Config) error {
	section := map[string]string{}
	for {
		line, err := r.line()
		if err != nil {
			return err
		}
		if line != "" && line[0] != '[' {
			name, value, _ := strings.Cut(line, "=")
			section[strings.ToLower(name)] = value
			continue
		}
		if id, err := strconv.Atoi(section["nodeid"]); err == nil {
			config.Nodes[id] = section
		}
		if n, err := strconv.ParseUint(section["configgenerationnumber"], 10, 32); err == nil {
			config.Generation = uint32(n)
		}
		if line == "" {
			return nil
		}
		section = map[string]string{}
	}
}
