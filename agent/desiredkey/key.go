// Package desiredkey is the only list of the desired state's keys. It gives each key's state
// format, off value, engines and effect to the parser, the state machine and the commands that
// wait. The ranges of the values are the parser's business.
package desiredkey

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"ferryman/dbhooks/engine"
	"ferryman/model"
)

// Key describes one key, or a block of keys.
type Key struct {
	// Path has * for the names in a map, as in "nodeSettings.*.applyDelay".
	Path string
	// Effect is zero for a block whose keys have rows of their own.
	Effect Effect

	// Format is the first state format in which the key may be set. The keys of a block also need
	// the block's format.
	Format uint32
	// Later lists the values that need a later format than the key itself.
	Later []Value

	// Off turns the key off explicitly. Omitted reports whether a change ends a protection by
	// leaving the key out, which is refused unless the text has Off.
	Off     Off
	Omitted func(Change) bool

	// Unsupported returns why an engine cannot have the key, or "". The parser rejects such a key,
	// unless Added is set: clusters may have accepted those keys already and must still be able to
	// change others, so only a change for which Added is true is refused.
	Unsupported func(Engine) string
	Added       func(old, next model.Document) bool
}

// Value is a part of a key's values.
type Value struct {
	Name   string
	Format uint32
	IsIn   func(model.Document) bool
}

// Effect names the comparison with the nodes' reports that shows a key to be in effect.
type Effect int

// The effects. A Policy only guides the leader's later decisions, so it is in effect once it is
// accepted. Package effect has a comparison for each of the others.
const (
	Policy Effect = iota + 1
	Stopped
	Goal
	Nodes
	Roles
	Failover
	Durability
	TLS
	Pooler
	Generation
	Sources
	Standby
	Backups
	DNS
	Pass
)

// Off is the YAML value that has the effect of omitting a key.
type Off struct {
	// Word is set if the value decodes like an omission, so that the parser must note it in
	// Document.Off.
	Word string
	// IsForeign reports that the key's type has no such value.
	IsForeign bool
	// Default returns the value for the other keys.
	Default func(next model.Document) any
}

// In returns the value for the desired state next.
func (o Off) In(next model.Document) string {
	if o.Default == nil {
		return o.Word
	}
	return fmt.Sprint(o.Default(next))
}

// Change is the replacement of the accepted desired state Old by Next.
type Change struct {
	State     model.State
	Old, Next model.Document
	// Deployed is Old without the changes that have not reached a node.
	Deployed model.Document
}

// Engine is what is known about a desired state's engine.
type Engine struct {
	engine.Descriptor
	// Given is the name in the desired state, which may be empty or unknown.
	Given string
	// Reported is the status of one of its services. The parser has none.
	Reported model.ServiceStatus
}

// All returns the keys. The result must not be modified.
func All() []Key { return table }

// Get returns the key with the given path, or the zero Key.
func Get(path string) Key {
	if i := slices.IndexFunc(table, func(k Key) bool { return k.Path == path }); i >= 0 {
		return table[i]
	}
	return Key{}
}

// BeyondFormat returns a key or value in d that a state of the given format cannot have, or "".
func BeyondFormat(d model.Document, format uint32) string {
	for _, k := range table {
		if format < k.Format {
			if paths := k.SetIn(d); len(paths) > 0 {
				return paths[0]
			}
		}
		for _, v := range k.Later {
			if format < v.Format && v.IsIn(d) {
				return v.Name
			}
		}
	}
	return ""
}

// SetIn returns the sorted paths at which d sets the key, such as "nodeSettings[n3].applyDelay". An
// explicit false does not count.
func (k Key) SetIn(d model.Document) []string {
	paths := findSet(reflect.ValueOf(d), "", strings.Split(k.Path, "."))
	slices.Sort(paths)
	return paths
}

// findSet returns the paths that match names below v, whose own path is at, and have a value.
func findSet(v reflect.Value, at string, names []string) (paths []string) {
	switch kind := v.Kind(); {
	case v.IsZero(), (kind == reflect.Map || kind == reflect.Slice) && v.Len() == 0:
	case len(names) == 0 && kind == reflect.Pointer && v.Elem().Kind() == reflect.Bool && !v.Elem().Bool():
	case len(names) == 0:
		return []string{strings.TrimPrefix(at, ".")}
	case kind == reflect.Pointer:
		return findSet(v.Elem(), at, names)
	case kind == reflect.Map:
		for name, value := range v.Seq2() {
			paths = append(paths, findSet(value, at+"["+name.String()+"]", names[1:])...)
		}
	default:
		for field, value := range v.Fields() {
			if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name == names[0] {
				return findSet(value, at+"."+name, names[1:])
			}
		}
	}
	return paths
}
