package postgres

import (
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// autoName is the file of ALTER SYSTEM. It counts for more than any other, and copies and rewinds
// bring that of their source along.
const autoName = "postgresql.auto.conf"

// managed are the settings that the cluster decides, whatever ALTER SYSTEM said.
func (e *Engine) managed(st state, parameters map[string]string) []string {
	names := slices.Collect(maps.Keys(parameters))
	for _, s := range e.ours(st) {
		names = append(names, s.name)
	}
	return names
}

// without is a configuration without the lines that set these.
func without(text []byte, names []string) (rest []byte) {
	for line := range strings.Lines(string(text)) {
		words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t='", r) })
		if len(words) == 0 || !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, words[0]) }) {
			rest = append(rest, line...)
		}
	}
	return rest
}

// resetOnDisk is ALTER SYSTEM RESET for a server that is down. One that runs owns the file.
func resetOnDisk(data string, names []string) error {
	path := filepath.Join(data, autoName)
	text, err := os.ReadFile(path)
	rest := without(text, names)
	if err != nil || len(rest) == len(text) {
		return ignore(err, fs.ErrNotExist)
	}
	if p, err := server(data); err != nil || p != nil {
		return err
	}
	return replaceConfig(path, rest)
}

// reset takes back what ALTER SYSTEM said of these settings.
func (c *client) reset(ctx context.Context, names []string) error {
	var said []string
	err := c.ask(ctx, `select coalesce(json_agg(distinct name), '[]') from pg_file_settings
		where sourcefile like '%/`+autoName+`' and lower(name) in (`+literals(names)+`)`, &said)
	for _, name := range said {
		if err == nil {
			err = c.ask(ctx, "alter system reset "+identifier(name), nil)
		}
	}
	return err
}

// alter tells a server that was adopted as it ran, and reads no file of ours until its restart.
func (c *client) alter(ctx context.Context, settings []setting) error {
	for _, s := range settings {
		var differs bool
		err := c.ask(ctx, "select to_json(context <> 'postmaster' and setting <> "+quote(s.value)+") from pg_settings where name = "+quote(s.name), &differs)
		if err == nil && differs {
			err = c.ask(ctx, "alter system set "+identifier(s.name)+" = "+quote(s.value), nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
