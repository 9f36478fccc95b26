// Package standby runs a node of a standby cluster, which follows a remote cluster or its WAL
// archive.
package standby
