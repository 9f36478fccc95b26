// Package redact removes secrets from data that leave an agent or the API server.
package redact

import (
	"bytes"
	"encoding/json"
	"maps"

	"ferryman"
)

// State returns s without the hashes of its join tokens. A joining node proves only that it knows
// the hash, so the hash is as secret as the token.
func State(s ferryman.State) ferryman.State {
	s.Tokens = maps.Clone(s.Tokens)
	for id, token := range s.Tokens {
		token.Hash = ""
		s.Tokens[id] = token
	}
	return s
}

// Report does the same for an encoded ferryman.Report, and keeps the fields that this build does
// not know. It returns raw itself if there is nothing to remove.
func Report(raw []byte) []byte {
	if !bytes.Contains(raw, []byte(`"hash"`)) {
		return raw
	}
	return blank(raw, "state", "tokens", "*", "hash")
}

// blank replaces the JSON values at path with empty strings. An asterisk matches every key.
func blank(raw []byte, path ...string) []byte {
	if len(path) == 0 {
		return []byte(`""`)
	}
	var object map[string]json.RawMessage
	if json.Unmarshal(raw, &object) != nil {
		return raw // only an object can contain the path
	}
	changed := false
	for key, value := range object {
		if path[0] == "*" || path[0] == key {
			object[key] = blank(value, path[1:]...)
			changed = changed || !bytes.Equal(object[key], value)
		}
	}
	if changed {
		raw, _ = json.Marshal(object) // all its values are valid JSON
	}
	return raw
}
