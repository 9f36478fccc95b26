// The ferryman binary contains the agent, the reference api-server, the demo and the administration
// commands. They are in internal/commands, in one folder for each group of the help.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"ferryman/cmd/agent/internal/commands"
)

// version ends in -pre except in a release. packaging/version reads this line, and packaging/build
// overrides the value through the linker.
var version = "0.8.0-pre"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := commands.Run(ctx, version, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
