// Package ferryman keeps the import path of names that were released here and are now defined in
// package [ferryman/model]. New code should import that package.
package ferryman

//go:generate scripts/apidiff --write-aliases
