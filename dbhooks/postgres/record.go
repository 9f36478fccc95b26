package postgres

import (
	"encoding/json"
	"os"
	"path/filepath"
)

// loadRecord returns the JSON value in a file of dir, or the zero value if the file is missing or
// corrupt. Unlike the marker, records never decide who may write, so losing one must stop nothing.
func loadRecord[T any](dir, name string) T {
	var record, zero T
	raw, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil || json.Unmarshal(raw, &record) != nil {
		return zero
	}
	return record
}

// saveRecord durably writes the file for loadRecord, unless it is up to date.
func saveRecord(dir, name string, record any) error {
	raw, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return keepFile(filepath.Join(dir, name), raw)
}
