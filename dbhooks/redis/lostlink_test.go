package redis_test

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/model"
)

// failingLink returns an address that relays the agent's connections to target, but not a
// replica's. It goes down at the replica's second attempt, when the agent is only waiting.
func failingLink(t *testing.T, target string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var relays sync.WaitGroup
	t.Cleanup(relays.Wait)
	t.Cleanup(func() { listener.Close() })
	relays.Go(func() {
		defer listener.Close()
		for attempts := 0; attempts < 2; {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			const ping = "*1\r\n$4\r\nPING" // a replica's first command
			request := bufio.NewReader(client)
			if first, _ := request.Peek(len(ping)); bytes.Equal(first, []byte(ping)) {
				attempts++
				client.Close()
				continue
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				t.Error(err)
				return
			}
			relays.Go(func() {
				defer client.Close()
				_, _ = io.Copy(client, server)
			})
			relays.Go(func() {
				defer server.Close()
				_, _ = io.Copy(server, request)
			})
		}
	})
	return listener.Addr().String()
}

// A follow that fails without a blocker leads to a restart of the replica.
func TestFollowNoticesALostLink(t *testing.T) {
	t.Parallel()
	conformance.WithCluster(t, suite(server(t)), 2, func(configs []dbhooks.Config) {
		e := suite(server(t)).New(configs[1])
		in, err := e.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		args := model.Args{Epoch: in.Epoch, From: failingLink(t, configs[0].Address)}
		for _, when := range []string{"during the step", "before the step"} {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			result, err := e.Do(ctx, model.OpFollow, args)
			if len(result.Blockers) == 0 || ctx.Err() != nil {
				t.Errorf("link lost %s: got the error %v and the blockers %q", when, err, result.Blockers)
			}
			cancel()
		}
	})
}
