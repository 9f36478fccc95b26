package config

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/go-viper/mapstructure/v2"
	"github.com/spf13/viper"
	"go.yaml.in/yaml/v3"
)

// envPrefix begins the variables that override settings: node.name is
// FERRYMAN_NODE_NAME. Lists are separated by commas.
const envPrefix = "FERRYMAN_"

// Load reads an agent's configuration from the file at path, then from its drop-ins (agent.d/*.yaml
// for agent.yaml) in name order, then from environ, which has the form of os.Environ. An invalid
// configuration is reported as Problems.
func Load(path string, environ []string) (Config, error) { return InstanceOf(path).Load(path, environ) }

// Load is like the function Load, for a file that may be outside the instance's directory.
func (i Instance) Load(path string, environ []string) (Config, error) {
	c := i.Default()
	origin, err := load(&c, path, environ)
	if err != nil {
		return c, err
	}
	c.applyServiceDefaults(origin)
	c.derive()
	return c, c.validate(path, origin)
}

// LoadAPIServer is Load for the configuration of `ferryman api-server`.
func LoadAPIServer(path string, environ []string) (APIServer, error) {
	c := DefaultAPIServer()
	origin, err := load(&c, path, environ)
	if err != nil {
		return c, err
	}
	c.derive()
	return c, c.validate(path, origin)
}

// load fills the struct that into points to, and returns where each key was last set.
func load(into any, path string, environ []string) (map[string]place, error) {
	t, v, origin := reflect.TypeOf(into).Elem(), viper.New(), map[string]place{}
	set := func(key string, value any, at place) {
		// A list replaces that of an earlier file.
		maps.DeleteFunc(origin, func(k string, _ place) bool { return strings.HasPrefix(k, key+"[") })
		if origin[key] = at; value != nil {
			v.Set(key, value)
		}
	}
	var problems Problems

	files, err := Files(path)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("read the configuration: %w", err)
		}
		problems = append(problems, checkFile(t, file, raw, set)...)
	}
	problems = append(problems, schemaOf(t).checkEnv(environ, set)...)
	if len(problems) > 0 {
		return nil, problems
	}
	// The schema has already checked keys and types; UnmarshalExact is a second safeguard.
	err = v.UnmarshalExact(into, func(d *mapstructure.DecoderConfig) {
		d.TagName, d.WeaklyTypedInput, d.DecodeHook = "yaml", false, nil
	})
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return origin, nil
}

// DropIns returns the drop-in directory of a configuration file. It need not exist.
func DropIns(path string) string { return strings.TrimSuffix(path, filepath.Ext(path)) + ".d" }

// Files lists the file and its drop-ins. Only the drop-ins are optional, because running on
// defaults by accident is worse than not starting.
func Files(path string) ([]string, error) {
	dir := DropIns(path)
	names, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the drop-in directory of configuration file %s: %w", path, err)
	}
	files := []string{path}
	for _, n := range names { // sorted by name
		if !n.IsDir() && slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(n.Name())) {
			files = append(files, filepath.Join(dir, n.Name()))
		}
	}
	return files, nil
}

// Marshal writes a configuration as YAML.
func Marshal(c any) ([]byte, error) {
	var out bytes.Buffer
	e := yaml.NewEncoder(&out)
	e.SetIndent(2)
	if err := e.Encode(c); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}
