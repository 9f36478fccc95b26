package sentinel

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Request size limits. The largest real requests authenticate or subscribe to a few channels.
const (
	maxLine = 1024 // bytes in an inline command or a length header
	maxArgs = 64
	maxArg  = 4 << 10
	maxAll  = 16 << 10 // of all arguments together
)

// errProtocol is sent to a client before its connection is closed.
var errProtocol = errors.New("protocol error")

func protocol(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errProtocol, fmt.Sprintf(format, args...))
}

// readRequest reads the arguments of one command, sent as an array of bulk strings or as an inline
// command. An empty line is a request without arguments.
func readRequest(r *bufio.Reader) ([]string, error) {
	line, err := readLine(r)
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(line, "*") {
		return strings.Fields(line), nil
	}
	n, err := strconv.Atoi(line[1:])
	if err != nil || n > maxArgs {
		return nil, protocol("invalid multibulk length")
	}
	var args []string
	for all := 0; len(args) < n; {
		if line, err = readLine(r); err != nil {
			return nil, unexpectedEOF(err)
		}
		if !strings.HasPrefix(line, "$") {
			return nil, protocol("expected '$', got '%.1q'", line)
		}
		size, err := strconv.Atoi(line[1:])
		if all += size; err != nil || size < 0 || size > maxArg || all > maxAll {
			return nil, protocol("invalid bulk length")
		}
		arg := make([]byte, size+2)
		if _, err := io.ReadFull(r, arg); err != nil {
			return nil, unexpectedEOF(err)
		}
		if string(arg[size:]) != "\r\n" {
			return nil, protocol("bulk string of %d bytes is not terminated by CRLF", size)
		}
		args = append(args, string(arg[:size]))
	}
	return args, nil
}

// readLine reads a line and strips its terminator.
func readLine(r *bufio.Reader) (string, error) {
	line, err := r.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return "", protocol("too big inline request")
	}
	if err != nil {
		return "", err
	}
	return strings.TrimSuffix(strings.TrimSuffix(string(line), "\n"), "\r"), nil
}

// unexpectedEOF converts an EOF in the middle of a request to io.ErrUnexpectedEOF.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// reply builds a response in RESP2 or, if third is set, RESP3.
type reply struct {
	third bool
	out   []byte
}

func (r *reply) line(kind byte, text string) {
	r.out = append(append(append(r.out, kind), text...), "\r\n"...)
}

func (r *reply) simple(text string) { r.line('+', text) }
func (r *reply) number(n int)       { r.line(':', strconv.Itoa(n)) }
func (r *reply) list(n int)         { r.line('*', strconv.Itoa(n)) }

// fail writes an error, whose first word is its code. Line breaks are replaced, because they would
// terminate the reply.
func (r *reply) fail(format string, args ...any) {
	r.line('-', strings.NewReplacer("\r", " ", "\n", " ").Replace(fmt.Sprintf(format, args...)))
}

func (r *reply) text(s string) {
	r.line('$', strconv.Itoa(len(s)))
	r.out = append(append(r.out, s...), "\r\n"...)
}

func (r *reply) texts(all ...string) {
	r.list(len(all))
	for _, s := range all {
		r.text(s)
	}
}

// pairs begins a map of n entries.
func (r *reply) pairs(n int) {
	if r.third {
		r.line('%', strconv.Itoa(n))
		return
	}
	r.list(2 * n)
}

// push begins a push message of n elements.
func (r *reply) push(n int) {
	if r.third {
		r.line('>', strconv.Itoa(n))
		return
	}
	r.list(n)
}

// nothing writes a null bulk string, and none a null array.
func (r *reply) nothing() { r.null("$-1") }
func (r *reply) none()    { r.null("*-1") }

func (r *reply) null(second string) {
	if r.third {
		second = "_"
	}
	r.out = append(append(r.out, second...), "\r\n"...)
}
