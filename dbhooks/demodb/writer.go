package demodb

import (
	"context"
	"errors"
	"fmt"
	"time"

	"ferryman/internal/wait"
)

// Writer writes to the current primary. It is not safe for concurrent use.
type Writer struct {
	addrs   func() []string
	clients map[string]*Client
	primary string // last known or reported primary
}

// NewWriter returns a writer that calls addrs for the current addresses of the instances.
func NewWriter(addrs func() []string) *Writer {
	return &Writer{addrs: addrs, clients: map[string]*Client{}}
}

// Close closes the connections.
func (w *Writer) Close() error {
	var errs []error
	for _, c := range w.clients {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// attemptTimeout is the timeout of a write to one instance, so that a hung or fenced primary cannot
// block the writer.
const attemptTimeout = time.Second

// Put retries a write until an instance acknowledges it, and returns that instance's address. The
// write may be applied more than once. If ctx is done first, its outcome is unknown.
func (w *Writer) Put(ctx context.Context, key, value string) (addr string, err error) {
	last := errors.New("no server addresses are known")
	for {
		for _, addr := range w.order() {
			attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
			err := w.client(addr).Put(attempt, key, value)
			cancel()
			if err == nil {
				w.primary = addr
				return addr, nil
			}
			if ctx.Err() != nil {
				return "", fmt.Errorf("write %s: %w; last: %w", key, ctx.Err(), last)
			}
			last = err
			w.primary = ""
			var not *NotPrimaryError
			if errors.As(err, &not) && not.Primary != "" && not.Primary != addr {
				w.primary = not.Primary
			}
		}
		if !wait.Sleep(ctx, 2*time.Millisecond) {
			return "", fmt.Errorf("write %s: %w; last: %w", key, ctx.Err(), last)
		}
	}
}

// order returns the addresses to try: the presumed primary, then all instances.
func (w *Writer) order() []string {
	all := w.addrs()
	if w.primary == "" {
		return all
	}
	return append([]string{w.primary}, all...)
}

func (w *Writer) client(addr string) *Client {
	c := w.clients[addr]
	if c == nil {
		c = Dial(addr)
		w.clients[addr] = c
	}
	return c
}
