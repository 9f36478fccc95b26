// Package edit compares and changes desired states without disturbing their text.
package edit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/model"
)

// Assignment sets or removes one key of a desired state.
type Assignment struct {
	// Key is a path with dots. The names of parameters, releases and nodes may contain dots too.
	Key string
	// Value is YAML, or plain text for a key that holds text.
	Value  string
	Remove bool
}

// Assign returns the text of a desired state with the given changes. It keeps the comments, and
// JSON stays JSON. It does not validate the result.
func Assign(text []byte, changes []Assignment) ([]byte, error) {
	var root yaml.Node
	if err := yaml.Unmarshal(text, &root); err != nil || len(root.Content) == 0 {
		return nil, fmt.Errorf("%w: there is no readable desired state to change; write one with "+
			"`ferryman desired edit`", model.ErrInvalid)
	}
	for _, a := range changes {
		if err := a.applyTo(root.Content[0]); err != nil {
			return nil, fmt.Errorf("%w: %s: %w", model.ErrInvalid, a.Key, err)
		}
	}
	if json.Valid(text) {
		var value any
		if err := root.Decode(&value); err != nil {
			return nil, err
		}
		out, err := json.MarshalIndent(value, "", "  ")
		return append(out, '\n'), err
	}
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	err := encoder.Encode(&root)
	return out.Bytes(), err
}

// AssignIn is Assign for the cluster whose state is s. Where the cluster would refuse the mere
// removal of a key, it writes the value that turns the key off. It also spells out a default of
// database.tls.managed for the keys that require that one.
func AssignIn(s model.State, text []byte, changes []Assignment) ([]byte, error) {
	text, err := Assign(text, changes)
	if err != nil {
		return nil, err
	}
	doc, err := source.Parse(text, "")
	const managed = "database.tls.managed"
	if err != nil && s.HasDefaultTLS() && !slices.ContainsFunc(changes, func(a Assignment) bool { return a.Key == managed }) {
		explicit, _ := Assign(text, []Assignment{{Key: "database.engine", Value: s.DatabaseEngine()}, {Key: managed, Value: "true"}})
		if doc, err = source.Parse(explicit, ""); err == nil {
			text = explicit
		}
	}
	if err != nil {
		return text, nil // the caller reports that, with the file's name
	}
	var offs []Assignment
	for _, o := range state.Omissions(s, doc) {
		if slices.ContainsFunc(changes, func(a Assignment) bool { return a.Remove && model.KeysOverlap([]string{a.Key}, o.Key) }) {
			offs = append(offs, Assignment{Key: o.Key, Value: o.Off})
		}
	}
	if len(offs) == 0 {
		return text, nil
	}
	return Assign(text, offs)
}

func (a Assignment) applyTo(node *yaml.Node) error {
	path, leaf := splitKey(reflect.TypeFor[model.Document](), strings.Split(a.Key, "."))
	if leaf == nil {
		return errors.New("there is no such key; see docs/reference/desired-state.md")
	}
	value := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: a.Value}
	if !a.Remove && leaf.Kind() != reflect.String {
		var parsed yaml.Node
		if err := yaml.Unmarshal([]byte(a.Value), &parsed); err != nil || len(parsed.Content) == 0 {
			return fmt.Errorf("the value %q is not YAML", a.Value)
		}
		value = parsed.Content[0]
	}
	for depth, name := range path {
		if node.Tag == "!!null" || node.Tag == "!!bool" { // a block that is empty or off
			if a.Remove {
				return nil
			}
			node.Kind, node.Tag, node.Value = yaml.MappingNode, "", ""
		}
		if node.Kind != yaml.MappingNode {
			return errors.New("its parent is an alias or not a mapping; use `ferryman desired edit`")
		}
		i := 0
		for i < len(node.Content) && node.Content[i].Value != name {
			i += 2
		}
		switch missing, last := i == len(node.Content), depth == len(path)-1; {
		case a.Remove && missing:
			return nil
		case a.Remove && last:
			node.Content = slices.Delete(node.Content, i, i+2)
			return nil
		case missing:
			node.Content = append(node.Content, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: name},
				&yaml.Node{Kind: yaml.MappingNode})
		}
		node = node.Content[i+1]
	}
	value.HeadComment, value.FootComment = node.HeadComment, node.FootComment
	if value.Kind == yaml.ScalarNode || value.Style&yaml.FlowStyle != 0 { // a block value cannot have a line comment
		value.LineComment = node.LineComment
	}
	*node = *value
	return nil
}

// splitKey groups the words of a key into the names of a path through t. It also returns the type
// at the end of the path, which is nil if there is no such path.
func splitKey(t reflect.Type, words []string) ([]string, reflect.Type) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case len(words) == 0:
		return nil, t
	case t.Kind() == reflect.Map:
		for n := 1; n <= len(words); n++ {
			if rest, leaf := splitKey(t.Elem(), words[n:]); leaf != nil {
				return append([]string{strings.Join(words[:n], ".")}, rest...), leaf
			}
		}
	case t.Kind() == reflect.Struct:
		for _, field := range reflect.VisibleFields(t) {
			if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name == words[0] && name != "" {
				rest, leaf := splitKey(field.Type, words[1:])
				return append([]string{name}, rest...), leaf
			}
		}
	}
	return nil, nil
}

// CopyComments returns the YAML text with the comments that commented has on the same keys. If
// either is not YAML, it returns text unchanged.
func CopyComments(text, commented []byte) []byte {
	var to, from yaml.Node
	if yaml.Unmarshal(text, &to) != nil || yaml.Unmarshal(commented, &from) != nil {
		return text
	}
	copyComments(&to, &from)
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if encoder.Encode(&to) != nil {
		return text
	}
	return out.Bytes()
}

func copyComments(to, from *yaml.Node) {
	if to.Kind != from.Kind {
		return
	}
	to.HeadComment, to.LineComment = from.HeadComment, from.LineComment
	to.FootComment = from.FootComment
	to.Style |= from.Style & yaml.FlowStyle // a comment after a bracket needs the bracket
	width := 1
	if to.Kind == yaml.MappingNode {
		width = 2 // a key and its value
	}
	for i := 0; i < len(to.Content); i += width {
		for j := 0; j < len(from.Content); j += width {
			if to.Content[i].Value != from.Content[j].Value {
				continue
			}
			for k := range width {
				copyComments(to.Content[i+k], from.Content[j+k])
			}
		}
	}
}

var (
	generationValue = regexp.MustCompile(`generation["']?\s*:\s*["']?(\d+)`)
	nodesKey        = regexp.MustCompile(`([ \t]*)["']?nodes["']?\s*:`)
)

// SetGeneration returns the YAML or JSON text of a valid desired state with the given generation.
// All other bytes, including comments and layout, are kept.
func SetGeneration(text []byte, generation uint64) ([]byte, error) {
	want, err := source.Parse(text, "")
	if err != nil {
		return nil, err
	}
	want.Generation = generation
	// The patterns also match in comments and parameters, so the parser picks the right edit.
	var edits [][]byte
	for _, m := range generationValue.FindAllSubmatchIndex(text, -1) {
		number := strconv.AppendUint(nil, generation, 10)
		edits = append(edits, slices.Concat(text[:m[2]], number, text[m[3]:]))
	}
	for _, m := range nodesKey.FindAllSubmatchIndex(text, -1) {
		block := fmt.Appendf(nil, "generation: %d\n%s", generation, text[m[2]:m[3]])
		flow := fmt.Appendf(nil, `"generation": %d, `, generation)
		for _, key := range [][]byte{block, flow} {
			edits = append(edits, slices.Concat(text[:m[3]], key, text[m[3]:]))
		}
	}
	for _, edited := range append([][]byte{text}, edits...) {
		if got, err := source.Parse(edited, ""); err == nil && source.Digest(got) == source.Digest(want) {
			return edited, nil
		}
	}
	return nil, errors.New("cannot increase the desired state's generation number automatically; " +
		"set it in the editor")
}
