package sentinel

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// What a client may send in one request. The longest that clients send say who they
// are, with a password, or subscribe to some channels.
const (
	maxLine = 1024 // of a request on a line of its own, and of what announces lengths
	maxArgs = 64
	maxArg  = 4 << 10
	maxAll  = 16 << 10 // of all arguments together
)

// errProtocol is what a client is told before its connection is closed.
var errProtocol = errors.New("protocol error")

func protocol(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errProtocol, fmt.Sprintf(format, args...))
}

// readRequest reads the arguments of one command: a list of texts with their lengths,
// as clients send it, or words on a line, as a person types them. An empty line is a
// request without arguments.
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
			return nil, inside(err)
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
			return nil, inside(err)
		}
		if string(arg[size:]) != "\r\n" {
			return nil, protocol("bulk string of %d bytes is not terminated by CRLF", size)
		}
		args = append(args, string(arg[:size]))
	}
	return args, nil
}

// readLine reads up to the end of a line, which it leaves out.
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

// inside is the error of a connection that ended within a request.
func inside(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// reply is written in the second version of the protocol, or in the third.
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

// fail writes an error, whose first word is its code. A line's end would end it.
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

// pairs begins n names with their values.
func (r *reply) pairs(n int) {
	if r.third {
		r.line('%', strconv.Itoa(n))
		return
	}
	r.list(2 * n)
}

// push begins a message that nobody asked for.
func (r *reply) push(n int) {
	if r.third {
		r.line('>', strconv.Itoa(n))
		return
	}
	r.list(n)
}

// nothing is the answer where a text could be, and none where a list could.
func (r *reply) nothing() { r.null("$-1") }
func (r *reply) none()    { r.null("*-1") }

func (r *reply) null(second string) {
	if r.third {
		second = "_"
	}
	r.out = append(append(r.out, second...), "\r\n"...)
}
