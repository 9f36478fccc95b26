//go:build e2e

package dashboard

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver"
	"ferryman/internal/host/port"
	"ferryman/model"
)

const viewerToken = "the-viewer-token-of-the-tests"

// server is an api-server for a fleet whose reports the test sends.
type server struct {
	t       testing.TB
	config  apiserver.Config
	address string
	stop    func()
	client  *http.Client
	samples map[string]*sample // of a sampleFleet
}

// newServer prepares a server for the named clusters; call start to run it.
func newServer(t testing.TB, names ...string) *server {
	t.Helper()
	dir := t.TempDir()
	s := &server{t: t, address: port.Free(), client: http.DefaultClient, config: apiserver.Config{
		Fleet:  apiserver.Fleet{Dir: t.TempDir(), TokensDir: t.TempDir()},
		Viewer: apiserver.Viewer{TokenFile: filepath.Join(dir, "viewer.token")},
		Store:  filepath.Join(dir, "store"), StaleAfter: 10 * time.Minute,
	}}
	s.write(s.config.Viewer.TokenFile, viewerToken)
	for _, name := range names {
		s.write(filepath.Join(s.config.Fleet.TokensDir, name+".token"), clusterToken(name))
		s.write(filepath.Join(s.config.Fleet.Dir, name+".yaml"), fmt.Sprintf("cluster: %s\nnodes: 3\n", name))
	}
	return s
}

func clusterToken(name string) string { return "the-token-of-the-cluster-" + name }

func (s *server) write(path, content string) {
	s.t.Helper()
	must(s.t, os.WriteFile(path, []byte(content), 0o600))
}

// withTLS gives the server the certificate of package httptest.
func (s *server) withTLS() *server {
	other := httptest.NewTLSServer(http.NotFoundHandler())
	defer other.Close()
	s.config.TLS, s.client = &tls.Config{Certificates: other.TLS.Certificates}, other.Client()
	s.client.Transport.(*http.Transport).TLSClientConfig.ServerName = other.Certificate().DNSNames[0]
	return s
}

func (s *server) url() string {
	if s.config.TLS != nil {
		return "https://" + s.address
	}
	return "http://" + s.address
}

func (s *server) start() {
	s.t.Helper()
	api, err := apiserver.New(s.config)
	must(s.t, err)
	listener, err := net.Listen("tcp", s.address)
	must(s.t, err)
	s.stop = background(s.t, func(ctx context.Context) error { return api.Run(ctx, listener) })
}

// background calls run until the returned function is called or the test ends.
func background(t testing.TB, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// report sends a report as the cluster's leader would.
func (s *server) report(name string, r model.Report) {
	s.t.Helper()
	s.post(name, source.PathStatus, r)
}

// post sends data as one of the cluster's agents.
func (s *server) post(name, path string, data any) {
	s.t.Helper()
	body, err := json.Marshal(data)
	must(s.t, err)
	pageWait.Until(s.t, path+" of "+name, func() error { // the server may not have read its directory yet
		request, err := http.NewRequest("POST", s.url()+"/clusters/"+name+path, bytes.NewReader(body))
		must(s.t, err)
		request.Header.Set("Authorization", "Bearer "+clusterToken(name))
		response, err := s.client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if text, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusNoContent {
			return fmt.Errorf("%s: %s", response.Status, text)
		}
		return nil
	})
}

// signIn opens the dashboard below base and signs in with the keyboard.
func (b *browser) signIn(base string) {
	b.t.Helper()
	b.open(base + "/")
	b.awaitTrue(`document.activeElement.id === "token"`)
	b.press(viewerToken + keyEnter)
	b.await("#connection", "Live")
}

// show opens a cluster's page and waits for its content.
func (b *browser) show(name string) {
	b.t.Helper()
	eval[any](b, `void (location.hash = "#/clusters/" + arguments[0])`, name)
	b.await(fmt.Sprintf(`.cluster[data-cluster=%q] #downtime .uplot`, name))
}
