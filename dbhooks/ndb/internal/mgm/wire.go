package mgm

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
)

const (
	maxRequestLine = 511      // the server's buffer, without the terminating NUL
	maxReplyLine   = 16 << 10 // the server's lines are far shorter
	maxReply       = 16 << 20 // per connection
)

// A request is a command line and its arguments.
type request struct {
	command  string
	args     []arg
	reply    string // the expected header line
	noResult bool   // the reply has no result field
}

type arg struct {
	name  string
	value any
}

func (r request) encode() ([]byte, error) {
	text := []byte(r.command + "\n")
	for _, a := range r.args {
		line := fmt.Sprintf("%s: %v", a.name, a.value)
		if strings.ContainsFunc(line, unicode.IsControl) {
			return nil, fmt.Errorf("cannot send %q: %s contains a control character", r.command, a.name)
		}
		if len(line) >= maxRequestLine {
			return nil, fmt.Errorf("cannot send %q: %s exceeds the protocol's limit of %d bytes per line",
				r.command, a.name, maxRequestLine)
		}
		text = append(append(text, line...), '\n')
	}
	return append(text, '\n'), nil
}

// fields are the name-value pairs of one block of a reply.
type fields map[string]string

// number returns a mandatory integer field. The server prints many unsigned values as signed.
func (f fields) number(name string) (int64, error) {
	n, err := strconv.ParseInt(f[name], 10, 64)
	if err != nil || n < -1<<31 || n >= 1<<32 {
		return 0, protocolErrorf("field %s is %.40q, not a 32-bit integer", name, f[name])
	}
	return n, nil
}

// numbers returns several mandatory integer fields, in the order of names.
func (f fields) numbers(names ...string) ([]int64, error) {
	values := make([]int64, len(names))
	for i, name := range names {
		var err error
		if values[i], err = f.number(name); err != nil {
			return nil, err
		}
	}
	return values, nil
}

type reader struct {
	*bufio.Reader
	limit *io.LimitedReader
}

func newReader(r io.Reader) *reader {
	limit := &io.LimitedReader{R: r, N: maxReply}
	return &reader{bufio.NewReaderSize(limit, maxReplyLine), limit}
}

// line returns the next line. Input that ends inside a reply is an error, never a short reply.
func (r *reader) line() (string, error) {
	line, err := r.ReadSlice('\n')
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return "", protocolErrorf("a line exceeds %d bytes", maxReplyLine)
	case errors.Is(err, io.EOF) && r.limit.N == 0:
		return "", protocolErrorf("the reply exceeds %d bytes", maxReply)
	case errors.Is(err, io.EOF):
		return "", io.ErrUnexpectedEOF
	case err != nil:
		return "", err
	}
	return strings.TrimRight(string(line), "\r\n"), nil
}

// header reads the first line of the reply to req.
func (r *reader) header(req request) error {
	line, err := r.line()
	if err != nil || line == req.reply {
		return err
	}
	if line == "Authorization failed" {
		return ErrTLSRequired
	}
	if text, ok := strings.CutPrefix(line, "result: "); ok { // the server could not parse the request
		return newError(req.command, text, "")
	}
	return protocolErrorf("the management node's reply to %q begins with the unexpected line %.60q", req.command, line)
}

// fields reads name-value lines up to an empty line.
func (r *reader) fields(separator string) (fields, error) {
	f := fields{}
	last := ""
	for {
		line, err := r.line()
		if err != nil {
			return nil, err
		}
		if line == "" {
			return f, nil
		}
		name, value, ok := strings.Cut(line, separator)
		if last == "result" && (!ok || strings.Contains(name, " ")) && len(f[last]) < maxReplyLine {
			f[last] += " " + strings.TrimSpace(line) // an error message of several lines
			continue
		}
		if !ok {
			return nil, protocolErrorf("the management node sent %.60q instead of a name and a value", line)
		}
		f[name], last = strings.TrimSpace(value), name
	}
}

// events reads count event blocks.
func (r *reader) events(count int64) ([]fields, error) {
	var events []fields
	for range count {
		if err := r.header(request{command: "dump events", reply: "log event reply"}); err != nil {
			return nil, err
		}
		event, err := r.fields("=")
		if err != nil {
			return nil, err
		}
		events = append(events, event)
	}
	return events, nil
}

// NodeList formats node IDs as the value of an argument.
func NodeList(nodes []int, separator string) string {
	words := make([]string, len(nodes))
	for i, id := range nodes {
		words[i] = strconv.Itoa(id)
	}
	return strings.Join(words, separator)
}
