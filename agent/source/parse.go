package source

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/text"
	"ferryman/model"
)

// MaxDocument is the maximum size of a desired state in bytes. It is stored both decoded and in its
// envelope in one Raft entry of at most 256 KiB.
const MaxDocument = 64 << 10

// maxDecoded limits the stored JSON form, which can be much larger than the YAML.
const maxDecoded = 128 << 10

// Parse parses a desired state in YAML or JSON. In addition to the checks of [Validate], it rejects
// unknown keys, duplicate keys, and zeros that would silently become defaults. It reports up to ten
// errors at once, each a [Problem] labeled with name. Unset fields are zero; see
// Document.WithDefaults.
func Parse(raw []byte, name string) (model.Document, error) {
	root, problem := load(raw)
	if problem != nil {
		problem.Name = name
		return model.Document{}, *problem
	}
	d := decoder{lines: map[string]int{}}
	doc := d.document(root)
	if len(d.problems) == 0 {
		// Validate only if every value could be decoded.
		for _, p := range append(check(doc), d.zeros(doc)...) {
			if d.minimal {
				p.Path = minimalKey
			}
			d.add(d.line(p.Path), p.Path, "%s", p.Reason)
		}
	}
	if len(d.problems) == 0 {
		size := len(canonical(doc))
		if size <= maxDecoded {
			return doc, nil
		}
		d.add(0, "", "the desired state takes %d bytes when stored as JSON; the limit is %d", size, maxDecoded)
	}
	for i := range d.problems {
		d.problems[i].Name = name
	}
	return model.Document{}, join(d.problems)
}

// load returns the mapping at the root of the only document in raw.
func load(raw []byte) (*yaml.Node, *Problem) {
	fail := func(format string, args ...any) (*yaml.Node, *Problem) {
		return nil, &Problem{Reason: fmt.Sprintf(format, args...)}
	}
	if len(raw) > MaxDocument {
		return fail("the desired state is %d bytes long; the limit is %d", len(raw), MaxDocument)
	}
	raw, err := text.Decode(raw)
	if err != nil {
		return nil, unreadable(err, "")
	}
	if json.Valid(raw) {
		raw = plainEscapes(raw)
	}
	decode := yaml.NewDecoder(bytes.NewReader(raw))
	var doc, second yaml.Node
	switch err := decode.Decode(&doc); {
	case errors.Is(err, io.EOF):
		return fail("is empty")
	case err != nil:
		return nil, syntax(raw, err)
	}
	switch err := decode.Decode(&second); {
	case err == nil:
		return nil, &Problem{Line: second.Line, Reason: "a second YAML document begins here; the file must contain only one"}
	case !errors.Is(err, io.EOF):
		return nil, syntax(raw, err)
	}
	if len(doc.Content) != 1 {
		return fail("is empty")
	}
	root := doc.Content[0]
	if root.Kind == yaml.ScalarNode && root.Tag == "!!null" {
		return fail("is empty")
	}
	return root, nil
}

func syntax(raw []byte, err error) *Problem {
	e := text.Syntax(raw, err)
	if !strings.Contains(err.Error(), e.Reason) {
		return unreadable(e, "") // a diagnosis of the line, which needs no introduction
	}
	return unreadable(e, "the desired state is neither YAML nor JSON: ")
}

// unreadable converts an error of package text, keeping its line number.
func unreadable(err error, what string) *Problem {
	if e, ok := errors.AsType[*text.Error](err); ok {
		return &Problem{Line: e.Line, Reason: what + e.Reason}
	}
	return &Problem{Reason: what + err.Error()}
}

var jsonEscape = regexp.MustCompile(`\\(?:u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|.)`)

// plainEscapes expands the two JSON escapes that the YAML parser lacks: \/ and surrogate pairs.
func plainEscapes(raw []byte) []byte {
	return jsonEscape.ReplaceAllFunc(raw, func(escape []byte) []byte {
		switch {
		case string(escape) == `\/`:
			return []byte("/")
		case len(escape) == 12:
			var text string
			if json.Unmarshal([]byte(`"`+string(escape)+`"`), &text) == nil {
				return []byte(text)
			}
		}
		return escape
	})
}

// minimalKey is the only key of the conventional minimal desired state, {"NumberReplicas": 3},
// which has no generation.
const minimalKey = "NumberReplicas"

// document decodes the root mapping.
func (d *decoder) document(root *yaml.Node) (doc model.Document) {
	if root.Kind != yaml.MappingNode || !hasKey(root, minimalKey) {
		d.value(root, valueOf(&doc), "")
		failover := &doc.Database.Failover
		failover.ZeroLag = failover.MaxLagBytes == 0 && d.lines["database.failover.maxLagBytes"] > 0
		doc.Rollout.ZeroBake = doc.Rollout.Bake == 0 && d.lines["rollout.bake"] > 0
		return doc
	}
	if len(root.Content) > 2 {
		d.add(root.Content[0].Line, minimalKey, "this key cannot be combined with other keys; use nodes instead")
		return doc
	}
	var minimal struct {
		Nodes int `json:"NumberReplicas"`
	}
	d.value(root, valueOf(&minimal), "")
	d.minimal = true
	doc.Nodes = minimal.Nodes
	return doc
}

func hasKey(mapping *yaml.Node, key string) bool {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return true
		}
	}
	return false
}

// line returns the line of path, or of its nearest ancestor that appears in the text.
func (d *decoder) line(path string) int {
	for path != "" {
		if line, ok := d.lines[path]; ok {
			return line
		}
		path = path[:max(0, strings.LastIndexAny(path, ".["))]
	}
	return 0
}
