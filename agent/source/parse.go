package source

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/internal/yamlstruct"
	"ferryman/internal/text"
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
	var doc model.Document
	d := newDecoder()
	if root := d.parse(raw); root != nil {
		doc = d.document(root)
	}
	if len(d.Problems) == 0 { // validate only if every value could be decoded
		d.addChecked(append(check(doc), d.zeros(doc)...))
	}
	if len(d.Problems) == 0 {
		size := len(canonical(doc))
		if size <= maxDecoded {
			return doc, nil
		}
		d.Add(0, "", "the desired state takes %d bytes when stored as JSON; the limit is %d", size, maxDecoded)
	}
	return model.Document{}, d.err(name)
}

// ParseRepository parses the keys of backups.repository on their own, as Parse would. Problems are
// labeled with name.
func ParseRepository(raw []byte, name string) (model.Repository, error) {
	const at = "repository"
	var r model.Repository
	d := newDecoder()
	if root := d.parse(raw); root != nil {
		d.Decode(root, &r, at)
	}
	if len(d.Problems) == 0 {
		var c checker
		c.repository(at, r)
		d.addChecked(c.problems)
	}
	if len(d.Problems) > 0 {
		return model.Repository{}, d.err(name)
	}
	return r, nil
}

// decoder decodes one desired state.
type decoder struct {
	yamlstruct.Decoder
	minimal bool // the document has the minimal form
}

func newDecoder() *decoder {
	// backups.repository is optional, but the state format fixes its tag. The checker validates it.
	return &decoder{Tag: "json", Optional: []string{"backups.repository"},
		Hint: func(_, key string, known []string) string { return suggestion(key, known) }}
}

// parse returns the root of the only document in raw, or nil after recording a problem.
func (d *decoder) parse(raw []byte) *yaml.Node {
	if len(raw) > MaxDocument {
		d.Add(0, "", "the desired state is %d bytes long; the limit is %d", len(raw), MaxDocument)
		return nil
	}
	root := d.Parse(raw, "the desired state is neither YAML nor JSON: ")
	if root == nil && len(d.Problems) == 0 {
		d.Add(0, "", "is empty")
	}
	return root
}

// addChecked records the problems that a checker has found, with their lines.
func (d *decoder) addChecked(problems []Problem) {
	for _, p := range problems {
		if d.minimal {
			p.Path = minimalKey
		}
		d.Add(d.line(p.Path), p.Path, "%s", p.Reason)
	}
}

// err returns the recorded problems, labeled with name.
func (d *decoder) err(name string) error {
	var problems []Problem
	for _, p := range d.Problems {
		problems = append(problems, Problem{Name: name, Line: p.Line, Path: p.Path, Reason: p.Reason})
	}
	return join(problems)
}

// minimalKey is the only key of the conventional minimal desired state, {"NumberReplicas": 3},
// which has no generation.
const minimalKey = "NumberReplicas"

// document decodes the root mapping.
func (d *decoder) document(root *yaml.Node) (doc model.Document) {
	if root.Kind != yaml.MappingNode || countKey(root, minimalKey) == 0 {
		doc.Off = takeOff(root, "")
		d.Decode(root, &doc, "")
		failover := &doc.Database.Failover
		failover.ZeroLag = failover.MaxLagBytes == 0 && d.Lines["database.failover.maxLagBytes"] > 0
		doc.Rollout.ZeroBake = doc.Rollout.Bake == 0 && d.Lines["rollout.bake"] > 0
		doc.Database.TLS.Declined = slices.Contains(doc.Off, "database.tls.managed")
		return doc
	}
	if len(root.Content) > 2 {
		d.Add(root.Content[0].Line, minimalKey, "this key cannot be combined with other keys; use nodes instead")
		return doc
	}
	var minimal struct {
		Nodes int `json:"NumberReplicas"`
	}
	d.Decode(root, &minimal, "")
	d.minimal = true
	doc.Nodes = minimal.Nodes
	return doc
}

func countKey(mapping *yaml.Node, key string) (n int) {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			n++
		}
	}
	return n
}

// line returns the line of path, or of its nearest ancestor that appears in the text.
func (d *decoder) line(path string) int {
	for path != "" {
		if line, ok := d.Lines[path]; ok {
			return line
		}
		path = path[:max(0, strings.LastIndexAny(path, ".["))]
	}
	return 0
}

// Problem is one error in a desired state. It matches model.ErrInvalid.
type Problem struct {
	Name   string // as passed to Parse; may be empty
	Line   int    // 1-based; 0 if unknown
	Path   string // such as rollout.windows[0]; empty for the whole document
	Reason string
}

// Error formats the problem as in "orders.yaml:7: rollout.canary: must not be negative".
func (p Problem) Error() string {
	var parts []string
	switch {
	case p.Line > 0 && p.Name != "":
		parts = append(parts, fmt.Sprintf("%s:%d", p.Name, p.Line))
	case p.Line > 0:
		parts = append(parts, fmt.Sprintf("line %d", p.Line))
	case p.Name != "":
		parts = append(parts, p.Name)
	}
	if p.Path != "" {
		parts = append(parts, p.Path)
	}
	return strings.Join(append(parts, p.Reason), ": ")
}

// Unwrap returns model.ErrInvalid.
func (p Problem) Unwrap() error { return model.ErrInvalid }

// maxProblems limits the problems reported at once, so that they fit in an event.
const maxProblems = 10

// join combines problems into one error, in line order.
func join(problems []Problem) error {
	slices.SortStableFunc(problems, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	var errs []error
	for i, p := range problems {
		if i == maxProblems {
			errs = append(errs, fmt.Errorf("and %d more", len(problems)-i))
			break
		}
		errs = append(errs, p)
	}
	return errors.Join(errs...)
}

// short returns as much of text as an error may repeat.
func short(text string) string { return yamlstruct.Short(text) }

// suggestion returns a hint with the most similar known key, or with all of them if none is close.
func suggestion(key string, known []string) string {
	if len(key) > yamlstruct.MaxShown || len(known) == 0 {
		return ""
	}
	distance := func(to string) int { return text.EditDistance(strings.ToLower(key), strings.ToLower(to)) }
	nearest := slices.MinFunc(known, func(a, b string) int { return distance(a) - distance(b) })
	if distance(nearest) > max(2, len(nearest)/3) {
		return fmt.Sprintf("; valid keys here: %s", strings.Join(known, ", "))
	}
	return fmt.Sprintf("; did you mean %s?", nearest)
}
