// Package jsonfile reads files that contain one JSON value.
package jsonfile

import (
	"encoding/json"
	"os"
)

// Read decodes the file at path into v. If the file does not exist, the error wraps fs.ErrNotExist.
func Read(path string, v any) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, v)
}
