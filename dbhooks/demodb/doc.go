// Package demodb is a small replicated key-value database for the demo and tests, together with its
// engine.
//
// A write is synced to an append-only, checksummed log and streamed to the replicas. It is
// acknowledged once SyncReplicas of them (0 or 1, by default 1) also have it on disk. With 1,
// writes wait while no replica is connected. With 0, losing the primary loses its unreplicated
// writes.
//
// A position is the number of entries in the log. Every promotion starts a new history, and a
// history and position identify an entry as a term and index do in Raft. A replica whose last entry
// the primary lacks reports that it has diverged and waits to be cloned. A process always starts
// read-only.
//
// By default a fenced server keeps running, like Redis. If Extra["fence"] is "stop", it shuts down
// once its replicas have caught up, like PostgreSQL, and the engine describes a stopped instance
// from its files.
package demodb
