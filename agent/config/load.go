package config

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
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
	s := schemaOf(reflect.TypeOf(into).Elem())
	v := viper.New()
	origin := map[string]place{}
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
		values := map[string]any{}
		found := s.check(file, raw, values, origin)
		problems = append(problems, found...)
		if len(found) > 0 {
			continue
		}
		if err := v.MergeConfigMap(values); err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
	}
	problems = append(problems, s.checkEnv(environ, func(key string, value any, at place) {
		v.Set(key, value)
		origin[key] = at
	})...)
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
