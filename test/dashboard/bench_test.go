//go:build e2e

package dashboard

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// BenchmarkEventToPage measures the time from the leader's timestamp on an event to the first frame
// after the page has it. Each event follows the previous one at once, which is the worst case for
// the pauses between reports.
func BenchmarkEventToPage(b *testing.B) {
	page := newBrowser(b)
	c := startCluster(b, page, harness.BuildAgent(b, agentVersion))
	page.await("#events li")
	var delays harness.Series
	for i := 0; b.Loop(); i++ {
		request := model.Request{Kind: model.RequestFreeze, By: "a test", Reason: fmt.Sprintf("round %d.", i)}
		if i%2 == 1 {
			request.Kind = model.RequestUnfreeze
		}
		eval[any](page, `void (window.delay = new Promise((resolve) => new MutationObserver((_, observer) => {
			const event = $$("#events li").find((e) => e.textContent.includes(arguments[0]));
			if (!event) return;
			observer.disconnect();
			requestAnimationFrame(() => resolve(Date.now() - Date.parse(event.querySelector("time").dateTime)));
		}).observe($("#events"), { subtree: true, childList: true })))`, request.Reason)
		must(b, c.Request(b.Context(), request))
		delays = append(delays, time.Duration(eval[int](page, "window.delay"))*time.Millisecond)
	}
	delays.Report(b, "event-to-page")
}

// BenchmarkFirstView measures the bytes on the wire, with HTTP headers, that a browser without a
// cache receives until it shows the fleet or a cluster.
func BenchmarkFirstView(b *testing.B) {
	for b.Loop() {
		for _, count := range []int{40, 400} {
			fleet, cluster := firstView(b, count)
			b.ReportMetric(float64(fleet)/1000, fmt.Sprintf("kB-fleet-of-%d", count))
			b.ReportMetric(float64(cluster)/1000, fmt.Sprintf("kB-with-a-cluster-of-%d", count))
		}
	}
	b.ReportMetric(0, "ns/op")
}

func TestFirstViewIsSmall(t *testing.T) {
	fleet, cluster := firstView(t, 40)
	t.Logf("the fleet takes %d bytes, and %d with a cluster's page", fleet, cluster)
	if cluster > 150_000 {
		t.Errorf("got %d bytes, want at most 150000", cluster)
	}
}

// firstView returns the bytes received until the fleet is shown, and until a cluster is shown next.
func firstView(t testing.TB, count int) (fleet, cluster int64) {
	t.Helper()
	s, page := sampleFleet(t, count), newBrowser(t)
	var received counter
	page.signIn("http://" + relay(t, s.address, &received))
	page.await(".heading", fmt.Sprint(count, " clusters"))
	fleet = received.Load()
	page.show("orders")
	cluster = received.Load()
	page.open("about:blank")
	return fleet, cluster
}

type counter struct{ atomic.Int64 }

func (c *counter) Write(p []byte) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}

// relay forwards connections to address, copies the responses to tap, and returns its own address.
func relay(t testing.TB, address string, tap io.Writer) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	background(t, func(ctx context.Context) error {
		var copies sync.WaitGroup
		defer copies.Wait()
		context.AfterFunc(ctx, func() { listener.Close() })
		for {
			client, err := listener.Accept()
			if err != nil {
				return nil // the listener was closed
			}
			server, err := net.Dial("tcp", address)
			if err != nil {
				return err
			}
			closeBoth := func() { client.Close(); server.Close() }
			context.AfterFunc(ctx, closeBoth)
			copies.Go(func() { _, _ = io.Copy(server, client); closeBoth() })
			copies.Go(func() { _, _ = io.Copy(io.MultiWriter(tap, client), server); closeBoth() })
		}
	})
	return listener.Addr().String()
}
