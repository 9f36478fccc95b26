package s3test

import (
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"time"
)

// Delayed returns another https URL of the server, at which each request takes longer by delay, as
// with a distant store. It has the same certificate.
func (s *Server) Delayed(delay time.Duration) (endpoint string) {
	s.t.Helper()
	target, err := url.Parse(s.PlainEndpoint)
	s.must(err)
	certificate, err := tls.LoadX509KeyPair(filepath.Join(s.dir, "s3.crt"), filepath.Join(s.dir, "s3.key"))
	s.must(err)
	listener, err := net.Listen("tcp", net.JoinHostPort(target.Hostname(), "0"))
	s.must(err)
	quiet := log.New(io.Discard, "", 0) // clients may be killed in the middle of a request
	proxy := &httputil.ReverseProxy{
		Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}, ErrorLog: quiet,
		Rewrite: func(r *httputil.ProxyRequest) {
			time.Sleep(delay)
			r.SetURL(target)
			r.Out.Host = r.In.Host // the signature covers it
		},
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: proxy, ErrorLog: quiet},
		TLS: &tls.Config{Certificates: []tls.Certificate{certificate}}}
	server.StartTLS()
	s.t.Cleanup(server.Close)
	return server.URL
}
