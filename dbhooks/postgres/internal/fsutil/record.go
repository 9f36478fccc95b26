package fsutil

import (
	"encoding/json"
	"os"
	"path/filepath"
)

// LoadRecord returns the JSON value in a file of dir, or the zero value if the file is missing or
// corrupt. Unlike the marker, records never decide who may write, so losing one must stop nothing.
func LoadRecord[T any](dir, name string) T {
	var record, zero T
	raw, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil || json.Unmarshal(raw, &record) != nil {
		return zero
	}
	return record
}

// SaveRecord durably writes the file for LoadRecord, unless it is up to date.
func SaveRecord(dir, name string, record any) error {
	raw, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return EnsureFile(filepath.Join(dir, name), raw)
}
