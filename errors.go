package ferryman

import (
	"errors"
	"fmt"
	"strings"
)

// Sentinel errors, to be tested with errors.Is.
var (
	// ErrNotLeader means that only the Raft leader can serve the request.
	ErrNotLeader = errors.New("this node is not the leader")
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

// TrimRefusal returns a refusal without the context that callers put before ErrRefused. Other
// errors are returned unchanged. An error that has crossed the network keeps only its sentinel and
// its text, so the cut is made at the sentinel's own text.
func TrimRefusal(err error) error {
	if !errors.Is(err, ErrRefused) {
		return err
	}
	if _, reason, ok := strings.Cut(": "+err.Error(), ": "+ErrRefused.Error()+": "); ok {
		return fmt.Errorf("%w: %s", ErrRefused, reason)
	}
	return err
}
