package apiserver

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"mime"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/model"
)

// Viewer configures read access to all clusters. A cluster's own token also grants read access to
// that cluster. A single-cluster server with no token and no proxy requires no authentication.
type Viewer struct {
	// TokenFile holds the viewer token and is read for each request. It must differ from every
	// cluster's token.
	TokenFile string
	// ProxyHeader is the header in which an authenticating proxy names the user.
	ProxyHeader string
	// ProxyAddresses lists, separated by commas, the addresses or networks from which ProxyHeader
	// is believed.
	ProxyAddresses string
}

// viewers authenticates the readers of all clusters.
type viewers struct {
	open       bool
	tokenFiles []string
	header     string
	proxies    []netip.Prefix
	secret     []byte // for the cookie's name and the sessions' IDs
	sessions   *sessions
}

func newViewers(config Config) (viewers, error) {
	v := viewers{header: config.Viewer.ProxyHeader}
	v.open = config.Fleet.Dir == "" && config.TokenFile == "" && config.Viewer == (Viewer{})
	v.tokenFiles = slices.DeleteFunc([]string{config.Viewer.TokenFile, config.TokenFile, config.AdminTokenFile},
		func(path string) bool { return path == "" })
	if (v.header == "") != (config.Viewer.ProxyAddresses == "") {
		return v, fmt.Errorf("%w: viewer.proxy_header and viewer.proxy_addresses must be set together", model.ErrInvalid)
	}
	for entry := range strings.FieldsSeq(strings.ReplaceAll(config.Viewer.ProxyAddresses, ",", " ")) {
		network, err := netip.ParsePrefix(entry)
		if address, plain := netip.ParseAddr(entry); plain == nil {
			network, err = address.Prefix(address.BitLen())
		}
		if err != nil {
			return v, fmt.Errorf("%w: proxy address %q is neither an IP address nor a network", model.ErrInvalid, entry)
		}
		v.proxies = append(v.proxies, network)
	}
	return v, nil
}

// tokens returns the tokens that currently grant read access. An unreadable token file yields none.
func (v *viewers) tokens() (all []string) {
	for _, path := range v.tokenFiles {
		if token, err := source.ReadToken(path); err == nil {
			all = append(all, token)
		}
	}
	return all
}

// proxyUser returns the user whom an authenticating proxy has named, or "".
func (v *viewers) proxyUser(r *http.Request) string {
	if !v.fromProxy(r) {
		return ""
	}
	return cut(r.Header.Get(v.header), 200)
}

// hasSession reports whether the request's browser has signed in with a shared token, or with the
// personal one that has this digest.
func (v *viewers) hasSession(r *http.Request, token string) bool {
	cookie := v.cookie(r)
	return cookie != "" && v.sessions.has(v.sessionID(cookie, token))
}

// personalTokens returns the digests of the viewers' own tokens.
func (s *Server) personalTokens() (digests []string) {
	for _, g := range s.roles().Grants {
		if g.Role == remote.RoleViewer {
			digests = append(digests, g.TokenDigest)
		}
	}
	return digests
}

func (s *Server) session(r *http.Request) fleet.Session {
	v := &s.viewers
	switch user := v.proxyUser(r); {
	case v.open:
		return fleet.Session{SignedIn: true, Method: fleet.MethodOpen}
	case user != "":
		return fleet.Session{SignedIn: true, Method: fleet.MethodProxy, User: user}
	case len(v.tokenFiles) > 0:
		return fleet.Session{SignedIn: s.identify(r).mayRead(), Method: fleet.MethodToken}
	case v.header != "":
		return fleet.Session{Method: fleet.MethodProxy}
	}
	return fleet.Session{Method: fleet.MethodNone}
}

func (v *viewers) fromProxy(r *http.Request) bool {
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && slices.ContainsFunc(v.proxies, func(p netip.Prefix) bool {
		return p.Contains(peer.Addr().Unmap().WithZone(""))
	})
}

func (v *viewers) sign(message string) string {
	mac := hmac.New(sha256.New, v.secret)
	mac.Write([]byte(message))
	return hex.EncodeToString(mac.Sum(nil))
}

// cookieName differs between servers, because browsers share cookies among the ports of a host.
func (v *viewers) cookieName() string { return "ferryman-" + v.sign("name")[:8] }

// sessionID depends on the token, so that replacing the token ends its sessions. The cookie cannot
// be derived from it.
func (v *viewers) sessionID(cookie, token string) string {
	return v.sign("session " + token + "\n" + cookie)
}

// cookie returns the value of the request's session cookie, or "".
func (v *viewers) cookie(r *http.Request) string {
	if c, err := r.Cookie(v.cookieName()); err == nil {
		return c.Value
	}
	return ""
}

func (v *viewers) setCookie(w http.ResponseWriter, r *http.Request, value string, maxAge int) {
	http.SetCookie(w, &http.Cookie{Name: v.cookieName(), Value: value, Path: "/", MaxAge: maxAge,
		HttpOnly: true, SameSite: http.SameSiteStrictMode,
		Secure: r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https"})
	w.WriteHeader(http.StatusNoContent)
}

func (s *Server) getSession(w http.ResponseWriter, r *http.Request) {
	allow(w, bodyTimeout)
	respond(w, r, s.session(r))
}

func (s *Server) getViewerToken(w http.ResponseWriter, r *http.Request) {
	token, err := source.ReadToken(s.config.Viewer.TokenFile)
	if err != nil {
		http.Error(w, "this api-server has no token for viewers; check viewer.token_file in its configuration", http.StatusConflict)
		return
	}
	respond(w, r, fleet.SignIn{Token: token})
}

// postSession exchanges a viewer's token for a cookie, so that the token stays out of URLs, access
// logs and the browser's storage.
func (s *Server) postSession(w http.ResponseWriter, r *http.Request) {
	allow(w, bodyTimeout)
	// Prevent CSRF: a page on another site cannot send this content type.
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/json" {
		http.Error(w, "the content type must be application/json", http.StatusUnsupportedMediaType)
		return
	}
	raw, ok := body(w, r, 8<<10)
	if !ok {
		return
	}
	var in fleet.SignIn
	if json.Unmarshal(raw, &in) != nil {
		http.Error(w, `the request body must be a JSON object such as {"token": "..."}`, http.StatusBadRequest)
		return
	}
	token := strings.TrimSpace(in.Token)
	isAmong := func(valid []string) bool {
		return slices.ContainsFunc(valid, func(other string) bool { return equal(token, other) })
	}
	if !isAmong(s.viewers.tokens()) {
		if token = remote.Digest([]byte(token)); strings.TrimSpace(in.Token) == "" || !isAmong(s.personalTokens()) {
			s.unauthorized(w)
			return
		}
	}
	value := rand.Text()
	s.viewers.sessions.begin(s.viewers.sessionID(value, token))
	s.viewers.setCookie(w, r, value, int(sessionLength/time.Second))
}

func (s *Server) deleteSession(w http.ResponseWriter, r *http.Request) {
	allow(w, bodyTimeout)
	for _, token := range append(s.viewers.tokens(), s.personalTokens()...) {
		if s.viewers.sessions.end(s.viewers.sessionID(s.viewers.cookie(r), token)) {
			_ = s.registry.store.Flush() // so that a crash does not revive it; persist reports a failure
		}
	}
	s.viewers.setCookie(w, r, "", -1)
}
