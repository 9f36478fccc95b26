// Package demo runs Ferryman's demonstration on one machine. An api-server, agents and databases
// run as real processes, and a client keeps writing while the cluster forms, is upgraded, loses
// hosts, grows, shrinks, restarts its agents and rolls back a bad release. Every step is checked,
// and at the end every acknowledged write is read back.
package demo

import (
	"context"
	"io"
	"log/slog"

	"ferryman/internal/sandbox"
)

// Options configure Run.
type Options struct {
	Engine string // demodb, redis, postgresql or ndb
	Keep   bool   // leave the cluster running at the end
	Plain  bool   // print lines instead of a live view
	Out    io.Writer
	Width  int // of the terminal; zero if Out is not a terminal
	// Bin is a directory with unpacked releases of two versions, for engine ndb.
	Bin string
}

// ErrBroken is returned by Run when a check has failed. The summary names the check.
var ErrBroken = sandbox.ErrBroken

// Run runs the demo. It stops every process that it started, unless Keep is set, and removes its
// files, unless a check has failed.
func Run(ctx context.Context, o Options) error {
	return sandbox.Run(ctx, sandbox.Options(o))
}

// Stop stops a demo that was left running or has crashed, and removes its directory.
func Stop(dir string) error { return sandbox.Stop(dir) }

// ServeAPI runs the api-server of the demo in dir, which also provisions the demo's hosts.
func ServeAPI(ctx context.Context, dir, address string, log *slog.Logger) error {
	return sandbox.ServeAPI(ctx, dir, address, log)
}
