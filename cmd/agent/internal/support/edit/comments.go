package edit

import (
	"bytes"

	"go.yaml.in/yaml/v3"
)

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
