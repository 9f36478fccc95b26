package postgres

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

var (
	confLine   = regexp.MustCompile(`^\s*([\w.]+)\s*=?\s*(?:'((?:[^'\\]|\\.|'')*)'|([^\s#']+))`)
	confEscape = regexp.MustCompile(`''|\\[0-7]{1,3}|\\.`)
)

// parseSetting parses a line of postgresql.conf. The name is empty if the line sets nothing.
func parseSetting(line string) setting {
	m := confLine.FindStringSubmatch(line)
	if m == nil {
		return setting{}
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
	return setting{strings.ToLower(m[1]), text + m[3]}
}

// configured returns the value of a setting in a configuration file and its includes. It does not
// query a server, because the result determines which of the host's servers to query.
func configured(file, name string) (string, error) {
	all := map[string]string{}
	err := readSettings(file, all, 0)
	return all[name], err
}

// includeDepth is PostgreSQL's limit on nested includes.
const includeDepth = 10

// behindInterlock is the key under which readSettings keeps the value that the interlock overrides.
const behindInterlock = "overridden " + interlockSetting

func readSettings(file string, into map[string]string, depth int) error {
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
		s := parseSetting(line)
		path := s.value
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(file), path)
		}
		switch s.name {
		case "":
		case "include":
			err = readSettings(path, into, depth+1)
		case "include_if_exists":
			if !strings.HasPrefix(path, procDir) { // the interlock's exemption of a running server
				err = ignore(readSettings(path, into, depth+1), fs.ErrNotExist)
			}
		case "include_dir":
			var files []fs.DirEntry
			files, err = os.ReadDir(path)
			for _, f := range files {
				name := f.Name()
				if err == nil && !f.IsDir() && name[0] != '.' && filepath.Ext(name) == ".conf" {
					err = readSettings(filepath.Join(path, name), into, depth+1)
				}
			}
		default:
			if s.value == interlockValue && into[s.name] != interlockValue {
				into[behindInterlock] = into[s.name]
			}
			into[s.name] = s.value
		}
		if err != nil {
			return err
		}
	}
	return nil
}
