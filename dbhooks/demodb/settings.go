package demodb

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
)

// Settings are the parameters of a demodb, kept in its data directory.
type Settings struct {
	// SyncReplicas is how many replicas must have a write on disk before it is acknowledged: 0 or
	// 1. It takes effect at once.
	SyncReplicas int `json:"syncReplicas"`
	// MaxValueBytes is the maximum size of a value. A change requires a restart.
	MaxValueBytes int `json:"maxValueBytes"`
}

// DefaultSettings returns the settings that apply when no parameter overrides them.
func DefaultSettings(syncReplicas int) Settings {
	return Settings{SyncReplicas: syncReplicas, MaxValueBytes: 4096}
}

// With returns the settings with the given desired-state parameters applied.
func (s Settings) With(parameters map[string]string) (Settings, error) {
	for name, value := range parameters {
		n, err := strconv.Atoi(value)
		if err != nil {
			return s, fmt.Errorf("parameter %s: %q is not a number", name, value)
		}
		switch {
		case name == "syncReplicas" && (n == 0 || n == 1):
			s.SyncReplicas = n
		case name == "syncReplicas":
			return s, fmt.Errorf("parameter syncReplicas is %d, but must be 0 or 1", n)
		case name == "maxValueBytes" && n >= 1 && n <= 32<<10:
			s.MaxValueBytes = n
		case name == "maxValueBytes":
			return s, fmt.Errorf("parameter maxValueBytes: %d is not between 1 and %d", n, 32<<10)
		default:
			return s, fmt.Errorf("unknown parameter %q; valid parameters are syncReplicas and maxValueBytes", name)
		}
	}
	return s, nil
}

// load reads the settings in a data directory, with s as the defaults.
func (s Settings) load(dir string) (Settings, error) {
	err := files.ReadJSON(filepath.Join(dir, "settings.json"), &s)
	return s, err
}

func (s Settings) save(dir string) error {
	raw, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return dbhooks.WriteFile(filepath.Join(dir, "settings.json"), append(raw, '\n'), 0o600)
}
