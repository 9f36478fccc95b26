package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// Options are what a person may choose.
type Options struct {
	Engine string // demodb, redis or postgresql
	Keep   bool   // leave the cluster running at the end
	Plain  bool   // lines rather than a live view
	Out    io.Writer
	// Width of the terminal; zero when Out is none.
	Width int
}

// ErrBroken means that a promise was broken; the summary says which.
var ErrBroken = errors.New("the demo broke a promise")

// Run plays the acts. It ends everything that it started, unless Keep is set, and
// removes its files, unless it broke a promise.
func Run(ctx context.Context, o Options) (err error) {
	eng, err := newEngine(o.Engine)
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := sweep(os.TempDir(), o.Out); err != nil {
		fmt.Fprintln(o.Out, err) // no reason not to play
	}
	st, err := New(ctx, eng, self)
	if err != nil {
		return err
	}
	v := newView(o)
	defer func() {
		switch {
		case o.Keep:
			err = errors.Join(err, st.disown())
			st.introduce(o.Out)
		case errors.Is(err, ErrBroken):
			err = errors.Join(err, st.leave())
			fmt.Fprintf(o.Out, "What its hosts logged is kept: %s\nRemove it with: %s demo --stop %s\n", filepath.Join(st.Dir, "hosts", "*", "agent.log"), st.Program, st.Dir)
		default:
			err = errors.Join(err, st.Destroy())
		}
	}()
	if err := st.Serve(ctx); err != nil {
		return err
	}

	p := &Session{Cluster: st, view: v, Writer: NewWriter(st, eng), began: time.Now()}
	ctx, cancel := context.WithCancel(ctx)
	watched := v.watch(ctx, p)
	p.run(ctx)
	p.Writer.Stop()
	if ctx.Err() == nil {
		p.ReadBack(ctx)
	}
	cancel()
	<-watched
	p.summary(o.Out)
	switch {
	case context.Cause(ctx) != nil && p.interrupted:
		return errors.New("the demo was interrupted; everything it started is ended")
	case p.broken():
		return ErrBroken
	}
	return nil
}

// introduce tells how to talk to a cluster that is left running.
func (s *Cluster) introduce(w io.Writer) {
	hosts, _ := s.Hosts()
	fmt.Fprintf(w, "\nThe cluster keeps running in %s.\n", s.Dir)
	if len(hosts) > 0 {
		fmt.Fprintf(w, "  %s status --socket %s\n", s.Program, s.Socket(hosts[0]))
	}
	fmt.Fprintf(w, "  change the desired state:  $EDITOR %s\n", s.Document)
	fmt.Fprintf(w, "  end all of it:             %s demo --stop %s\n", s.Program, s.Dir)
}

// Stop ends a demo that was left running, or that crashed, and removes its
// directory, which Run made.
func Stop(dir string) error {
	if _, err := os.Stat(dir + "/" + documentFile); err != nil {
		return fmt.Errorf("%s is not the directory of a demo: %w", dir, err)
	}
	s := Open(dir)
	return s.Destroy()
}
