package source

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/agent/desiredkey"
)

// takeOff returns Document.Off for the mapping at prefix, and removes the values that the decoder
// would reject.
func takeOff(mapping *yaml.Node, prefix string) (off []string) {
	for i := 0; mapping.Kind == yaml.MappingNode && i+1 < len(mapping.Content); i += 2 {
		name, value := mapping.Content[i].Value, mapping.Content[i+1]
		switch key := desiredkey.Get(prefix + name); {
		case strings.Contains(name, ".") || countKey(mapping, name) > 1: // for the decoder to reject
		case !isWord(value, key.Off.Word):
			off = append(off, takeOff(value, prefix+name+".")...)
		case key.Off.IsForeign:
			mapping.Content = slices.Delete(mapping.Content, i, i+2)
			i -= 2
			fallthrough
		default:
			off = append(off, key.Path)
		}
	}
	return off
}

// isWord reports whether value is a desiredkey.Off's Word.
func isWord(value *yaml.Node, word string) bool {
	switch word {
	case "":
		return false
	case "[]":
		return value.Kind == yaml.SequenceNode && len(value.Content) == 0
	case "false":
		return value.Tag == "!!bool" && strings.EqualFold(value.Value, word)
	}
	return value.Value == word
}
