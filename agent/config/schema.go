package config

import (
	"bytes"
	"encoding"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/text"
)

// schema maps the path of every key ("node.name") to the type of its value. It includes sections,
// which have struct types.
type schema map[string]reflect.Type

func schemaOf(t reflect.Type) schema {
	s := schema{}
	s.add("", t)
	return s
}

func (s schema) add(prefix string, t reflect.Type) {
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		if name == "-" {
			continue
		}
		key := prefix + name
		s[key] = f.Type
		if f.Type.Kind() == reflect.Struct {
			s.add(key+".", f.Type)
		}
	}
}

// settings returns the sorted keys that take a value.
func (s schema) settings() []string {
	var keys []string
	for k, t := range s {
		if t.Kind() != reflect.Struct {
			keys = append(keys, k)
		}
	}
	slices.Sort(keys)
	return keys
}

// check validates one file against the schema. It stores the typed values in values, and the
// location of each key in origin.
func (s schema) check(file string, raw []byte, values map[string]any, origin map[string]place) Problems {
	raw, err := text.Decode(raw)
	if err != nil {
		return unreadable(file, err)
	}
	d := yaml.NewDecoder(bytes.NewReader(raw))
	var root yaml.Node
	switch err := d.Decode(&root); {
	case errors.Is(err, io.EOF):
		return nil // an empty file sets nothing
	case err != nil:
		return unreadable(file, text.Syntax(raw, err))
	case d.Decode(new(yaml.Node)) != io.EOF:
		return Problems{{place: place{File: file}, Text: "the file contains more than one YAML " +
			"document; remove the extra ones"}}
	case null(root.Content[0]):
		return nil
	}
	return s.walk(file, "", "", root.Content[0], values, origin)
}

// unreadable converts an error of package text to Problems, with its line number if it has one.
func unreadable(file string, err error) Problems {
	at := place{File: file}
	reason := err.Error()
	if e, ok := errors.AsType[*text.Error](err); ok {
		at.Line, reason = e.Line, e.Reason
	}
	return Problems{{place: at, Text: reason}}
}

// walk reads a section whose keys begin with prefix in the schema. Inside a list, entry is the key
// prefix of the list entry, which precedes prefix.
func (s schema) walk(
	file, entry, prefix string, n *yaml.Node, values map[string]any, origin map[string]place,
) (problems Problems) {
	at := place{File: file, Line: n.Line}
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if n.Kind != yaml.MappingNode {
		return Problems{{place: at, Key: strings.TrimSuffix(entry+prefix, "."), Text: "the value must " +
			"be a mapping of keys to values"}}
	}
	seen := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, value := n.Content[i], n.Content[i+1]
		key := entry + prefix + name.Value
		at := place{File: file, Line: name.Line}
		if first, twice := seen[key]; twice {
			problems = append(problems, Problem{place: at, Key: key, Text: fmt.Sprintf("this key is set "+
				"twice, first on line %d", first)})
			continue
		}
		seen[key] = name.Line
		t, known := s[prefix+name.Value]
		switch {
		case !known:
			hint := s.hint(entry, prefix+name.Value)
			if odd := text.Odd(key); odd != "" {
				hint = "; it contains " + odd
			}
			problems = append(problems, Problem{place: at, Key: key, Text: "unknown key" + hint})
		case null(value):
		case t.Kind() == reflect.Struct:
			section := map[string]any{}
			values[name.Value] = section
			problems = append(problems, s.walk(file, entry, prefix+name.Value+".", value, section, origin)...)
		case sections(t):
			list, found := entries(file, key, t.Elem(), value, origin)
			values[name.Value], origin[key] = list, at
			problems = append(problems, found...)
		default:
			v, err := read(t, value)
			if err != nil {
				problems = append(problems, Problem{place: at, Key: key, Text: err.Error()})
			}
			values[name.Value] = v
			origin[key] = at
		}
	}
	return problems
}

// sections reports whether t is a list of sections.
func sections(t reflect.Type) bool {
	return t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Struct
}

// entries reads a list of sections of type t. Like every list, it replaces the list from an earlier
// file.
func entries(file, key string, t reflect.Type, n *yaml.Node, origin map[string]place) (list []any, problems Problems) {
	maps.DeleteFunc(origin, func(k string, _ place) bool { return strings.HasPrefix(k, key+"[") })
	at := place{File: file, Line: n.Line}
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if n.Kind != yaml.SequenceNode {
		return nil, Problems{{place: at, Key: key, Text: describeNode(n) + ", expected a list; start each entry with a dash"}}
	}
	s := schemaOf(t)
	for i, item := range n.Content {
		entry, section := fmt.Sprintf("%s[%d]", key, i), map[string]any{}
		origin[entry] = place{File: file, Line: item.Line}
		problems = append(problems, s.walk(file, entry+".", "", item, section, origin)...)
		list = append(list, section)
	}
	return list, problems
}

// null reports whether a key has no value. Such a key sets nothing.
func null(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.Tag == "!!null" }

// ambiguous matches numbers with a leading zero, such as 010, which may be decimal or octal.
var ambiguous = regexp.MustCompile(`^[-+]?0[0-9]`)

// read parses n as a value of type t. The key's type decides, not the value's appearance: the zone
// 1.10 is a string.
func read(t reflect.Type, n *yaml.Node) (any, error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	into := reflect.New(t)
	wrong := fmt.Errorf("%s, expected %s", describeNode(n), expected(t))
	if n.Kind != yaml.ScalarNode {
		if n.Decode(into.Interface()) != nil {
			return nil, wrong
		}
		return into.Elem().Interface(), nil
	}
	if u, ok := into.Interface().(encoding.TextUnmarshaler); ok {
		err := u.UnmarshalText([]byte(n.Value)) // its errors are clearer than yaml's
		return into.Elem().Interface(), err
	}
	switch t.Kind() {
	case reflect.String:
		return n.Value, nil
	case reflect.Bool:
		if b, ok := text.Bool(n.Value); ok {
			return b, nil
		}
	case reflect.Int:
		plain := yaml.Node{Kind: yaml.ScalarNode, Value: n.Value} // as if without quotes
		var f float64
		if !ambiguous.MatchString(n.Value) && plain.Decode(&f) == nil && f == math.Trunc(f) && math.Abs(f) < math.MaxInt32 {
			return int(f), nil
		}
	}
	return nil, wrong
}

func describeNode(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "is a mapping"
	case yaml.SequenceNode:
		return "is a list"
	}
	return fmt.Sprintf("is %q", n.Value)
}

func expected(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int:
		return "a whole number"
	case reflect.Slice:
		return "a list of strings"
	}
	if t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return "a duration such as 30s"
	}
	return "a string"
}

// checkEnv parses the environment variables that override settings, and passes the valid ones to
// set. An unknown variable with envPrefix is an error, like an unknown key.
func (s schema) checkEnv(environ []string, set func(key string, value any, at place)) (problems Problems) {
	byName := map[string]string{}
	for _, key := range s.settings() {
		if !sections(s[key]) {
			byName[EnvName(key)] = key
		}
	}
	for _, kv := range environ {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.HasPrefix(name, envPrefix) {
			continue
		}
		at := place{File: "environment " + name}
		key, known := byName[name]
		if !known {
			text := "unknown variable"
			if key := strings.ToLower(strings.TrimPrefix(name, envPrefix)); s[key] != nil && sections(s[key]) {
				problems = append(problems, Problem{place: at, Text: key + " can be set only in a configuration file"})
				continue
			}
			if near := closestName(name, byName); near != "" {
				text += "; did you mean " + near + "?"
			}
			problems = append(problems, Problem{place: at, Text: text})
			continue
		}
		if t := s[key]; t.Kind() != reflect.Slice {
			v, err := read(t, &yaml.Node{Kind: yaml.ScalarNode, Value: value})
			if err != nil {
				problems = append(problems, Problem{place: at, Key: key, Text: err.Error()})
				continue
			}
			set(key, v, at)
			continue
		}
		set(key, strings.FieldsFunc(value, func(r rune) bool { return r == ',' }), at)
	}
	return problems
}

// EnvName returns the name of the environment variable that overrides a key.
func EnvName(key string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}
