package configini

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

var paramName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// checkParam returns an error unless NDB would read the parameter back unchanged. The file has no
// quoting, so a value with a line break would add parameters.
func checkParam(name, value string) error {
	control := func(r rune) bool { return unicode.IsControl(r) && r != '\t' }
	switch {
	case !paramName.MatchString(name):
		return fmt.Errorf("%.60q is not a parameter name", name)
	case strings.Contains(value, "#") || strings.ContainsFunc(value, control) || value != strings.TrimSpace(value):
		return fmt.Errorf("the value of %s must not contain #, control characters or surrounding spaces", name)
	case len(name)+1+len(value) > maxLine:
		return fmt.Errorf("parameter %.60s with its value is longer than NDB's limit of %d bytes per line", name, maxLine)
	}
	return nil
}

// Format returns the text of config.ini. Equal configurations have equal texts.
func (c *Config) Format() ([]byte, error) {
	var sections []Section
	for _, kind := range kinds {
		if len(c.Defaults[kind]) > 0 {
			sections = append(sections, Section{string(kind) + " default", c.Defaults[kind]})
		}
	}
	for _, n := range c.Nodes {
		params := Params{"NodeId": strconv.Itoa(n.ID)}
		if n.Host != "" {
			params["HostName"] = n.Host
		}
		params.fill(n.Params)
		sections = append(sections, Section{string(n.Kind), params})
	}

	var text []byte
	for _, s := range append(sections, c.Other...) {
		if _, _, err := parseHeader("[" + s.Name + "]"); err != nil {
			return nil, err
		}
		if len(text) > 0 {
			text = append(text, '\n')
		}
		text = fmt.Appendf(text, "[%s]\n", s.Name)
		for _, name := range sortedNames(s.Params) {
			if err := checkParam(name, s.Params[name]); err != nil {
				return nil, fmt.Errorf("in [%s]: %w", s.Name, err)
			}
			text = fmt.Appendf(text, "%s=%s\n", name, s.Params[name])
		}
	}
	return text, nil
}

// sortedNames returns NodeId and HostName first, and the other names in alphabetical order.
func sortedNames(p Params) []string {
	key := func(name string) string {
		return map[string]string{"NodeId": "0", "HostName": "1"}[name] + strings.ToLower(name) + " " + name
	}
	return slices.SortedFunc(maps.Keys(p), func(a, b string) int { return strings.Compare(key(a), key(b)) })
}
