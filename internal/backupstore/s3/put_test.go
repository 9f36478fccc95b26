package s3

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"testing/iotest"
)

// bucket is a mock service that holds one object.
type bucket struct {
	mu     sync.Mutex
	parts  map[string][]byte
	object []byte
	stored bool
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	b.mu.Lock()
	defer b.mu.Unlock()
	w.Header().Set("ETag", `"tag"`)
	switch q := r.URL.Query(); {
	case err != nil, r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "":
		w.WriteHeader(http.StatusBadRequest)
	case q.Has("uploads"):
		b.parts = map[string][]byte{}
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
	case q.Has("partNumber"):
		b.parts[q.Get("partNumber")] = body
	case r.Method == http.MethodDelete:
		w.WriteHeader(http.StatusNoContent)
	case r.Method == http.MethodPost:
		for _, number := range slices.Sorted(maps.Keys(b.parts)) {
			b.object = append(b.object, b.parts[number]...)
		}
		b.stored = true
		fmt.Fprint(w, "<CompleteMultipartUploadResult><Bucket>backups</Bucket></CompleteMultipartUploadResult>")
	default:
		b.object, b.stored = body, true
	}
}

// openMock returns a store with Google's host name, all of whose connections go to the mock.
func openMock(t *testing.T, b *bucket) *Store {
	server := httptest.NewTLSServer(b)
	t.Cleanup(server.Close)
	s, err := New(Config{Endpoint: "https://storage.googleapis.com", Region: "auto", Bucket: "backups",
		AccessKeyID: "id", SecretAccessKey: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	s.transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
	}
	roots := server.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	s.transport.TLSClientConfig = &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}
	return s
}

func TestPutWithUnknownLength(t *testing.T) {
	t.Parallel()
	for _, size := range []int{0, 100, minPartSize, 2*minPartSize + 1} {
		content := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
		var b bucket
		if err := openMock(t, &b).Put(t.Context(), "a", bytes.NewBuffer(content), 0); err != nil ||
			!b.stored || !bytes.Equal(b.object, content) {
			t.Errorf("%d bytes: got %v, and %d bytes were stored", size, err, len(b.object))
		}
	}
}

func TestPutStoresNothingOfTruncatedContent(t *testing.T) {
	t.Parallel()
	for _, size := range []int{100, minPartSize + 100} {
		var b bucket
		content := io.MultiReader(bytes.NewReader(make([]byte, size)), iotest.ErrReader(io.ErrUnexpectedEOF))
		err := openMock(t, &b).Put(t.Context(), "a", content, 0)
		b.mu.Lock()
		if !errors.Is(err, io.ErrUnexpectedEOF) || b.stored {
			t.Errorf("%d bytes: got %v; stored: %t", size, err, b.stored)
		}
		b.mu.Unlock()
	}
}
