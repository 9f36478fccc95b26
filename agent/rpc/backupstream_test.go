package rpc_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	"ferryman/agent/rpc"
	"ferryman/model"
)

// ServeBackupStream returns as many bytes as the step's number, and then fails, unless that is 0.
func (b *backend) ServeBackupStream(ctx context.Context, ref rpc.StepRef, stream io.ReadWriter) error {
	b.called()
	if ref.Step == 0 {
		_, err := io.WriteString(stream, "hello")
		return err
	}
	data := make([]byte, ref.Step)
	if _, err := io.ReadFull(stream, data); err != nil {
		return err
	}
	if _, err := stream.Write(data); err != nil {
		return err
	}
	caller, _ := rpc.CallerFrom(ctx)
	return fmt.Errorf("%w: enough for %s", model.ErrRefused, caller.Name)
}

func TestBackupStreamCarriesBytesAndError(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	sent := bytes.Repeat([]byte("\x00page\xff"), 40_000) // several chunks
	stream, err := w.client(t, w.node(t, "n2")).OpenBackupStream(testContext(t), rpc.StepRef{Step: uint64(len(sent))})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if _, err := stream.Write(sent); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(stream)
	if !bytes.Equal(got, sent) || !errors.Is(err, model.ErrRefused) || !bytes.Contains([]byte(err.Error()), []byte("n2")) {
		t.Errorf("got %d bytes and %v, want the %d that were sent and a refusal for n2", len(got), err, len(sent))
	}
}

func TestBackupStreamRequiresMembership(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	stream, err := w.client(t, w.node(t, "n9")).OpenBackupStream(testContext(t), rpc.StepRef{})
	if err == nil {
		defer stream.Close()
		_, err = io.ReadAll(stream)
	}
	if !errors.Is(err, model.ErrNotMember) || w.backend.count() > 0 {
		t.Errorf("got %v and %d calls of the backend, want %v and none", err, w.backend.count(), model.ErrNotMember)
	}
}
