package model

import (
	"errors"
	"strings"
)

// Sentinel errors, to be tested with errors.Is.
var (
	// ErrNotLeader means that only the Raft leader can serve the request.
	ErrNotLeader = errors.New("this node is not the Raft leader")
	// ErrRefused means that the replicated state did not allow a command.
	ErrRefused = errors.New("refused")
	// ErrNotMember means that the caller is not a member of this cluster.
	ErrNotMember = errors.New("not a member of this cluster")
	// ErrWrongCluster means that the peer belongs to another cluster.
	ErrWrongCluster = errors.New("another cluster")
	// ErrConflict means that the request contradicts the current state.
	ErrConflict = errors.New("conflict")
	// ErrUnsupported means that the engine or the peer does not implement the operation.
	ErrUnsupported = errors.New("not supported")
	// ErrUnavailable means that the peer is unreachable.
	ErrUnavailable = errors.New("unavailable")
	// ErrInvalid means that the input is invalid; nothing was changed.
	ErrInvalid = errors.New("invalid")
)

// TrimRefusal returns a refusal without the context that callers put before it. The refusal is the
// innermost error that wraps ErrRefused. Other errors are returned unchanged.
func TrimRefusal(err error) error {
	if !errors.Is(err, ErrRefused) {
		return err
	}
	text := err.Error()
	if at := strings.Index(text, innermostRefusal(err).Error()); at > 0 {
		return trimmedRefusal(text[at:])
	}
	return err
}

// innermostRefusal returns the error in err's tree that wraps ErrRefused directly.
func innermostRefusal(err error) error {
	causes := []error{errors.Unwrap(err)}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		causes = joined.Unwrap()
	}
	for _, cause := range causes {
		if errors.Is(cause, ErrRefused) && !errors.Is(ErrRefused, cause) {
			return innermostRefusal(cause)
		}
	}
	return err
}

type trimmedRefusal string

func (r trimmedRefusal) Error() string { return string(r) }
func (trimmedRefusal) Unwrap() error   { return ErrRefused }
