package source

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"ferryman/model"
)

// keysWithOff are the keys, other than blocks, whose value for off decodes like their omission.
var keysWithOff = []string{"database.access", "database.tls.managed", "database.tls.only", "database.syncAcrossZones",
	"database.pooler.enabled"}

// takeOff returns Document.Off for the mapping at prefix, and removes the blocks that are false
// and a default durability.
func takeOff(mapping *yaml.Node, prefix string) (off []string) {
	for i := 0; mapping.Kind == yaml.MappingNode && i+1 < len(mapping.Content); i += 2 {
		name, value := mapping.Content[i].Value, mapping.Content[i+1]
		key, isFalse := prefix+name, value.Tag == "!!bool" && strings.EqualFold(value.Value, "false")
		switch {
		case strings.Contains(name, ".") || countKey(mapping, name) > 1: // for the decoder to reject
		case isFalse && slices.Contains(model.BlocksWithOff, key), key == "database.durability" && value.Value == model.DurabilityDefault:
			off, mapping.Content = append(off, key), slices.Delete(mapping.Content, i, i+2)
			i -= 2
		case (isFalse || value.Kind == yaml.SequenceNode && len(value.Content) == 0) && slices.Contains(keysWithOff, key):
			off = append(off, key)
		case key == "backups" || key == "database" || key == "database.tls" || key == "database.pooler":
			off = append(off, takeOff(value, key+".")...)
		}
	}
	return off
}
