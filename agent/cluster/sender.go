package cluster

import (
	"bytes"

	pb "github.com/Jille/raft-grpc-transport/proto"
)

// SenderOf returns the sender that a transport message claims, which raft trusts. The caller must
// check that the ID matches the certificate and that the address belongs to that node.
//
// It returns false for a message that is not a transport request, names no sender or two, or would
// make the transport panic. Reject those, with one exception: in an InstallSnapshot stream only the
// first message names the sender, and the rest are data.
func SenderOf(msg any) (id, address string, ok bool) {
	var header *pb.RPCHeader
	var legacy []byte // an older field that raft uses if the header has no address
	switch m := msg.(type) {
	case *pb.AppendEntriesRequest:
		header, legacy = m.GetRpcHeader(), m.GetLeader()
		for _, entry := range m.GetEntries() {
			if _, known := pb.Log_LogType_name[int32(entry.GetType())]; !known {
				return "", "", false
			}
		}
	case *pb.RequestVoteRequest:
		header, legacy = m.GetRpcHeader(), m.GetCandidate()
	case *pb.RequestPreVoteRequest:
		header = m.GetRpcHeader()
	case *pb.TimeoutNowRequest:
		header = m.GetRpcHeader()
	case *pb.InstallSnapshotRequest:
		header, legacy = m.GetRpcHeader(), m.GetLeader()
	}
	if len(header.GetId()) == 0 || len(header.GetAddr()) == 0 {
		return "", "", false
	}
	if len(legacy) > 0 && !bytes.Equal(legacy, header.GetAddr()) {
		return "", "", false
	}
	return string(header.GetId()), string(header.GetAddr()), true
}
