package drift

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file compares the users of Redis servers, as ACL LIST shows them. Its results and errors
// never contain a rule or a password hash.

// aclUsers holds the enabled users of a server, by name.
type aclUsers map[string]user

type user struct {
	anyPassword bool
	passwords   []string // hashes, sorted
	patterns    []string // of keys and channels, sorted
	commands    []string // and all other rules, sorted
}

// parseACL reads the reply to ACL LIST.
func parseACL(lines []string) (aclUsers, error) {
	users := aclUsers{}
	for _, line := range lines {
		words := strings.Fields(line)
		if len(words) < 3 || words[0] != "user" {
			return nil, errors.New("the reply to ACL LIST has an unknown format")
		}
		if !slices.Contains(words[2:], "off") {
			users[words[1]] = parseRules(words[2:])
		}
	}
	return users, nil
}

func parseRules(rules []string) (u user) {
	for _, rule := range slices.Sorted(slices.Values(rules)) {
		switch {
		case strings.HasSuffix(rule, "sanitize-payload"): // depends on how the user was created
		case rule == "nopass":
			u.anyPassword = true
		case rule[0] == '#':
			u.passwords = append(u.passwords, rule)
		case strings.ContainsAny(rule[:1], "~%&"):
			u.patterns = append(u.patterns, rule)
		default:
			u.commands = append(u.commands, rule)
		}
	}
	return u
}

// maxListed limits the length of a description, which may be committed to the Raft log.
const maxListed = 5

// changedUsers describes the users whose clients could fail after moving from one server to
// another, or whose revoked logins would work again, or returns "". Command rules count only within
// a release series, because each series has its own way of listing the same permissions.
func changedUsers(from, to aclUsers, sameSeries bool) string {
	var changes []string
	for _, name := range slices.Sorted(maps.Keys(from)) {
		want := from[name]
		switch got, ok := to[name]; {
		case !ok:
			changes = append(changes, fmt.Sprintf("%q is missing or disabled", name))
		case got.anyPassword != want.anyPassword, !slices.Equal(got.passwords, want.passwords):
			changes = append(changes, fmt.Sprintf("%q has other passwords", name))
		case !slices.Equal(got.patterns, want.patterns), sameSeries && !slices.Equal(got.commands, want.commands):
			changes = append(changes, fmt.Sprintf("%q has other permissions", name))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(to)) {
		if _, ok := from[name]; !ok {
			changes = append(changes, fmt.Sprintf("%q is additional", name))
		}
	}
	if more := len(changes) - maxListed; more > 0 {
		changes = append(changes[:maxListed], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(changes, ", ")
}
