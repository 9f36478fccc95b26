package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// unitPaths are the unit directories in order of precedence. Drop-ins are read from all of them.
var unitPaths = []string{
	"/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system",
	"/lib/systemd/system",
}

// findUnit returns the unit's full name and its file, which for an instance may be the template.
func findUnit(root, unit string) (name, path string, err error) {
	if filepath.Ext(unit) == "" {
		unit += ".service"
	}
	if !unitName.MatchString(unit) {
		return "", "", fmt.Errorf("%q is not a valid systemd service name", unit)
	}
	names := []string{unit}
	if at := strings.IndexByte(unit, '@'); at >= 0 {
		names = append(names, unit[:at+1]+".service")
	}
	for _, n := range names {
		for _, dir := range unitPaths {
			path := filepath.Join(root, dir, n)
			target, err := os.Readlink(path)
			switch {
			case err == nil && target == os.DevNull:
				return "", "", fmt.Errorf("unit %s is masked; run `systemctl unmask %s`", unit, unit)
			case err == nil && filepath.Base(target) != n && n == unit:
				return "", "", fmt.Errorf("unit %s is an alias of %s and disappears when that unit is disabled; "+
					"use %s instead", unit, filepath.Base(target), filepath.Base(target))
			}
			if _, err := os.Stat(path); err == nil {
				return unit, path, nil
			} else if !errors.Is(err, fs.ErrNotExist) {
				return "", "", err
			}
		}
	}
	return "", "", fmt.Errorf("unit %s: no such unit; install the database package first", unit)
}

// setting returns the last value of a key in the [Service] section of the unit's file and its
// drop-ins, ignoring Ferryman's own drop-ins.
func setting(root, unit, path, key string) (string, error) {
	all, err := settings(root, unit, path, key)
	if err != nil || len(all) == 0 {
		return "", err
	}
	return all[len(all)-1], nil
}

// settings is like setting, but returns all values in the order in which they apply. If the key is
// a list, an empty value resets it.
func settings(root, unit, path, key string) (all []string, err error) {
	files := []string{path}
	for _, n := range dropInNames(unit) {
		for _, dir := range slices.Backward(unitPaths) {
			more, err := filepath.Glob(filepath.Join(root, dir, n+".d", "*.conf"))
			if err != nil {
				return nil, err
			}
			files = append(files, more...)
		}
	}
	for _, f := range files {
		if ours, _ := filepath.Match(anyDropIn, filepath.Base(f)); ours || filepath.Base(f) == standaloneDropIn {
			continue
		}
		raw, err := os.ReadFile(f)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(strings.ReplaceAll(string(raw), "\\\n", " ")) {
			// Join continuation lines.
			if k, v, ok := strings.Cut(line, "="); ok && strings.TrimSpace(k) == key {
				all = append(all, strings.TrimSpace(v))
			}
		}
	}
	return all, nil
}

// dropInNames returns the names whose drop-ins apply to a unit, the most general first.
func dropInNames(unit string) []string {
	names := []string{"service"}
	prefix, _, isInstance := strings.Cut(unit, "@")
	for i, c := range prefix {
		if c == '-' {
			names = append(names, prefix[:i+1]+".service")
		}
	}
	if isInstance {
		names = append(names, prefix+"@.service")
	}
	return append(names, unit)
}

// isSandboxed reports whether a unit has any setting that can make directories read-only.
func isSandboxed(root, unit, path string) (bool, error) {
	isOn := func(value string) bool { return !slices.Contains([]string{"", "no", "false", "off", "0"}, value) }
	for _, key := range []string{"ProtectSystem", "ProtectHome", "DynamicUser", "ReadOnlyPaths", "ReadOnlyDirectories",
		"BindReadOnlyPaths", "TemporaryFileSystem"} {
		if values, err := settings(root, unit, path, key); err != nil || slices.ContainsFunc(values, isOn) {
			return true, err
		}
	}
	return false, nil
}

// Command returns the unit's original ExecStart, or "" if the host has no such unit.
func Command(root, unit string) string {
	unit, path, err := findUnit(root, unit)
	if err != nil {
		return ""
	}
	command, err := setting(root, unit, path, "ExecStart")
	if err != nil {
		return ""
	}
	return expand(unit, command)
}

// expand replaces the specifiers that stand for a unit's name.
func expand(unit, text string) string {
	name := strings.TrimSuffix(unit, ".service")
	prefix, instance, _ := strings.Cut(name, "@")
	return strings.NewReplacer("%%", "%", "%i", instance, "%I", instance, "%p", prefix, "%P", prefix,
		"%n", unit, "%N", name).Replace(text)
}

var unitWord = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|[^\s"'])+`)

// unitVariable returns a variable of a unit's environment. As in systemd, EnvironmentFile overrides
// Environment.
func unitVariable(root, unit, path, name string) (value string, err error) {
	lines, err := settings(root, unit, path, "Environment")
	if err != nil {
		return "", err
	}
	files, err := settings(root, unit, path, "EnvironmentFile")
	if err != nil {
		return "", err
	}
	all := unitWord.FindAllString(expand(unit, strings.Join(lines[1+lastEmpty(lines):], " ")), -1)
	for _, file := range files[1+lastEmpty(files):] {
		raw, _ := os.ReadFile(filepath.Join(root, expand(unit, strings.TrimPrefix(file, "-"))))
		all = slices.AppendSeq(all, strings.Lines(string(raw)))
	}
	for _, word := range all {
		word = strings.NewReplacer(`"`, "", `'`, "").Replace(strings.TrimSpace(word))
		if v, ok := strings.CutPrefix(word, name+"="); ok {
			value = v
		}
	}
	return value, nil
}
