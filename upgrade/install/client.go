package install

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

const maxRedirects = 5

// finalError is a failure that retrying will not fix, but that is not the release's fault.
type finalError struct{ error }

func (e *finalError) Unwrap() error { return e.error }

// newClient adds the redirect policy to a client. A download has no overall timeout; the caller's
// context and stall detection bound it.
func newClient(c *http.Client, tokens map[string]string) *http.Client {
	if c == nil {
		t := http.DefaultTransport.(*http.Transport).Clone()
		t.ResponseHeaderTimeout = 30 * time.Second
		c = &http.Client{Transport: t}
	}
	ours := *c
	ours.CheckRedirect = func(req *http.Request, via []*http.Request) error {
		if len(via) > maxRedirects {
			return &finalError{errors.New("too many redirects")}
		}
		// Cross-origin redirects are allowed because download servers hand out signed links, but
		// only from https to https. The digest protects the content either way, but a signed link
		// is as sensitive as a token.
		from, to := via[len(via)-1].URL, req.URL
		if origin(from) != origin(to) && (from.Scheme != "https" || to.Scheme != "https") {
			return &finalError{fmt.Errorf("refusing the redirect from %s to %s: "+
				"a change of host or scheme is allowed only from https to https; "+
				"put the final URL in the desired state",
				origin(from), origin(to))}
		}
		req.Header.Del("Referer")
		authorize(req, tokens)
		return nil
	}
	return &ours
}

func origin(u *url.URL) string { return u.Scheme + "://" + u.Host }

// authorize sends a token only to the origin that it belongs to.
func authorize(req *http.Request, tokens map[string]string) {
	req.Header.Del("Authorization")
	if token := tokens[origin(req.URL)]; token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
}
