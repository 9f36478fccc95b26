package source

import (
	"cmp"
	"encoding"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/text"
	"ferryman/internal/text/spelling"
	"ferryman/model"
)

// decoder decodes YAML nodes into structs by their json tags. Unlike the library decoders, it
// reports every problem, each with its line and path.
type decoder struct {
	problems []Problem
	lines    map[string]int // where each path is set
	minimal  bool           // the document has the minimal form
}

func valueOf(pointer any) reflect.Value { return reflect.ValueOf(pointer).Elem() }

func (d *decoder) add(line int, path, format string, args ...any) {
	d.problems = append(d.problems, Problem{Line: line, Path: path, Reason: fmt.Sprintf(format, args...)})
}

var (
	decimal  = regexp.MustCompile(`^-?(0|[1-9][0-9]*)$`)
	timeType = reflect.TypeFor[time.Time]()
)

// value decodes the node n at path into v.
func (d *decoder) value(n *yaml.Node, v reflect.Value, path string) {
	fail := func(format string, args ...any) { d.add(n.Line, path, format, args...) }
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		fail("YAML anchors and aliases are not supported; write the value in full")
		return
	case n.Style&yaml.TaggedStyle != 0:
		fail("the YAML tag %s is not supported", short(n.Tag))
		return
	case n.Kind == yaml.ScalarNode && n.Tag == "!!null":
		fail("this key is empty; give it a value, or leave the key out")
		return
	}
	if v.Kind() == reflect.Pointer {
		v.Set(reflect.New(v.Type().Elem()))
		v = v.Elem()
	}
	wrong := func(want string) { fail("is %s; expected %s", describe(n), want) }

	if v.Type() == timeType {
		m := instant.FindStringSubmatch(n.Value)
		if n.Kind == yaml.ScalarNode && m != nil && m[4] == "" {
			fail("the time %q has no time zone; append Z (UTC) or an offset such as +01:00", n.Value)
			return
		}
		t, err := parseTime(m)
		if n.Kind != yaml.ScalarNode || err != nil {
			wrong("a time such as 2027-01-01T00:00:00Z")
			return
		}
		v.Set(reflect.ValueOf(t.UTC()))
		return
	}
	if u, ok := v.Addr().Interface().(encoding.TextUnmarshaler); ok {
		if n.Kind != yaml.ScalarNode {
			wrong("a single value")
		} else if err := u.UnmarshalText([]byte(n.Value)); err != nil {
			if len(n.Value) > maxShown {
				wrong("a shorter, valid value")
				return
			}
			fail("%v", err)
		}
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		if n.Kind != yaml.MappingNode {
			wrong("a mapping")
			return
		}
		d.fields(n, v, path)
	case reflect.Map:
		if n.Kind != yaml.MappingNode {
			wrong("a mapping")
			return
		}
		d.entries(n, v, path)
	case reflect.Slice:
		if n.Kind != yaml.SequenceNode {
			wrong("a list")
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), len(n.Content), len(n.Content)))
		for i, item := range n.Content {
			at := fmt.Sprintf("%s[%d]", path, i)
			d.lines[at] = item.Line
			d.value(item, v.Index(i), at)
		}
	case reflect.String:
		switch {
		case n.Kind == yaml.ScalarNode && n.Tag == "!!str", plainNumber(n):
			v.SetString(n.Value)
		case n.Kind == yaml.ScalarNode:
			// Other tools read an unquoted 15.20 as the number 15.2.
			wrong("a string; put it in quotes")
		default:
			wrong("a string")
		}
	case reflect.Bool:
		b, ok := text.Bool(n.Value)
		if n.Kind != yaml.ScalarNode || !ok {
			wrong("true or false")
			return
		}
		v.SetBool(b)
	case reflect.Int, reflect.Int64:
		i, err := strconv.ParseInt(n.Value, 10, v.Type().Bits())
		if !plainNumber(n) || err != nil {
			wrong("a whole number")
			return
		}
		v.SetInt(i)
	case reflect.Uint64:
		i, err := strconv.ParseUint(n.Value, 10, 64)
		if !plainNumber(n) || err != nil {
			wrong("a non-negative whole number")
			return
		}
		v.SetUint(i)
	default:
		panic(fmt.Sprintf("internal error: the desired state has a field of type %s at %s, which cannot be decoded",
			v.Type(), path))
	}
}

// plainNumber reports whether n is an unambiguous integer, quoted or not. 010 is 8 to some parsers
// and 10 to others.
func plainNumber(n *yaml.Node) bool {
	return n.Kind == yaml.ScalarNode && decimal.MatchString(n.Value)
}

// instant matches a date and time with optional seconds and time zone.
var instant = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[Tt ](\d\d:\d\d)(:\d\d(?:\.\d+)?)? ?(Z|z|UTC|[+-]\d\d(?::?\d\d)?)?$`)

// parseTime parses the submatches of instant.
func parseTime(m []string) (time.Time, error) {
	if m == nil {
		return time.Time{}, model.ErrInvalid
	}
	seconds, zone := cmp.Or(m[3], ":00"), strings.ReplaceAll(m[4], ":", "")
	switch len(zone) {
	case len("+01"):
		if zone == "UTC" {
			zone = "Z"
		} else {
			zone += ":00"
		}
	case len("+0100"):
		zone = zone[:3] + ":" + zone[3:]
	}
	return time.Parse(time.RFC3339, m[1]+"T"+m[2]+seconds+strings.ToUpper(zone))
}

// fields decodes a mapping into the struct v.
func (d *decoder) fields(n *yaml.Node, v reflect.Value, path string) {
	var known []string
	index := map[string]int{}
	required := map[string]bool{}
	for i := range v.NumField() {
		key, options, _ := strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
		if key == "-" {
			continue
		}
		known = append(known, key)
		index[key] = i
		// The checker knows when this key may be left out. The state format fixes its tag.
		required[key] = options == "" && dotted(path, key) != "backups.repository"
	}
	d.pairs(n, path, func(key, value *yaml.Node) {
		at := dotted(path, key.Value)
		i, ok := index[key.Value]
		if !ok {
			hint := suggestion(key.Value, known)
			if odd := text.Odd(key.Value); odd != "" {
				hint = "; it contains " + odd
			}
			d.add(key.Line, dotted(path, short(key.Value)), "unknown key%s", hint)
			return
		}
		d.lines[at] = key.Line
		delete(required, key.Value)
		d.value(value, v.Field(i), at)
		if v.Field(i).Kind() == reflect.String && value.Tag == "!!str" && value.Value == "" {
			d.add(value.Line, at, "this key is empty; give it a value, or leave the key out")
		}
	})
	for _, key := range known {
		if required[key] {
			d.add(n.Line, dotted(path, key), "is missing")
		}
	}
}

// entries decodes a mapping with user-defined keys into the map v.
func (d *decoder) entries(n *yaml.Node, v reflect.Value, path string) {
	v.Set(reflect.MakeMap(v.Type()))
	d.pairs(n, path, func(key, value *yaml.Node) {
		at := fmt.Sprintf("%s[%s]", path, short(key.Value))
		d.lines[at] = key.Line
		item := reflect.New(v.Type().Elem()).Elem()
		if item.Kind() == reflect.String && value.Tag == "!!null" {
			d.add(value.Line, at, "this key is empty; write \"\" for an empty string, or leave the key out")
			return
		}
		d.value(value, item, at)
		v.SetMapIndex(reflect.ValueOf(key.Value), item)
	})
}

// pairs calls f for each key of a mapping, and rejects invalid and duplicate keys.
func (d *decoder) pairs(n *yaml.Node, path string, f func(key, value *yaml.Node)) {
	first := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		switch {
		case key.Kind == yaml.AliasNode || key.Anchor != "" || key.Tag == "!!merge":
			d.add(key.Line, path, "YAML anchors, aliases and merge keys are not supported; write the keys in full")
			continue
		case key.Kind != yaml.ScalarNode || key.Tag != "!!str":
			d.add(key.Line, path, "a YAML key is %s; expected a string", describe(key))
			continue
		}
		if line, ok := first[key.Value]; ok {
			d.add(key.Line, dotted(path, short(key.Value)), "this key is set twice, first on line %d", line)
			continue
		}
		first[key.Value] = key.Line
		f(key, value)
	}
}

func dotted(path, key string) string {
	if path == "" {
		return key
	}
	return path + "." + key
}

// maxShown limits how much input an error repeats.
const maxShown = 60

func short(text string) string {
	if len(text) > maxShown {
		return strings.ToValidUTF8(text[:maxShown], "") + "…"
	}
	return text
}

// describe describes a node for a type error.
func describe(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a mapping"
	case yaml.SequenceNode:
		return "a list"
	case yaml.AliasNode:
		return "an alias"
	}
	if n.Tag == "!!int" || n.Tag == "!!float" {
		return "the number " + short(n.Value)
	}
	if n.Tag == "!!bool" {
		return n.Value
	}
	return fmt.Sprintf("%q", short(n.Value))
}

// suggestion returns a hint with the most similar known key, or with all of them if none is close.
func suggestion(key string, known []string) string {
	if len(key) > maxShown || len(known) == 0 {
		return ""
	}
	distance := func(to string) int { return spelling.Distance(strings.ToLower(key), strings.ToLower(to)) }
	nearest := slices.MinFunc(known, func(a, b string) int { return distance(a) - distance(b) })
	if distance(nearest) > max(2, len(nearest)/3) {
		return fmt.Sprintf("; valid keys here: %s", strings.Join(known, ", "))
	}
	return fmt.Sprintf("; did you mean %s?", nearest)
}
