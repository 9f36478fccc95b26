// Package backup takes, lists, verifies and restores backups with pgBackRest.
package backup
