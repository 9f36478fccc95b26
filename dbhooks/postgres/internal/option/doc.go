// Package option names the keys of dbhooks.Config.Extra. Package postgres exports and documents
// them.
package option
