package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/internal/yamlstruct"
	"ferryman/internal/text"
	"ferryman/model"
)

// schema maps the path of every key ("node.name") to its field in a scratch value. It includes
// sections, which are structs.
type schema map[string]reflect.Value

func schemaOf(t reflect.Type) schema { return yamlstruct.Fields(reflect.New(t).Elem(), "yaml") }

// settings returns the sorted keys that take a value.
func (s schema) settings() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(key string) bool { return s[key].Kind() == reflect.Struct })
}

// sections reports whether key is a list of sections.
func (s schema) sections(key string) bool {
	return s[key].Kind() == reflect.Slice && s[key].Type().Elem().Kind() == reflect.Struct
}

// setter receives the value of a key, and where it was set.
type setter func(key string, value any, at place)

// checkFile decodes one file as a value of type t, and passes each of its settings to set.
func checkFile(t reflect.Type, file string, raw []byte, set setter) (problems Problems) {
	scratch := reflect.New(t)
	s := schema(yamlstruct.Fields(scratch.Elem(), "yaml"))
	d := yamlstruct.Decoder{Tag: "yaml", Lenient: true, Hint: s.hint}
	if root := d.Parse(raw, ""); root != nil {
		d.Decode(root, scratch.Interface(), "")
	}
	for _, p := range d.Problems {
		problems = append(problems, Problem{File: file, Line: p.Line, Key: p.Path, Text: p.Reason})
	}
	for _, key := range slices.Sorted(maps.Keys(d.Lines)) { // a list precedes its entries
		switch at := (place{File: file, Line: d.Lines[key]}); {
		case !s[key].IsValid():
			set(key, nil, at) // the value is part of a list's
		case s[key].Kind() != reflect.Struct:
			set(key, s[key].Interface(), at)
		}
	}
	return problems
}

// checkEnv parses the environment variables that override settings, and passes them to set. An
// unknown variable with envPrefix is an error, like an unknown key.
func (s schema) checkEnv(environ []string, set setter) (problems Problems) {
	byName := map[string]string{}
	for _, key := range s.settings() {
		if !s.sections(key) {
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
			if key := strings.ToLower(strings.TrimPrefix(name, envPrefix)); s.sections(key) {
				problems = append(problems, Problem{place: at, Text: key + " can be set only in a configuration file"})
				continue
			}
			if near := closestName(name, byName); near != "" {
				text += "; did you mean " + near + "?"
			}
			problems = append(problems, Problem{place: at, Text: text})
			continue
		}
		if field := s[key]; field.Kind() != reflect.Slice {
			d := yamlstruct.Decoder{Lenient: true}
			d.Decode(&yaml.Node{Kind: yaml.ScalarNode, Value: value}, field.Addr().Interface(), key)
			for _, p := range d.Problems {
				problems = append(problems, Problem{place: at, Key: key, Text: p.Reason})
			}
			set(key, field.Interface(), at)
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

// place is where something was set: a line of a file, or a variable.
type place struct {
	File string
	Line int
}

func (p place) String() string {
	if p.Line > 0 {
		return fmt.Sprintf("%s:%d", p.File, p.Line)
	}
	return p.File
}

// Problem is one error in a configuration.
type Problem struct {
	place
	Key  string // "cluster.max_voters"; empty if the problem concerns no single key
	Text string
}

func (p Problem) Error() string {
	if p.Key == "" {
		return fmt.Sprintf("%s: %s", p.place, p.Text)
	}
	return fmt.Sprintf("%s: %s: %s", p.place, p.Key, p.Text)
}

// Problems lists the errors of a configuration in the order in which they were found.
type Problems []Problem

func (p Problems) Error() string {
	lines := make([]string, len(p))
	for i, one := range p {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

// Is reports whether target is model.ErrInvalid.
func (p Problems) Is(target error) bool { return target == model.ErrInvalid }

// err returns p as an error, or nil if p is empty.
func (p Problems) err() error {
	if len(p) == 0 {
		return nil
	}
	return p
}

// hint suggests what was meant by an unknown key in the section at path: the same name in another
// section, or a similar name.
func (s schema) hint(path, key string, _ []string) string {
	entry := ""
	if list, _, ok := strings.Cut(path, "["); ok {
		s, entry = schemaOf(s[list].Type().Elem()), path+"."
	} else if path != "" {
		key = path + "." + key
	}
	name := func(k string) string { return k[strings.LastIndexByte(k, '.')+1:] }
	if same := slices.DeleteFunc(s.settings(), func(k string) bool { return name(k) != name(key) }); len(same) > 0 {
		return "; did you mean " + entry + strings.Join(same, " or "+entry) + "?"
	}
	if near := closestName(key, s); near != "" {
		return "; did you mean " + entry + near + "?"
	}
	return ""
}

// closestName returns the known name with the smallest edit distance to word, or "" if none is
// close. Ties are broken alphabetically, so that the result is deterministic.
func closestName[V any](word string, known map[string]V) string {
	best, edits := "", max(2, len(word)/4)+1
	for k := range known {
		if d := text.EditDistance(word, k); d < edits || d == edits && best != "" && k < best {
			best, edits = k, d
		}
	}
	return best
}
