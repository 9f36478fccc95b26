// Package edit compares and changes desired states without disturbing their text.
package edit

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"ferryman/agent/source"
)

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
