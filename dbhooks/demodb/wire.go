package demodb

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// Each request and response is one line of JSON, and a connection can carry any number of them in
// sequence. After an accepted stream or copy request, the source sends frames and the replica sends
// back its positions, as eight bytes each, little endian.

// maxLine is the longest line, in bytes; values are bounded so that a put fits.
const maxLine = 64 << 10

type request struct {
	Op       string `json:"op"`
	Key      string `json:"key,omitempty"`
	Value    string `json:"value,omitempty"`
	Epoch    uint64 `json:"epoch,omitempty"`
	From     string `json:"from,omitempty"`    // follow, clone: host:port of the source
	Force    bool   `json:"force,omitempty"`   // clone: replace usable data too
	Name     string `json:"name,omitempty"`    // stream: the replica's name
	History  string `json:"history,omitempty"` // stream, wait
	Position uint64 `json:"position,omitempty"`
	Primary  bool   `json:"primary,omitempty"` // get: require a writable primary
	Timeout  int64  `json:"timeout,omitempty"` // in milliseconds
}

type response struct {
	Error    string  `json:"error,omitempty"`
	Code     string  `json:"code,omitempty"` // the kind of error, below
	Value    string  `json:"value,omitempty"`
	Found    bool    `json:"found,omitempty"`
	Primary  string  `json:"primary,omitempty"` // codeNotPrimary: the primary, if known
	History  string  `json:"history,omitempty"`
	Position uint64  `json:"position,omitempty"`
	SetAside string  `json:"setAside,omitempty"` // clone: path of the preserved data
	Status   *Status `json:"status,omitempty"`
}

const (
	codeNotPrimary = "notPrimary" // nothing was written: ask the primary
	codeUnknown    = "unknown"    // the write may have been applied; retry it
	codeDiverged   = "diverged"   // the replica has entries that the source lacks
	codeEpoch      = "epoch"
	codeFenced     = "fenced"
	codeTimeout    = "timeout"
	codeRefused    = "refused" // the request is invalid here; do not retry
)

// ErrUnknown means that a write may or may not have been applied. Repeat it to be sure.
var ErrUnknown = errors.New("the write may or may not have been committed")

// NotPrimaryError means that nothing was written because the instance does not accept writes.
type NotPrimaryError struct {
	Primary string // host:port of the primary, if it is known
	Reason  string
}

func (e *NotPrimaryError) Error() string {
	if e.Primary == "" {
		return "not the primary: " + e.Reason
	}
	return fmt.Sprintf("not the primary (the primary is %s): %s", e.Primary, e.Reason)
}

// codedError is an error with its code on the wire.
type codedError struct {
	code string
	err  error
}

func (e codedError) Error() string { return e.err.Error() }
func (e codedError) Unwrap() error { return e.err }

func refused(format string, args ...any) error {
	return codedError{codeRefused, fmt.Errorf(format, args...)}
}

// readLine reads one line of JSON into v. After an overlong line the connection must be closed,
// because the start of the next line is unknown.
func readLine(r *bufio.Reader, v any) error {
	line, err := r.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return fmt.Errorf("line is longer than %d bytes", maxLine)
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(line, v)
}

func writeLine(w io.Writer, v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(line) >= maxLine {
		return fmt.Errorf("line of %d bytes exceeds the limit of %d bytes", len(line), maxLine)
	}
	_, err = w.Write(append(line, '\n'))
	return err
}
