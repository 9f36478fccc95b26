package apiserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
)

// This file decides what people, their browsers and their programs may do. auth.go admits agents.

const noAdministrator = "this api-server has no administrator; set admin.token_file in its configuration"

// caller is the sender of a request, with all that its credentials allow.
type caller struct {
	name string // for the log
	// everywhere is the role on all clusters, and roles has those on single ones.
	everywhere remote.Role
	roles      map[string]remote.Role
	// key is set if the request is signed. Its body must then have bodyDigest.
	key, bodyDigest string
	// personal reports that a grant has named the caller.
	personal bool
	// rejection says why one of the credentials does not count.
	rejection error
}

// may reports whether the caller has the role on a cluster.
func (c caller) may(role remote.Role, cluster string) bool {
	return c.everywhere.Includes(role) || c.roles[cluster].Includes(role)
}

// mayRead reports whether the caller can read any cluster.
func (c caller) mayRead() bool { return c.everywhere != "" || len(c.roles) > 0 }

// visible returns the part of the fleet that the caller may read. The server's problems can name
// any cluster.
func (c caller) visible(f fleet.Fleet) fleet.Fleet {
	if c.everywhere == "" {
		f.Clusters = slices.DeleteFunc(f.Clusters, func(s fleet.Summary) bool { return !c.may(remote.RoleViewer, s.Name) })
		f.Problems = slices.DeleteFunc(f.Problems, func(p fleet.Problem) bool { return p.Code != fleet.CodeSharedTokens })
	}
	return f
}

func (c *caller) grant(role remote.Role, cluster string) {
	switch {
	case c.may(role, cluster):
	case cluster == "":
		c.everywhere = role
	default:
		c.roles[cluster] = role
	}
}

// identify collects the roles of all credentials in a request. A browser's session gives at most
// the viewer's, so the dashboard stays read-only.
func (s *Server) identify(r *http.Request) caller {
	c := caller{roles: map[string]remote.Role{}}
	if s.viewers.open || s.viewers.proxyUser(r) != "" ||
		slices.ContainsFunc(s.viewers.tokens(), func(token string) bool { return equal(bearer(r), token) || s.viewers.hasSession(r, token) }) {
		c.grant(remote.RoleViewer, "")
	}
	named := s.registry.get(r.PathValue("name"))
	if named != nil && presents(r, named.tokenFile) {
		c.grant(remote.RoleViewer, named.name)
	}
	switch {
	case !presents(r, s.config.AdminTokenFile):
	case presents(r, s.config.Viewer.TokenFile) || named != nil && presents(r, named.tokenFile):
		c.rejection = errSharedAdminToken
	default:
		c.name, c.everywhere = "the administrator's token", remote.RoleAdministrator
	}
	if header := r.Header.Get(remote.HeaderSignature); header != "" {
		signed, err := s.checkSignature(r, header)
		if c.rejection = cmp.Or(c.rejection, err); err == nil {
			c.key, c.bodyDigest = signed.Signer, signed.BodyDigest
		}
	}
	token := remote.Digest([]byte(bearer(r)))
	for _, g := range s.roles().Grants {
		switch {
		case g.Key != "" && g.Key == c.key && g.Revoked:
			c.rejection = cmp.Or(c.rejection, fmt.Errorf("the key of %s has been revoked", g.OperatorKey().Signer()))
			continue
		case g.Key != "" && g.Key == c.key:
			// Another cluster's operators must not choose the name in this one's log.
			if !c.personal || g.Cluster == "" || g.Cluster == r.PathValue("name") && c.everywhere != remote.RoleAdministrator {
				c.name = g.OperatorKey().Signer()
			}
		case g.Role == remote.RoleViewer && (bearer(r) != "" && equal(token, g.TokenDigest) || s.viewers.hasSession(r, g.TokenDigest)):
			c.name = cmp.Or(c.name, g.Name)
		default:
			continue
		}
		c.personal = true
		c.grant(g.Role, g.Cluster)
	}
	if c.key != "" && !c.personal {
		c.name += fmt.Sprintf(" (key %.8s)", c.key)
		c.rejection = cmp.Or(c.rejection, errors.New("no cluster has invited this key, and the request has no valid token"))
	}
	return c
}

var errSharedAdminToken = errors.New("the administrator's token is also the viewers' or the cluster's; replace one of them")

// presents reports whether the request's bearer token is the one in a file.
func presents(r *http.Request, path string) bool {
	token, err := source.ReadToken(path)
	return err == nil && equal(bearer(r), token)
}

// checkSignature verifies that a signature is for this request. The server's certificate must have
// the signed name, or another server could replay what a person has sent to it.
func (s *Server) checkSignature(r *http.Request, header string) (remote.Request, error) {
	signed, err := remote.OpenRequest(header, time.Now())
	switch {
	case err != nil:
	case signed.Method != r.Method || signed.Target != r.URL.Path+"?"+r.URL.RawQuery:
		err = errors.New("the signature is for another request")
	case s.config.TLS != nil && !hasName(s.config.TLS, signed.Host):
		err = fmt.Errorf("the request is signed for %.64q, which is not in the api-server's certificate", signed.Host)
	}
	return signed, err
}

func hasName(config *tls.Config, name string) bool {
	all := config.Certificates
	if config.GetCertificate != nil {
		if current, err := config.GetCertificate(&tls.ClientHelloInfo{ServerName: name}); err == nil {
			all = []tls.Certificate{*current}
		}
	}
	return slices.ContainsFunc(all, func(c tls.Certificate) bool {
		leaf, err := x509.ParseCertificate(c.Certificate[0])
		return err == nil && leaf.VerifyHostname(name) == nil
	})
}

// require wraps handle with a request deadline, and the check of a role on the cluster that the
// route names. A viewer's route without a cluster admits all viewers, and shows what is visible.
func (s *Server) require(role remote.Role, handle http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allow(w, bodyTimeout)
		c, cluster := s.identify(r), r.PathValue("name")
		switch {
		case role != remote.RoleViewer && s.config.AdminTokenFile == "" && (bearer(r) != "" || c.key != ""):
			http.Error(w, noAdministrator, http.StatusForbidden)
		case c.may(role, cluster) || role == remote.RoleViewer && cluster == "" && c.mayRead():
			if c.personal && c.key != "" {
				chargeTo(r, c.key)
			}
			handle(w, withCaller(r, c))
		case c.personal:
			s.refusePerson(w, r, c, role)
		case errors.Is(c.rejection, errSharedAdminToken):
			http.Error(w, c.rejection.Error(), http.StatusForbidden)
		case c.rejection != nil:
			s.reject(w, c.rejection.Error())
		default:
			if _, err := source.ReadToken(s.config.AdminTokenFile); err != nil && role != remote.RoleViewer && bearer(r) != "" {
				s.config.Log.Error("cannot read the administrator's token", "error", err)
			}
			s.unauthorized(w)
		}
	}
}

// refusePerson answers alike whether or not the cluster exists.
func (s *Server) refusePerson(w http.ResponseWriter, r *http.Request, c caller, role remote.Role) {
	why := c.name + " is not an administrator of the api-server"
	if role != remote.RoleAdministrator {
		why = fmt.Sprintf("%s is no %s of cluster %.55s; one of its operators can run `ferryman operators invite`",
			c.name, role, r.PathValue("name"))
	}
	s.config.Log.Warn("refused a request", "by", c.name, "method", r.Method, "path", r.URL.Path, "client", r.RemoteAddr)
	http.Error(w, why, http.StatusForbidden)
}

// requireRecoveryKey admits only the holder of the recovery file. Unlike the administrator's token,
// that has never been in an invitation.
func (s *Server) requireRecoveryKey(handle http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allow(w, bodyTimeout)
		if k, err := s.setups.keyring(); err != nil || k.Key == "" || !equal(bearer(r), k.EnrollmentToken()) {
			s.unauthorized(w)
			return
		}
		handle(w, withCaller(r, caller{name: "the recovery file"}))
	}
}

type callerKey struct{}

func withCaller(r *http.Request, c caller) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), callerKey{}, c))
}

// callerOf returns the admitted caller. It has no role on a route for agents.
func callerOf(r *http.Request) caller {
	c, _ := r.Context().Value(callerKey{}).(caller)
	return c
}

// logChange records who has made a change.
func logChange(log *slog.Logger, r *http.Request, what string, attributes ...any) {
	log.Info(what, append(attributes, "by", callerOf(r).name, "client", r.RemoteAddr)...)
}
