// Package s3test runs a real S3 server, SeaweedFS, for tests. `scripts/lab/provide s3` installs it.
package s3test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/internal/host/child"
	"ferryman/internal/host/port"
)

// ProgramEnv is the environment variable with the path of SeaweedFS's weed program.
const ProgramEnv = "FERRYMAN_WEED"

// The settings of every server. Clients must use path-style addressing.
const (
	Region          = "us-east-1"
	Bucket          = "backups"
	AccessKeyID     = "test-access-key"
	SecretAccessKey = "test-secret-key"
)

const startTimeout = 2 * time.Minute

// Server is an S3 server with one empty bucket.
type Server struct {
	// Endpoint is its https URL, and PlainEndpoint its http URL.
	Endpoint, PlainEndpoint string
	// CA is the PEM certificate that clients must trust.
	CA string

	t       testing.TB
	dir     string
	command []string
	filer   string
	stop    func()
}

// Start starts a server that is stopped at the end of the test, or skips the test if none is
// installed. The S3 ports listen on ip, such as the address of a lab's clients; empty means
// loopback. All other ports are on loopback.
func Start(t testing.TB, ip string) *Server {
	t.Helper()
	program := os.Getenv(ProgramEnv)
	if program == "" {
		t.Skip("needs an S3 server; set " + ProgramEnv + " as `scripts/lab/provide s3` prints it")
	}
	loopback, _, _ := net.SplitHostPort(port.Free())
	if ip == "" {
		ip = loopback
	}
	s := &Server{t: t, dir: t.TempDir(), stop: func() {}}
	s.command = []string{program, "server", "-dir=" + s.dir, "-ip=" + loopback, "-ip.bind=" + loopback,
		"-master.telemetry=false", "-master.volumeSizeLimitMB=1024", "-volume.max=64",
		"-volume.minFreeSpace=0", "-s3", "-s3.ip.bind=" + ip, "-s3.port.iceberg=0",
		"-s3.config=" + s.write("s3.json", fmt.Sprintf(identities, AccessKeyID, SecretAccessKey)),
	}
	ports := s.choosePorts(loopback)
	s.Endpoint = "https://" + net.JoinHostPort(ip, ports["s3.port.https"])
	s.PlainEndpoint = "http://" + net.JoinHostPort(ip, ports["s3.port"])
	s.filer = "http://" + net.JoinHostPort(loopback, ports["filer.port"])
	s.certify(ip)
	t.Cleanup(func() {
		s.Stop()
		if log, _ := os.ReadFile(filepath.Join(s.dir, "log")); t.Failed() {
			t.Logf("the S3 server's log ends with:\n%s", log[max(0, len(log)-2000):])
		}
	})
	s.Restart()
	return s
}

const identities = `{"identities": [{"name": "test", "credentials": [{"accessKey": %q, "secretKey": %q}],
	"actions": ["Admin", "Read", "Write", "List"]}]}`

// choosePorts adds the port flags to the command. The kernel picks the ports, because the server
// also names sockets in /tmp after them, which must differ from those of other servers.
func (s *Server) choosePorts(ip string) map[string]string {
	ports := map[string]string{}
	for flag := range strings.FieldsSeq(`master.port master.port.grpc volume.port volume.port.grpc
		filer.port filer.port.grpc s3.port s3.port.grpc s3.port.https`) {
		listener, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
		s.must(err)
		defer listener.Close()
		ports[flag] = strconv.Itoa(listener.Addr().(*net.TCPAddr).Port)
		s.command = append(s.command, "-"+flag+"="+ports[flag])
		s.t.Cleanup(func() {
			service, kind, _ := strings.Cut(flag, ".port")
			name := "seaweedfs-" + service + strings.ReplaceAll(kind, ".", "-") + "-" + ports[flag] + ".sock"
			_ = os.Remove(filepath.Join("/tmp", name)) // not every port has one
		})
	}
	return ports
}

// certify creates a self-signed certificate. Its common name is the address too, because older
// versions of pgBackRest ignore IP addresses among the alternative names.
func (s *Server) certify(ip string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s.must(err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: ip},
		IPAddresses: []net.IP{net.ParseIP(ip)}, DNSNames: []string{ip},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	s.must(err)
	keyDER, err := x509.MarshalECPrivateKey(key)
	s.must(err)
	s.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
	keyPEM := string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}))
	s.command = append(s.command, "-s3.cert.file="+s.write("s3.crt", s.CA), "-s3.key.file="+s.write("s3.key", keyPEM))
}

// Secrets returns the content of a host's files of secrets for this server, by file name.
func (s *Server) Secrets() map[string]string {
	return map[string]string{
		"s3-access-key-id": AccessKeyID + "\n", "s3-secret-access-key": SecretAccessKey + "\n", "s3-ca.pem": s.CA,
	}
}

// ReplaceKey restarts the server with another access key, and without the previous one.
func (s *Server) ReplaceKey(id, secret string) {
	s.t.Helper()
	s.write("s3.json", fmt.Sprintf(identities, id, secret))
	s.Restart()
}

// Stop kills the server, as in an outage. Its data remain.
func (s *Server) Stop() { s.stop() }

// Restart starts the server again, and returns once it can store objects.
func (s *Server) Restart() {
	s.t.Helper()
	s.Stop()
	log, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	s.must(err)
	defer log.Close()
	cmd := child.Command(context.Background(), child.Options{OnParentDeath: syscall.SIGKILL}, s.command[0], s.command[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.dir, []string{"HOME=" + s.dir}, log, log
	s.must(cmd.Start())
	running, exited := context.WithCancelCause(context.Background())
	go func() { exited(errors.Join(errors.New("the S3 server exited"), cmd.Wait())) }()
	s.stop = func() {
		_ = cmd.Process.Kill() // it may have exited
		<-running.Done()
	}
	ctx, cancel := context.WithTimeout(running, startTimeout)
	defer cancel()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for err := s.probe(ctx); err != nil; err = s.probe(ctx) {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			s.t.Fatalf("the S3 server did not start: %v: %v", context.Cause(ctx), err)
		}
	}
}

// probe writes and deletes an object through the filer, which also creates the bucket.
func (s *Server) probe(ctx context.Context) error {
	object := s.filer + "/buckets/" + Bucket + "/probe"
	for _, step := range [][2]string{
		{http.MethodGet, s.PlainEndpoint + "/status"}, {http.MethodPut, object}, {http.MethodDelete, object},
	} {
		request, err := http.NewRequestWithContext(ctx, step[0], step[1], strings.NewReader(s.CA))
		s.must(err)
		response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
		if err != nil {
			return err
		}
		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode >= http.StatusMultipleChoices {
			return fmt.Errorf("%s %s: %s: %s", step[0], step[1], response.Status, body)
		}
	}
	return nil
}

func (s *Server) write(name, content string) (path string) {
	path = filepath.Join(s.dir, name)
	s.must(os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (s *Server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}
