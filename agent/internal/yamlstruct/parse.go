package yamlstruct

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/text"
)

// Parse returns the root of the only document in raw, or nil if that is empty or has a problem.
// intro precedes the parser's own description of a syntax error.
func (d *Decoder) Parse(raw []byte, intro string) *yaml.Node {
	raw, err := text.Decode(raw)
	if e, ok := errors.AsType[*text.Error](err); ok { // the only type that Decode returns
		d.Add(e.Line, "", "%s", e.Reason)
		return nil
	}
	if !d.Lenient && json.Valid(raw) {
		raw = plainEscapes(raw)
	}
	parser := yaml.NewDecoder(bytes.NewReader(raw))
	var first, second yaml.Node
	if err = parser.Decode(&first); err == nil {
		err = parser.Decode(&second)
	}
	switch {
	case err == nil:
		d.Add(second.Line, "", "a second YAML document begins here; the file must contain only one")
	case !errors.Is(err, io.EOF):
		e := text.Syntax(raw, err)
		if !strings.Contains(err.Error(), e.Reason) {
			intro = "" // a diagnosis of the line needs no introduction
		}
		d.Add(e.Line, "", "%s%s", intro, e.Reason)
	case len(first.Content) == 1 && !isNull(first.Content[0]):
		return first.Content[0]
	}
	return nil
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
