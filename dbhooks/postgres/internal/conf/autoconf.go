package conf

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

// AutoName is the file that ALTER SYSTEM writes. It overrides all other configuration files, and
// base backups and pg_rewind copy it from their source.
const AutoName = "postgresql.auto.conf"

// Without returns the configuration text without the lines that set any of names.
func Without(text []byte, names []string) (rest []byte) {
	for line := range strings.Lines(string(text)) {
		words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t='", r) })
		if len(words) == 0 || !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, words[0]) }) {
			rest = append(rest, line...)
		}
	}
	return rest
}

// EditAuto removes settings from postgresql.auto.conf and appends others. It writes only if that
// changes the file, because it cannot lock out a concurrent ALTER SYSTEM.
func EditAuto(data string, remove []string, add ...Setting) error {
	path := filepath.Join(data, AutoName)
	text, err := os.ReadFile(path)
	if err = fsutil.Ignore(err, fs.ErrNotExist); err != nil {
		return err
	}
	next := Without(text, remove)
	for _, s := range add {
		if len(next) > 0 && next[len(next)-1] != '\n' {
			next = append(next, '\n')
		}
		next = fmt.Appendln(next, s)
	}
	if bytes.Equal(next, text) {
		return nil
	}
	return fsutil.ReplaceConfig(path, next)
}

// ReadWithAuto returns the settings of config, overridden by data's postgresql.auto.conf.
func ReadWithAuto(config, data string) (map[string]string, error) {
	all := map[string]string{}
	err := fsutil.Ignore(ReadSettings(config, all, 0), fs.ErrNotExist)
	altered := fsutil.Ignore(ReadSettings(filepath.Join(data, AutoName), all, 0), fs.ErrNotExist)
	return all, errors.Join(err, altered)
}

// Overridden returns the names of the wanted settings to which config gives another value.
func Overridden(config string, wanted map[string]string) []string {
	differs := map[string]bool{}
	for line := range strings.Lines(config) {
		s := ParseSetting(line)
		delete(differs, s.Name) // the last line counts
		if value, ok := wanted[s.Name]; ok && value != s.Value {
			differs[s.Name] = true
		}
	}
	return slices.Sorted(maps.Keys(differs))
}
