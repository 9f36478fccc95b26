package patroni

import (
	"bytes"
	"strconv"

	"go.yaml.in/yaml/v3"
)

// doc is a YAML mapping for output, with keys in insertion order.
type doc struct{ yaml.Node }

func newDoc() *doc { return &doc{yaml.Node{Kind: yaml.MappingNode}} }

func scalar(s string) *yaml.Node {
	n := &yaml.Node{}
	n.SetString(s)
	return n
}

func number(n int) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!int", Value: strconv.Itoa(n)}
}

func list(items ...*yaml.Node) *yaml.Node {
	return &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle, Content: items}
}

// put sets a key, with an optional comment above it.
func (d *doc) put(key string, to *yaml.Node, comment string) {
	name := scalar(key)
	name.HeadComment = comment
	d.Content = append(d.Content, name, to)
}

// str sets key to a string, unless the string is empty.
func (d *doc) str(key, to string) {
	if to != "" {
		d.put(key, scalar(to), "")
	}
}

// sub sets a key to a section, unless that is empty.
func (d *doc) sub(key string, s *doc) {
	if len(s.Content) > 0 {
		d.put(key, &s.Node, "")
	}
}

func (d *doc) bytes(head string) ([]byte, error) {
	var b bytes.Buffer
	b.WriteString(head)
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	err := e.Encode(&d.Node)
	return b.Bytes(), err
}
