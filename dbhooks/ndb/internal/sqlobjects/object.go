// Package sqlobjects reads, shares and recreates the objects of an SQL node that NDB does not
// distribute: triggers, views, routines, events and local accounts.
//
// Their definitions include password hashes. They therefore travel only through an NDB table, as
// those of NDB's own stored users do, and never appear in an error.
package sqlobjects

import (
	"bytes"
	"maps"
	"slices"
	"strings"
)

// Kind is the type of an object, as SHOW CREATE names it.
type Kind string

// The kinds, in the order in which a Set lists them.
const (
	Database  Kind = "database"
	Account   Kind = "user"
	Function  Kind = "function"
	Procedure Kind = "procedure"
	View      Kind = "view"
	Event     Kind = "event"
	Trigger   Kind = "trigger"
)

// Object is the definition of one object. Its JSON is shared between agents of different versions.
type Object struct {
	Kind Kind `json:"kind"`
	// Name is quoted and qualified.
	Name   string `json:"name"`
	Schema string `json:"schema,omitempty"`
	// Create is the server's own statement. It is in the character set of the client that created
	// the object, and so need not be UTF-8.
	Create []byte `json:"create,omitempty"`
	// Session holds the session variables that the object keeps from its creation.
	Session map[string]string `json:"session,omitempty"`
	// Position is a trigger's place among those for the same table and action.
	Position int `json:"position,omitempty"`

	// Table is a trigger's table. Agents before 0.5.0 do not publish it.
	Table Table `json:"table,omitzero"`
	// Created is when a trigger was created on this node.
	Created string `json:"created,omitempty"`
	// Grants are the statements that give an account its privileges.
	Grants []string `json:"grants,omitempty"`
	// Stored marks an account that NDB distributes. Agents before 0.8.0 do not publish its Create.
	Stored bool `json:"stored,omitempty"`
	// Administrative marks root@localhost and the agent's account, which belong to one host.
	Administrative bool `json:"administrative,omitempty"`
}

func (o Object) String() string { return string(o.Kind) + " " + o.Name }

// Set is the objects of one SQL node, in an order in which most of them can be created.
type Set []Object

func (s Set) byName() map[string]Object {
	all := make(map[string]Object, len(s))
	for _, o := range s {
		all[o.String()] = o
	}
	return all
}

// HasUserObjects reports whether a new SQL node or a restored cluster would lack any of them.
func (s Set) HasUserObjects() bool {
	return slices.ContainsFunc(s, func(o Object) bool { return o.Kind != Database && !o.Administrative })
}

// LacksStoredGrants reports whether an account that NDB distributes has a privilege in source that
// it does not have in s. NDB cannot grant a privilege on a routine or view that is missing when the
// server starts, and tries again only at the next start.
func (s Set) LacksStoredGrants(source Set) bool {
	own := s.byName()
	return slices.ContainsFunc(source, func(o Object) bool {
		return o.Stored && slices.ContainsFunc(o.Grants, func(grant string) bool {
			return !slices.Contains(own[o.String()].Grants, grant)
		})
	})
}

// Differences describes how s differs from other, in order of the objects' names. It ignores
// events, which usually belong on one SQL node only, and passwords, whose hashes are salted.
func (s Set) Differences(other Set) (found []string) {
	here, there := s.byName(), other.byName()
	all := maps.Clone(here)
	maps.Copy(all, there)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		a, isHere := here[name]
		b, isThere := there[name]
		switch kind := all[name].Kind; {
		case kind == Database, kind == Event, a.Stored, b.Stored, a.Administrative, b.Administrative:
		case !isHere:
			found = append(found, name+" is missing here")
		case !isThere:
			found = append(found, name+" is missing there")
		case !slices.Equal(a.Grants, b.Grants):
			found = append(found, name+" has other privileges")
		case a.Position != b.Position:
			found = append(found, name+" fires in another order")
		case kind != Account && (!bytes.Equal(a.Create, b.Create) || a.Session["sql_mode"] != b.Session["sql_mode"]):
			found = append(found, name+" has another definition")
		}
	}
	return found
}

func QuoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
