package telemetry

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// JournalSocket is the socket of journald's native protocol.
const JournalSocket = "/run/systemd/journal/socket"

// OnJournal reports whether w is the stream named in JOURNAL_STREAM. The variable alone is not
// enough, because it may have been inherited.
func OnJournal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", st.Dev, st.Ino)
}

// NewJournal returns a handler that uses journald's native protocol
// (https://systemd.io/JOURNAL_NATIVE_PROTOCOL/). Each attribute is also a field, so that
// `journalctl FERRYMAN_STEP=7` finds the entries of step 7. Entries that journald rejects go to
// fallback with their priority. Entries that wait too long for its queue are dropped and counted.
func NewJournal(socket string, fallback io.Writer, level slog.Leveler) (slog.Handler, error) {
	// Unconnected, because journald may restart.
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram"})
	if err != nil {
		return nil, fmt.Errorf("cannot open a socket to log to journald: %w", err)
	}
	out := &journalOut{conn: conn, to: &net.UnixAddr{Name: socket, Net: "unixgram"}, fallback: fallback}
	text := slog.NewTextHandler(&out.attrs,
		&slog.HandlerOptions{Level: level, ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
			if len(groups) == 0 && slices.Contains([]string{slog.TimeKey, slog.LevelKey, slog.MessageKey}, a.Key) {
				return slog.Attr{} // the journal has its own fields for these
			}
			return a
		}})
	return journal{out: out, text: text, prefix: "FERRYMAN"}, nil
}

// journal is a handler with its preformatted attributes.
type journal struct {
	out    *journalOut
	text   slog.Handler // writes the attributes to out.attrs
	fields []byte       // the attributes as fields
	prefix string       // prefix of the field names
}

// journalOut is shared by all handlers derived from one.
type journalOut struct {
	conn     *net.UnixConn
	to       *net.UnixAddr
	fallback io.Writer

	mu    sync.Mutex
	attrs bytes.Buffer
	lost  int // dropped lines that have not been reported yet
}

// How long logging blocks while journald's queue is full. The shorter time applies after a drop.
const (
	queueWait = 100 * time.Millisecond
	fullWait  = time.Millisecond
)

// tell sends a line, after reporting any dropped ones. mu must be held.
func (o *journalOut) tell(fields []byte) error {
	var err error
	if o.lost > 0 {
		err = o.send(appendMessage(nil, priorityOf(slog.LevelWarn),
			fmt.Sprintf("dropped %d log lines because journald did not accept them in time", o.lost)))
		if err == nil {
			o.lost = 0
		}
	}
	if err == nil {
		err = o.send(fields)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) { // the fallback usually leads to the same journal
		o.lost++
		return nil
	}
	return err
}

func (o *journalOut) send(fields []byte) error {
	wait := queueWait
	if o.lost > 0 {
		wait = fullWait
	}
	if err := o.conn.SetWriteDeadline(time.Now().Add(wait)); err != nil {
		return err
	}
	_, err := o.conn.WriteToUnix(fields, o.to)
	return err
}

func (j journal) Enabled(ctx context.Context, level slog.Level) bool {
	return j.text.Enabled(ctx, level)
}

func (j journal) WithAttrs(attrs []slog.Attr) slog.Handler {
	j.text = j.text.WithAttrs(attrs)
	j.fields = slices.Clip(j.fields)
	for _, a := range attrs {
		j.fields = appendAttr(j.fields, j.prefix, a)
	}
	return j
}

func (j journal) WithGroup(name string) slog.Handler {
	if name != "" {
		j.text, j.prefix = j.text.WithGroup(name), j.prefix+"_"+name
	}
	return j
}

func (j journal) Handle(ctx context.Context, r slog.Record) error {
	fields := slices.Clip(j.fields)
	r.Attrs(func(a slog.Attr) bool {
		fields = appendAttr(fields, j.prefix, a)
		return true
	})
	j.out.mu.Lock()
	defer j.out.mu.Unlock()
	j.out.attrs.Reset()
	if err := j.text.Handle(ctx, r); err != nil {
		return err
	}
	message := strings.TrimSpace(r.Message + " " + strings.TrimSpace(j.out.attrs.String()))
	priority := priorityOf(r.Level)
	if err := j.out.tell(appendMessage(fields, priority, message)); err != nil {
		_, err = fmt.Fprintf(j.out.fallback, "<%s>%s\n", priority, strings.ReplaceAll(message, "\n", " "))
		return err
	}
	return nil
}

func appendMessage(to []byte, priority, message string) []byte {
	to = appendField(to, "PRIORITY", priority)
	to = appendField(to, "SYSLOG_IDENTIFIER", "ferryman")
	return appendField(to, "MESSAGE", message)
}

// priorityOf returns the syslog priority of a level.
func priorityOf(level slog.Level) string {
	switch {
	case level >= slog.LevelError:
		return "3"
	case level >= slog.LevelWarn:
		return "4"
	case level >= slog.LevelInfo:
		return "6"
	}
	return "7"
}

// appendAttr appends an attribute as a field, or a group as one field per attribute.
func appendAttr(to []byte, prefix string, a slog.Attr) []byte {
	v := a.Value.Resolve()
	name := prefix
	if a.Key != "" {
		name += "_" + a.Key
	}
	if v.Kind() == slog.KindGroup {
		for _, inner := range v.Group() {
			to = appendAttr(to, name, inner)
		}
		return to
	}
	if a.Equal(slog.Attr{}) {
		return to
	}
	return appendField(to, fieldName(name), v.String())
}

// fieldName returns a valid journal field name: at most 64 characters of A to Z, digits and _.
func fieldName(s string) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z':
			return r - 'a' + 'A'
		case 'A' <= r && r <= 'Z', '0' <= r && r <= '9':
			return r
		}
		return '_'
	}, s)
	return s[:min(len(s), 64)]
}

// appendField appends a field: NAME=value for a single-line value, and the length-prefixed form
// otherwise.
func appendField(to []byte, name, value string) []byte {
	to = append(to, name...)
	if strings.Contains(value, "\n") {
		to = append(to, '\n')
		to = binary.LittleEndian.AppendUint64(to, uint64(len(value)))
	} else {
		to = append(to, '=')
	}
	return append(append(to, value...), '\n')
}
