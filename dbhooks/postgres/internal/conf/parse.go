package conf

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

var (
	confLine   = regexp.MustCompile(`^\s*([\w.]+)\s*=?\s*(?:'((?:[^'\\]|\\.|'')*)'|([^\s#']+))`)
	confEscape = regexp.MustCompile(`''|\\[0-7]{1,3}|\\.`)
)

// ParseSetting parses a line of postgresql.conf. The name is empty if the line sets nothing.
func ParseSetting(line string) Setting {
	m := confLine.FindStringSubmatch(line)
	if m == nil {
		return Setting{}
	}
	text := confEscape.ReplaceAllStringFunc(m[2], func(escape string) string {
		if n, err := strconv.ParseUint(escape[1:], 8, 8); err == nil {
			return string([]byte{byte(n)})
		}
		if at := strings.Index("bfnrt", escape[1:]); at >= 0 {
			return "\b\f\n\r\t"[at : at+1]
		}
		return escape[1:]
	})
	return Setting{strings.ToLower(m[1]), text + m[3]}
}

// Lookup returns the value of a setting in a configuration file and its includes. It does not
// query a server, because the result determines which of the host's servers to query.
func Lookup(file, name string) (string, error) {
	all := map[string]string{}
	err := ReadSettings(file, all, 0)
	return all[name], err
}

// includeDepth is PostgreSQL's limit on nested includes.
const includeDepth = 10

// BehindInterlock is the key under which ReadSettings keeps the value that the interlock overrides.
const BehindInterlock = "overridden " + InterlockSetting

// ReadSettings adds the settings of a file and its includes to into. Callers pass depth 0.
func ReadSettings(file string, into map[string]string, depth int) error {
	if depth > includeDepth {
		return fmt.Errorf("includes are nested too deeply in %s; check for a cycle", file)
	}
	raw, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(raw)) {
		if text := strings.TrimSpace(line); text == "" || text[0] == '#' {
			continue // most lines are comments, and Tend reads the file in every round
		}
		s := ParseSetting(line)
		path := s.Value
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(file), path)
		}
		switch s.Name {
		case "":
		case "include":
			err = ReadSettings(path, into, depth+1)
		case "include_if_exists":
			if !strings.HasPrefix(path, ProcDir) { // the interlock's exemption of a running server
				err = fsutil.Ignore(ReadSettings(path, into, depth+1), fs.ErrNotExist)
			}
		case "include_dir":
			var files []fs.DirEntry
			files, err = os.ReadDir(path)
			for _, f := range files {
				name := f.Name()
				if err == nil && !f.IsDir() && name[0] != '.' && filepath.Ext(name) == ".conf" {
					err = ReadSettings(filepath.Join(path, name), into, depth+1)
				}
			}
		default:
			if s.Value == InterlockValue && into[s.Name] != InterlockValue {
				into[BehindInterlock] = into[s.Name]
			}
			into[s.Name] = s.Value
		}
		if err != nil {
			return err
		}
	}
	return nil
}
