package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/keywriter"
	"ferryman/dbhooks/postgres/internal/session"
)

// Writer writes keys to the current primary. It is not safe for concurrent use.
type Writer struct {
	addrs func() []string
	login dbhooks.Config

	primary string // where the last write was acknowledged
	client  *session.Client
}

// NewWriter returns a Writer that calls addrs to get the cluster's current addresses.
func NewWriter(addrs func() []string, username, password string) *Writer {
	return &Writer{addrs: addrs, login: dbhooks.Config{Username: username, Password: password}}
}

// Close closes the connection.
func (w *Writer) Close() error {
	if w.client != nil {
		w.client.Close()
	}
	w.client, w.primary = nil, ""
	return nil
}

// try is how long a write may take on one server before the next is tried. With synchronous
// replication, a primary without standbys blocks its clients.
const try = 500 * time.Millisecond

// table is the table that stores the Writer's keys.
const table = "public.ferryman_demo"

// Put retries a write until a server acknowledges it, and returns that server's address. The write
// may be executed more than once. If ctx is done first, its outcome is unknown.
func (w *Writer) Put(ctx context.Context, key, value string) (addr string, err error) {
	return keywriter.Put(ctx, key, &w.primary, w.addrs, func(addr string) error {
		err := w.put(ctx, addr, key, value)
		if err != nil {
			w.Close()
		}
		return err
	})
}

func (w *Writer) put(ctx context.Context, addr, key, value string) error {
	ctx, cancel := context.WithTimeout(ctx, try)
	defer cancel()
	if w.primary != addr {
		w.Close()
		c, err := w.open(ctx, addr)
		if err != nil {
			return err
		}
		w.client, w.primary = c, addr
	}
	insert := fmt.Sprintf("insert into %s values (%s, %s) on conflict (k) do update set v = excluded.v",
		table, session.Literal(key), session.Literal(value))
	err := execute(ctx, w.client, insert)
	if pgErr := new(pgconn.PgError); errors.As(err, &pgErr) && pgErr.Code == "42P01" {
		// 42P01 is undefined_table.
		err = execute(ctx, w.client, "create table if not exists "+table+" (k text primary key, v text); "+insert)
	}
	return err
}

func (w *Writer) open(ctx context.Context, addr string) (*session.Client, error) {
	cfg := w.login
	cfg.Address = addr
	return New(cfg).dialer.DialLocal(ctx)
}

func execute(ctx context.Context, c *session.Client, text string) error {
	_, err := c.Conn.Exec(ctx, text).ReadAll()
	return err
}

// Read returns the values of the keys that exist on the server at addr.
func Read(ctx context.Context, addr, username, password string, keys []string) (map[string]string, error) {
	w := NewWriter(nil, username, password)
	c, err := w.open(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	quoted := make([]string, len(keys))
	for i, k := range keys {
		quoted[i] = session.Literal(k)
	}
	found := map[string]string{}
	if len(keys) == 0 {
		return found, nil
	}
	results, err := c.Conn.Exec(ctx, "select k, v from "+table+" where k in ("+strings.Join(quoted, ", ")+")").ReadAll()
	if err != nil {
		return nil, err
	}
	for _, row := range results[0].Rows {
		found[string(row[0])] = string(row[1])
	}
	return found, nil
}
