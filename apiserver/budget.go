package apiserver

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"sync"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
)

const (
	// totalBudget limits the bodies and reports that the requests in progress hold in memory.
	totalBudget = 128 << 20
	// tokenBudget is the part that one token may take, so that the others are still served. It has
	// room for the largest reply beside a cluster's reports.
	tokenBudget = maxReply + maxUploads*source.MaxReport
)

// budget counts the reserved bytes. The zero value is ready for use.
type budget struct {
	mu      sync.Mutex
	total   int64
	byToken map[string]int64
}

// reservation is one request's part of a budget.
type reservation struct {
	budget *budget
	token  string
	size   int64
}

type reservationKey struct{}

// wrap lets handle call reserve, and frees the reserved bytes when it returns.
func (b *budget) wrap(handle http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		held := &reservation{budget: b, token: bearer(r)}
		if r.URL.Path == fleet.PathSession { // where nobody checks that token
			held.token = ""
		}
		defer func() { held.add(-held.size) }()
		handle(w, r.WithContext(context.WithValue(r.Context(), reservationKey{}, held)))
	}
}

// chargeTo makes a verified key count as the request's token. It must precede reserve.
func chargeTo(r *http.Request, key string) {
	r.Context().Value(reservationKey{}).(*reservation).token = key
}

func (r *reservation) add(size int64) bool {
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.total+size > totalBudget || b.byToken[r.token]+size > tokenBudget {
		return false
	}
	if b.byToken == nil {
		b.byToken = map[string]int64{}
	}
	r.size, b.total = r.size+size, b.total+size
	if b.byToken[r.token] += size; b.byToken[r.token] == 0 {
		delete(b.byToken, r.token)
	}
	return true
}

// reserve takes size bytes from the budget, or sends an error response. It never waits, because a
// waiting request would hold memory too.
func reserve(w http.ResponseWriter, r *http.Request, size int64) bool {
	ok := r.Context().Value(reservationKey{}).(*reservation).add(size)
	if !ok {
		w.Header().Set("Retry-After", "1")
		refuse(w, "too many large requests are in progress at the api-server; try again")
	}
	return ok
}

// refuse sends a 503 which, unlike a proxy's, proves that the request has had no effect.
func refuse(w http.ResponseWriter, why string) {
	w.Header().Set(source.HeaderNoEffect, "true")
	http.Error(w, why, http.StatusServiceUnavailable)
}

// body reads a request body of up to limit bytes, or sends an error response.
func body(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, bool) {
	size := r.ContentLength
	if size < 0 {
		size = limit
	}
	if size > limit {
		http.Error(w, source.ErrTooLarge.Error(), http.StatusRequestEntityTooLarge)
		return nil, false
	} else if !reserve(w, r, size) {
		return nil, false
	}
	// A buffer that grows would take several times its size.
	raw := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	_, err := raw.ReadFrom(http.MaxBytesReader(w, r.Body, limit))
	switch {
	case errors.As(err, new(*http.MaxBytesError)):
		http.Error(w, source.ErrTooLarge.Error(), http.StatusRequestEntityTooLarge)
	case err != nil:
		http.Error(w, "could not read the request body", http.StatusBadRequest)
	case callerOf(r).key != "" && callerOf(r).bodyDigest != remote.Digest(raw.Bytes()):
		http.Error(w, "the request's signature is for another body", http.StatusBadRequest)
		return nil, false
	}
	return raw.Bytes(), err == nil
}

// withReport charges a handler for the copy of a cluster's report that it holds while it responds.
func (s *Server) withReport(handle http.HandlerFunc) http.HandlerFunc {
	return s.withCluster(func(w http.ResponseWriter, r *http.Request, c *cluster) {
		if reserve(w, r, c.last.Load().size) {
			handle(w, r)
		}
	})
}
