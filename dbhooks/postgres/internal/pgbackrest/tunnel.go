package pgbackrest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"

	"ferryman/internal/host/child"
)

// A backup of a standby needs pgBackRest processes on the primary's host, which pgBackRest starts
// with ssh. A script stands in for ssh and hands its standard input and output to the agent. The
// stream to the primary begins with one line, the header, which identifies the process.

// Primary is the primary as seen from a standby.
type Primary struct {
	// Data is its data directory.
	Data string
	// Dial opens a stream to Tool.Serve on its host.
	Dial func(context.Context) (io.ReadWriteCloser, error)
}

const (
	tunnelName   = "tunnel"
	requestsName = "tunnel.requests"
)

// tunnelScript announces its two FIFOs together with the remote command, which is its last
// argument. It exits when either direction ends, as ssh would.
const tunnelScript = `#!/bin/sh
for command; do :; done
mkfifo -m 600 "$0.$$.up" "$0.$$.down" && printf '%s %s\n' $$ "$command" >"$0.requests" || exit
exec 3<&0
cat <&3 >"$0.$$.up" 2>/dev/null &
exec cat "$0.$$.down"
`

var (
	processOption = regexp.MustCompile(` --process=(\d{1,3}) `)
	execIDOption  = regexp.MustCompile(` --exec-id=([0-9a-f-]{1,40}) `)
	headerLine    = regexp.MustCompile(`^(\d{1,3}) ([0-9a-f-]{1,40})\n$`)
)

// startTunnel serves the calls of the script until stop is called. It passes an error to fail if a
// stream cannot be opened or breaks.
func (t *Tool) startTunnel(ctx context.Context, primary *Primary, fail func(error)) (stop func(), err error) {
	path := filepath.Join(t.Dir, requestsName)
	if err := errors.Join(t.write(tunnelName, []byte(tunnelScript), 0o700), syscall.Mkfifo(path, 0o600)); err != nil {
		return nil, err
	}
	requests, err := os.OpenFile(path, os.O_RDWR, 0) // so that it never reaches its end
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var relays sync.WaitGroup
	relays.Go(func() {
		for lines := bufio.NewScanner(requests); lines.Scan(); {
			pid, command, _ := strings.Cut(lines.Text(), " ")
			relays.Go(func() {
				if err := relay(ctx, filepath.Join(t.Dir, tunnelName+"."+pid), command, primary); err != nil {
					fail(fmt.Errorf("the connection to the primary's agent failed: %w", err))
				}
			})
		}
	})
	return func() {
		cancel()
		requests.Close()
		relays.Wait()
	}, nil
}

// relay connects the FIFOs of one call of the script to a new stream.
func relay(ctx context.Context, fifos, command string, primary *Primary) error {
	process, execID := processOption.FindStringSubmatch(command), execIDOption.FindStringSubmatch(command)
	if process == nil || execID == nil {
		return errors.New("cannot parse the command that pgBackRest sent for the primary's host")
	}
	// Opening a FIFO for both directions does not block, even if the script has been killed.
	up, err := os.OpenFile(fifos+".up", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer up.Close()
	down, err := os.OpenFile(fifos+".down", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer down.Close()
	stream, err := primary.Dial(ctx)
	if err != nil {
		return err
	}
	closeAll := sync.OnceFunc(func() {
		stream.Close()
		up.Close()
		down.Close()
	})
	defer context.AfterFunc(ctx, closeAll)()
	var sending sync.WaitGroup
	defer sending.Wait()
	defer closeAll()
	sending.Go(func() {
		header := strings.NewReader(process[1] + " " + execID[1] + "\n")
		_, _ = io.Copy(stream, io.MultiReader(header, up)) // the other direction reports the cause
	})
	if _, err := io.Copy(down, stream); ctx.Err() == nil {
		return err
	}
	return nil
}

// Serve runs the process that a standby's backup needs on the primary's host, until it exits or the
// stream ends. The standby chooses only the two identifiers in the header. The caller must close
// the stream afterwards, which ends a read that may be in progress.
func (t *Tool) Serve(ctx context.Context, stream io.ReadWriter) error {
	in := bufio.NewReaderSize(stream, 64)
	header, err := in.ReadSlice('\n')
	m := headerLine.FindStringSubmatch(string(header))
	if m == nil {
		return errors.Join(errors.New("the backup connection from another node does not begin with a valid header"), err)
	}
	var messages child.Tail
	cmd := t.command(ctx, "--process="+m[1], "--exec-id="+m[2], "--remote-type=pg", "backup:remote")
	cmd.Stdout, cmd.Stderr = stream, &messages
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return notInstalled(err)
	}
	go func() {
		_, _ = io.Copy(stdin, in) // the process exits at the end of its input
		stdin.Close()
	}()
	return describeExit(ctx, "backup:remote", cmd.Wait(), &messages)
}
