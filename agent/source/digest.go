package source

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"

	"ferryman/model"
)

// Digest identifies the content of a desired state. Comments, key order, the choice of YAML or
// JSON, and signatures do not affect it.
func Digest(d model.Document) string {
	if d.Rollout.Canary != nil {
		// Older agents drop an explicit zero bake time here, and all agents must get the same
		// digest.
		d.Rollout.ZeroBake = false
	}
	return sum(canonical(d))
}

func canonical(d model.Document) []byte {
	raw, err := json.Marshal(d) // sorts the keys of maps
	if err != nil {
		panic(fmt.Sprintf("internal error: the desired state cannot be written as JSON: %v", err)) // plain fields only
	}
	return raw
}

func sum(raw []byte) string {
	digest := sha256.Sum256(raw)
	return "sha256:" + hex.EncodeToString(digest[:])
}
