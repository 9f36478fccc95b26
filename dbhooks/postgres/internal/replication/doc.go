// Package replication keeps a standby streaming from its primary, and maintains the replication
// slots of both.
package replication
