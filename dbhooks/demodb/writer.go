package demodb

import (
	"context"
	"errors"
	"time"

	"ferryman/dbhooks/internal/keywriter"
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
	return keywriter.Put(ctx, key, &w.primary, w.addrs, func(addr string) error {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		err := w.client(addr).Put(attempt, key, value)
		switch not, redirected := errors.AsType[*NotPrimaryError](err); {
		case err == nil:
			w.primary = addr
		case redirected && not.Primary != addr:
			w.primary = not.Primary
		default:
			w.primary = ""
		}
		return err
	})
}

func (w *Writer) client(addr string) *Client {
	c := w.clients[addr]
	if c == nil {
		c = Dial(addr)
		w.clients[addr] = c
	}
	return c
}
