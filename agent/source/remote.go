package source

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/internal/host/hostname"
	"ferryman/internal/text"
	"ferryman/model"
)

// Remote describes how to reach an HTTP server.
type Remote struct {
	// URL is the location of the desired state, or the base of the control API.
	URL string
	// TokenFile holds the bearer token. It is read for each request.
	TokenFile string
	// Sign, if set, adds further credentials to each request.
	Sign func(r *http.Request, body []byte) error
	// CAFile holds the CA certificates for verifying the server. The default is the host's trust
	// store.
	CAFile string
	// Interval is the polling interval for a server without long polls. Zero means DefaultInterval.
	Interval time.Duration
	// Timeout limits both the wait for a response, beyond any long poll, and the time to read its
	// body. Zero means DefaultTimeout.
	Timeout time.Duration
	// Member is set if an agent sends the requests.
	Member *Member
	// Transport replaces the network in tests.
	Transport http.RoundTripper
}

// The defaults of Remote.
const (
	DefaultInterval = 30 * time.Second
	DefaultTimeout  = 10 * time.Second
)

// StatusError is an unexpected HTTP status. Depending on its code it matches ErrUnauthorized,
// model.ErrConflict, model.ErrUnsupported or model.ErrUnavailable.
type StatusError struct {
	Method, URL string
	Code        int
	Text        string // the start of the response body
	// NoEffect reports that the response has HeaderNoEffect.
	NoEffect bool
}

// ErrUnauthorized means that the server rejected the bearer token.
var ErrUnauthorized = errors.New("not authorized")

func (e *StatusError) Error() string {
	text := fmt.Sprintf("%s %s: %d %s", e.Method, e.URL, e.Code, http.StatusText(e.Code))
	if e.Text != "" {
		text += fmt.Sprintf(": %q", e.Text)
	}
	if errors.Is(e, ErrUnauthorized) {
		text += "; check source.token_file"
	}
	return text
}

// Unwrap returns the sentinel error for the status code.
func (e *StatusError) Unwrap() error {
	switch {
	case e.Code == http.StatusUnauthorized || e.Code == http.StatusForbidden:
		return ErrUnauthorized
	case e.Code == http.StatusConflict:
		return model.ErrConflict
	case e.Code == http.StatusNotFound || e.Code == http.StatusMethodNotAllowed || e.Code == http.StatusNotImplemented:
		return model.ErrUnsupported
	case e.Code >= 500:
		return model.ErrUnavailable
	}
	return nil
}

// HeaderNoEffect marks a 503 as the reference api-server's own refusal. A proxy also sends 503 for
// a request that it has passed on.
const HeaderNoEffect = "Ferryman-No-Effect"

// HadNoEffect is Unheard for a request to the reference api-server that must not run twice. It does
// not rely on a status that a proxy may have sent.
func HadNoEffect(err error) bool {
	if status, ok := errors.AsType[*StatusError](err); ok &&
		(status.Code == http.StatusServiceUnavailable || status.Code == http.StatusRequestTimeout) {
		return status.NoEffect
	}
	return Unheard(err)
}

// Unheard reports whether a request that failed with err never reached the server, or has a status
// with which a server rejects requests.
func Unheard(err error) bool {
	if status, ok := errors.AsType[*StatusError](err); ok {
		return status.Code/100 == 4 || status.Code == http.StatusNotImplemented || status.Code == http.StatusServiceUnavailable
	}
	return errors.Is(err, errUnsent) || errors.Is(err, ErrRedirect)
}

// errUnsent means that there was no connection or token for the request.
var errUnsent = errors.New("request not sent")

// ErrRedirect means that the server redirected to another host. The token is meant only for the
// configured one.
var ErrRedirect = errors.New("redirected to another host")

// connection makes requests with time and size limits.
type connection struct {
	base      *url.URL
	tokenFile string
	sign      func(*http.Request, []byte) error
	member    *Member
	timeout   time.Duration
	http      *http.Client
	problem   atomic.Value // string: HeaderProblem of the latest response
	// desiredFile is the HeaderDesiredFile of the latest response.
	desiredFile atomic.Value
}

// HeaderProblem is the response header in which an api-server explains why it is not serving the
// current desired state file.
const HeaderProblem = "Ferryman-Problem"

// HeaderDesiredFile is the header in which the reference api-server describes the desired state
// that it serves, in its response to GET /status.
const HeaderDesiredFile = "Ferryman-Desired-File"

func (r Remote) connect() (*connection, error) {
	base, err := url.Parse(r.URL)
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" {
		// Omit the URL, which may contain a password.
		return nil, fmt.Errorf("%w: the URL of the desired state source must be https://host/… or http://host/…",
			model.ErrInvalid)
	}
	c := &connection{base: base, tokenFile: r.TokenFile, sign: r.Sign, member: r.Member, timeout: orDefault(r.Timeout, DefaultTimeout)}
	transport := r.Transport
	if transport == nil {
		t := &http.Transport{
			Proxy:                  http.ProxyFromEnvironment,
			DialContext:            hostname.DialWithin(5 * time.Second),
			TLSHandshakeTimeout:    5 * time.Second,
			TLSClientConfig:        &tls.Config{MinVersion: tls.VersionTLS12},
			ForceAttemptHTTP2:      true,
			IdleConnTimeout:        90 * time.Second,
			MaxIdleConnsPerHost:    2,
			MaxResponseHeaderBytes: 64 << 10,
			DisableCompression:     true, // so that size limits apply to the transferred bytes
		}
		if r.CAFile != "" {
			pem, err := os.ReadFile(r.CAFile)
			if err != nil {
				return nil, fmt.Errorf("cannot read the CA file of the desired state source: %w", err)
			}
			t.TLSClientConfig.RootCAs = x509.NewCertPool()
			if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
				return nil, fmt.Errorf("%w: %s contains no PEM certificate", model.ErrInvalid, r.CAFile)
			}
		}
		transport = t
	}
	c.http = &http.Client{Transport: transport, CheckRedirect: c.redirected}
	return c, nil
}

// redirected allows redirects only within the host, and preserves the method. Go would turn a POST
// into a GET, which would request nothing.
func (c *connection) redirected(next *http.Request, via []*http.Request) (err error) {
	first := via[0]
	switch {
	case next.URL.Host != c.base.Host || next.URL.Scheme != c.base.Scheme:
		return fmt.Errorf("%w: %s; if this is intended, configure that URL", ErrRedirect, next.URL.Redacted())
	case len(via) >= 5:
		return errors.New("redirected more than 5 times")
	case next.Method == first.Method:
		return nil
	case next.Response.StatusCode == http.StatusSeeOther:
		return fmt.Errorf("the server responded with %s, so it is unknown whether the request was accepted", next.Response.Status)
	}
	next.Method, next.GetBody, next.ContentLength = first.Method, first.GetBody, first.ContentLength
	next.Header.Set("Content-Type", first.Header.Get("Content-Type"))
	next.Body, err = first.GetBody()
	return err
}

func orDefault(d, fallback time.Duration) time.Duration {
	if d <= 0 {
		return fallback
	}
	return d
}

// answer is a response with a size-limited body.
type answer struct {
	status int
	header http.Header
	body   []byte
}

// errSlow is the cause of a request timeout.
var errSlow = errors.New("timed out waiting for the response")

// do sends one request. hold is the long-poll duration, and limit the maximum body size; with 0 the
// body is not read. Any status other than 2xx and 304 is a *StatusError.
func (c *connection) do(
	ctx context.Context, method string, u *url.URL, header http.Header, body []byte,
	hold time.Duration, limit int64,
) (answer, error) {
	fail := func(err error) (answer, error) {
		return answer{}, fmt.Errorf("%s %s: %w: %w", method, u.Redacted(), model.ErrUnavailable, err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(hold+c.timeout, func() { cancel(errSlow) })
	defer timer.Stop()

	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	request, err := http.NewRequestWithContext(ctx, method, u.String(), bytes.NewReader(body))
	if err != nil {
		return fail(err)
	}
	if header != nil {
		request.Header = header
	}
	c.member.identify(request.Header)
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if c.tokenFile != "" {
		token, err := ReadToken(c.tokenFile)
		if err != nil {
			return answer{}, fmt.Errorf("%w: %w", errUnsent, err)
		}
		request.Header.Set("Authorization", "Bearer "+token)
	}
	if c.sign != nil {
		if err := c.sign(request, body); err != nil {
			return answer{}, fmt.Errorf("%w: %w", errUnsent, err)
		}
	}
	response, err := c.http.Do(request)
	if err != nil {
		if response != nil {
			response.Body.Close()
		}
		if wrapped, ok := errors.AsType[*url.Error](err); ok { // repeats method and URL
			err = wrapped.Err
		}
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		if !connected.Load() {
			err = fmt.Errorf("%w: %w", errUnsent, err)
		}
		return fail(err)
	}
	defer response.Body.Close()
	timer.Reset(c.timeout)
	c.member.checkRemoved(response)
	c.desiredFile.Store(response.Header.Get(HeaderDesiredFile))
	problem := response.Header.Get(HeaderProblem)
	c.problem.Store(strings.ToValidUTF8(problem[:min(len(problem), 1000)], "?"))
	if response.StatusCode != http.StatusNotModified && response.StatusCode/100 != 2 {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 200))
		return answer{}, &StatusError{
			Method: method, URL: u.Redacted(), Code: response.StatusCode, NoEffect: response.Header.Get(HeaderNoEffect) != "",
			Text: strings.TrimSpace(strings.ToValidUTF8(string(text), "?")),
		}
	}
	if limit == 0 {
		return answer{status: response.StatusCode, header: response.Header}, nil
	}
	if response.ContentLength > limit {
		return fail(fmt.Errorf("%w: the response has %d bytes; the limit is %d", ErrTooLarge, response.ContentLength, limit))
	}
	raw, err := readCapped(response.Body, limit)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		return fail(err)
	}
	return answer{status: response.StatusCode, header: response.Header, body: raw}, nil
}

// ReadToken reads a bearer token from a file: one line of printable ASCII.
func ReadToken(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("cannot read the bearer token: %w", err)
	}
	defer file.Close()
	raw, err := readCapped(file, 4096)
	if err != nil {
		return "", fmt.Errorf("cannot read the bearer token: %s: %w", path, err)
	}
	decoded, err := text.Decode(raw)
	token := strings.TrimSpace(string(decoded))
	if err != nil || token == "" || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", fmt.Errorf("%w: %s does not contain a bearer token; expected one line of printable ASCII",
			model.ErrInvalid, path)
	}
	return token, nil
}
