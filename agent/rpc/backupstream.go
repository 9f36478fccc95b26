package rpc

import (
	"context"
	"fmt"
	"io"

	"google.golang.org/grpc"
)

const callBackupStream = "BackupStream"

// maxChunk limits the data in one message, so that a backup cannot hold up the lease renewals that
// share its connection for long.
const maxChunk = 64 << 10

// BackupStreams is implemented by a Peer that helps other members with their backups.
type BackupStreams interface {
	// ServeBackupStream serves a stream for a step of the caller. The stream ends when it returns.
	ServeBackupStream(ctx context.Context, step StepRef, stream io.ReadWriter) error
}

// backupChunk is a message of a backup stream. The caller's first one has only Step.
type backupChunk struct {
	Step StepRef `json:"step,omitzero"`
	Data []byte  `json:"data,omitempty"`
}

var backupStream = grpc.StreamDesc{StreamName: callBackupStream, ServerStreams: true, ClientStreams: true}

func backupStreams(b Peer) []grpc.StreamDesc {
	backend, ok := b.(BackupStreams)
	if !ok {
		return nil
	}
	desc := backupStream
	desc.Handler = func(_ any, ss grpc.ServerStream) error {
		var first backupChunk
		if err := ss.RecvMsg(&first); err != nil { // which authorizes the caller
			return err
		}
		caller, err := authenticate(ss.Context())
		if err != nil {
			return err
		}
		return backend.ServeBackupStream(WithCaller(ss.Context(), caller.peer), first.Step, &chunkStream{messages: ss})
	}
	return []grpc.StreamDesc{desc}
}

// chunkStream turns a stream of backupChunks into one of bytes. One goroutine may read while
// another one writes.
type chunkStream struct {
	messages interface {
		SendMsg(any) error
		RecvMsg(any) error
	}
	unread []byte
}

func (s *chunkStream) Read(p []byte) (int, error) {
	for len(s.unread) == 0 {
		var chunk backupChunk
		if err := s.messages.RecvMsg(&chunk); err == io.EOF {
			return 0, err
		} else if err != nil {
			return 0, fromStatus(err)
		}
		s.unread = chunk.Data
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *chunkStream) Write(p []byte) (written int, err error) {
	for written < len(p) {
		n := min(len(p)-written, maxChunk)
		if err := s.messages.SendMsg(backupChunk{Data: p[written : written+n]}); err != nil {
			return written, err
		}
		written += n
	}
	return written, nil
}

type clientChunkStream struct {
	chunkStream
	cancel context.CancelFunc
}

func (s *clientChunkStream) Close() error {
	s.cancel()
	return nil
}

// OpenBackupStream opens a stream to the node's BackupStreams, which lasts until it is closed or
// ctx is done. A refusal, or the node's error, is returned by Read.
func (p *PeerClient) OpenBackupStream(ctx context.Context, step StepRef) (io.ReadWriteCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := p.conn.NewStream(ctx, &backupStream, fullMethod(p.service, callBackupStream),
		grpc.ForceCodecV2(newCodec()))
	if err == nil {
		err = stream.SendMsg(backupChunk{Step: step})
	}
	if err != nil && err != io.EOF { // after io.EOF, Read has the cause
		cancel()
		return nil, fmt.Errorf("cannot open a connection for backup data to %s: %w", p.whom, fromStatus(err))
	}
	return &clientChunkStream{chunkStream{messages: stream}, cancel}, nil
}
