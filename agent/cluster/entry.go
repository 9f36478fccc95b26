package cluster

import (
	"encoding/binary"
	"fmt"
)

// A log entry is the eight-byte term in which it was proposed, followed by the payload. Every node
// compares that term with the one that raft assigned. If a leader lost and regained leadership in
// between, its stale decision is therefore rejected on all nodes alike.
//
// An entry without a payload is a barrier, which never reaches the state machine. It advances the
// applied index on every node, whereas raft's own barrier does so only on the leader. Term 0
// matches any term; only barriers use it.
const entryHeader = 8

func encodeEntry(term uint64, data []byte) []byte {
	entry := make([]byte, entryHeader, entryHeader+len(data))
	binary.BigEndian.PutUint64(entry, term)
	return append(entry, data...)
}

func decodeEntry(entry []byte) (term uint64, data []byte, err error) {
	if len(entry) < entryHeader {
		return 0, nil, fmt.Errorf("the Raft log entry is too short (%d bytes)", len(entry))
	}
	return binary.BigEndian.Uint64(entry), entry[entryHeader:], nil
}
