package source

import (
	"context"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"time"

	"ferryman/internal/wait"
)

// HTTP is a Source that polls an HTTP server.
type HTTP struct {
	connection *connection
	url        *url.URL
	wait       time.Duration // long-poll duration; 0 for plain polling
	interval   time.Duration

	notBefore time.Time // of the next request
	failures  int       // in a row
	answered
}

var _ Source = (*HTTP)(nil)

const (
	// longPoll is how long the api-server is asked to hold its answer.
	longPoll = 30 * time.Second
	// breath is the minimum time between requests, in case the server's content changes on every
	// request.
	breath = 100 * time.Millisecond
	// The delay after consecutive failures grows from minBackOff to maxBackOff, with jitter so that
	// agents do not all retry at once.
	minBackOff = time.Second
	maxBackOff = 30 * time.Second
)

// NewHTTP returns a source that polls r.URL on any HTTP server. For an api-server use
// [Client.Desired], which sees changes immediately through long polls.
func NewHTTP(r Remote) (*HTTP, error) {
	c, err := r.connect()
	if err != nil {
		return nil, err
	}
	return &HTTP{connection: c, url: c.base, interval: orDefault(r.Interval, DefaultInterval)}, nil
}

// Fetch implements [Source]. Its etag combines the content's digest with the server's ETag, if any,
// because a server may ignore If-None-Match or change the ETag of unchanged content.
func (h *HTTP) Fetch(ctx context.Context, etag string) ([]byte, string, error) {
	digest, tag, _ := strings.Cut(etag, " ")
	for {
		if !wait.Sleep(ctx, time.Until(h.notBefore)) {
			return nil, etag, ctx.Err()
		}
		began := time.Now()
		got, err := h.get(ctx, tag)
		if ctx.Err() != nil {
			return nil, etag, ctx.Err()
		}
		if err != nil {
			h.failures++
			h.notBefore = time.Now().Add(h.backOff())
			return nil, etag, err
		}
		h.failures = 0
		h.answered.now()
		h.notBefore = time.Now().Add(breath)
		if got.status != http.StatusNotModified {
			tag = got.header.Get("ETag")
			if now := sum(got.body); now != digest {
				return got.body, strings.TrimSpace(now + " " + tag), nil
			}
		}
		// Unchanged. After a real long poll, the next request can follow immediately.
		if held := time.Since(began); h.wait == 0 || held < h.wait/2 {
			h.notBefore = began.Add(jitter(h.interval))
		}
	}
}

// Problem returns why the server is not serving its current desired state file, as of its latest
// response to any request of the same Client, or "". It is safe for concurrent use.
func (h *HTTP) Problem() string {
	problem, _ := h.connection.problem.Load().(string)
	return problem
}

func (h *HTTP) get(ctx context.Context, tag string) (answer, error) {
	u, header := *h.url, http.Header{}
	if tag != "" {
		header.Set("If-None-Match", tag)
	}
	hold := time.Duration(0)
	if h.wait > 0 && tag != "" {
		hold = h.wait
		query := u.Query()
		query.Set("wait", hold.String())
		u.RawQuery = query.Encode()
	}
	return h.connection.do(ctx, http.MethodGet, &u, header, nil, hold, MaxEnvelope)
}

func (h *HTTP) backOff() time.Duration {
	return jitter(min(maxBackOff, minBackOff<<min(h.failures-1, 10)))
}

// jitter returns a random duration between 0.75 and 1.25 times d.
func jitter(d time.Duration) time.Duration {
	return time.Duration(float64(d) * (0.75 + rand.Float64()/2))
}
