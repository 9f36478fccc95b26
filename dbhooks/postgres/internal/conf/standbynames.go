package conf

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"ferryman/model"
)

// StandbyNames is the setting that selects the synchronous standbys.
const StandbyNames = "synchronous_standby_names"

// SyncSetting is the cluster's value for synchronous_standby_names. Managed is false if the cluster
// leaves the setting to the user. A Default setting yields to a value of the user's.
type SyncSetting struct {
	Managed bool   `json:"by"`
	Names   string `json:"names"`
	Default bool   `json:"default,omitempty"`
}

// IsGeneratedNames reports whether a value of synchronous_standby_names has exactly the form that
// NewSyncSetting gives it.
func IsGeneratedNames(names string) bool {
	replicas, of := ParseStandbyNames(names)
	s, err := NewSyncSetting(&model.Sync{Replicas: replicas, Of: of})
	return err == nil && s.Names == names
}

// SkipsStandbys reports whether commits do not wait for standbys under a value of
// synchronous_commit.
func SkipsStandbys(commit string) bool {
	return slices.Contains([]string{"local", "off", "false", "no", "0"}, strings.ToLower(strings.TrimSpace(commit)))
}

// longestName is the length in bytes to which PostgreSQL truncates a standby's name.
const longestName = 63

// FewerStandbys reports whether the synchronous_standby_names a waits for fewer standbys than b.
func FewerStandbys(a, b string) bool {
	has, _ := ParseStandbyNames(a)
	needs, _ := ParseStandbyNames(b)
	return has < needs
}

// CanConfirm reports whether standbys of these names satisfy a synchronous_standby_names.
func CanConfirm(setting string, standbys []string) bool {
	needed, names := ParseStandbyNames(setting)
	for _, standby := range standbys {
		if slices.ContainsFunc(names, func(name string) bool { return name == "*" || strings.EqualFold(name, standby) }) {
			needed--
		}
	}
	return needed <= 0
}

// NewSyncSetting returns the synchronous_standby_names that makes commits wait for s.Replicas
// standbys. Standbys are named by their addresses. They are listed explicitly, because a wildcard
// would also count other WAL consumers, such as subscribers and backup tools.
func NewSyncSetting(s *model.Sync) (SyncSetting, error) {
	if s.Replicas == 0 {
		return SyncSetting{Managed: true, Default: s.Default}, nil
	}
	var all []string
	for _, addr := range s.Of {
		if len(addr) > longestName {
			return SyncSetting{}, fmt.Errorf("%w: PostgreSQL limits standby names to %d bytes, but the name %s has %d "+
				"bytes; give that node a shorter database.address", model.ErrInvalid, longestName, addr, len(addr))
		}
		all = append(all, `"`+strings.ReplaceAll(addr, `"`, `""`)+`"`)
	}
	return SyncSetting{true, fmt.Sprintf("ANY %d (%s)", s.Replicas, strings.Join(all, ", ")), s.Default}, nil
}

// ParseStandbyNames returns the number and the names of the standbys in a value of
// synchronous_standby_names: "ANY 1 (*)", "FIRST 2 (a, b, c)", "2 (a, b, c)" or a plain list.
func ParseStandbyNames(names string) (replicas int, of []string) {
	var word strings.Builder
	quoted, begun := false, false
	end := func() {
		if begun {
			of = append(of, word.String())
		}
		word.Reset()
		begun = false
	}
	for i := 0; i < len(names); i++ {
		switch c := names[i]; {
		case c == '"' && quoted && i+1 < len(names) && names[i+1] == '"':
			// A doubled quote is a literal quote.
			word.WriteByte(c)
			i++
		case c == '"':
			quoted, begun = !quoted, true
		case quoted || !strings.ContainsRune(" \t\r\n,()", rune(c)):
			word.WriteByte(c)
			begun = true
		default:
			// The words before "(" are the method and the count, not names.
			if end(); c == '(' && len(of) > 0 {
				replicas, _ = strconv.Atoi(of[len(of)-1])
				of = nil
			}
		}
	}
	if end(); len(of) > 0 && replicas <= 0 {
		replicas = 1
	}
	return replicas, of
}
