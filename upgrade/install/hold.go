package install

import (
	"slices"
	"strings"

	"ferryman/model"
)

// withExclusions returns dnf's configuration with the packages added to its exclusions. dnf 4 has
// no drop-in directory, and most hosts lack the versionlock plugin. PackageKit and dnf-automatic
// also honor exclusions.
func withExclusions(conf string, own []model.Package) string {
	lines := strings.Split(conf, "\n")
	main, at := -1, -1 // [main], and the last line in it that excludes packages
	section := ""
	for i, line := range lines {
		if strings.HasPrefix(line, "[") {
			if section = strings.TrimSpace(line); section == "[main]" {
				main = i
			}
		}
		if key, _, ok := strings.Cut(line, "="); ok && section == "[main]" &&
			slices.Contains([]string{"exclude", "excludepkgs"}, strings.TrimSpace(key)) {
			at = i
		}
	}
	if main < 0 {
		lines, main = append([]string{"[main]"}, lines...), 0
	}
	if at < 0 {
		at = main + 1
		lines = slices.Insert(lines, at, "excludepkgs=")
	}
	end := at + 1 // skip indented continuation lines
	for end < len(lines) && strings.TrimSpace(lines[end]) != "" && strings.ContainsAny(lines[end][:1], " \t") {
		end++
	}
	_, value, _ := strings.Cut(strings.Join(lines[at:end], " "), "=")
	there := strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(" \t,", r) })
	for _, p := range own {
		if !slices.Contains(there, p.Name) {
			if !strings.HasSuffix(lines[at], "=") {
				lines[at] += " "
			}
			lines[at] += p.Name
		}
	}
	return strings.Join(lines, "\n")
}
