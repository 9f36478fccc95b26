package apiserver

import (
	"net/http"
	"path/filepath"
	"strings"
	"syscall"

	"ferryman/agent/source"
	"ferryman/apiserver/dashboard"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
)

// clusterPrefix precedes the agents' routes in a fleet.
const clusterPrefix = "/clusters/{name}"

// routes returns the handlers by pattern. Tests compare them with the OpenAPI description, and with
// a table of who may use each.
func (s *Server) routes() map[string]http.HandlerFunc {
	prefix := ""
	if s.single == nil {
		prefix = clusterPrefix
	}
	const one = fleet.PathClusters + "/{name}"
	const viewer, operator, administrator = remote.RoleViewer, remote.RoleOperator, remote.RoleAdministrator
	routes := map[string]http.HandlerFunc{
		"GET " + prefix + source.PathDesiredState:  s.forAgents(s.getDesiredState),
		"POST " + prefix + source.PathDesiredHosts: s.forAgents(withHosts(postDesiredHosts)),
		"GET " + prefix + source.PathCurrentHosts:  s.forAgents(asHeartbeat(withHosts(getCurrentHosts))),
		"POST " + prefix + source.PathStatus:       s.forAgents(s.postReport),
		"GET " + prefix + source.PathStatus:        s.orUnattached(s.getStatus),

		"GET " + prefix + remote.PathCalls:                s.orUnattached(s.getCalls),
		"POST " + prefix + remote.PathCalls + "/{ticket}": s.orUnattached(postReply),
		"POST " + prefix + remote.PathLeaderless:          s.forAgents(postLeaderless),
		"POST " + one + remote.PathCalls:                  s.require(operator, s.withAnyCluster(s.postCall)),
		"GET " + one + remote.PathDesiredFile:             s.require(operator, s.withCluster(s.getDesiredFile)),
		"PUT " + one + remote.PathDesiredFile:             s.require(operator, s.withCluster(s.putDesiredFile)),

		"GET " + one + remote.PathGrants:                     s.require(operator, s.getGrants),
		"POST " + one + remote.PathGrants:                    s.require(operator, s.withCluster(s.postGrant)),
		"POST " + one + remote.PathRevocations:               s.require(operator, s.postRevocation),
		"GET " + remote.PathServer + remote.PathGrants:       s.require(administrator, s.getGrants),
		"POST " + remote.PathServer + remote.PathRevocations: s.require(administrator, s.postRevocation),

		"GET " + fleet.PathClusters:     s.require(viewer, s.getClusters),
		"GET " + one:                    s.require(viewer, s.withReport(s.getCluster)),
		"GET " + one + "/events":        s.require(viewer, s.withReport(s.getEvents)),
		"GET " + one + "/history":       s.require(viewer, s.getHistory),
		"GET " + remote.PathViewerToken: s.require(administrator, s.getViewerToken),
		"PUT " + remote.PathAdminToken:  s.require(administrator, s.putToken("admin", s.config.AdminTokenFile)),
		"PUT " + remote.PathViewerToken: s.require(administrator, s.putToken("viewer", s.config.Viewer.TokenFile)),
		"GET " + fleet.PathStream:       s.require(viewer, s.getStream),
		"GET /metrics":                  s.require(viewer, s.getMetrics),
		"GET " + fleet.PathSession:      s.getSession,
		"POST " + fleet.PathSession:     s.postSession,
		"DELETE " + fleet.PathSession:   s.deleteSession,
	}
	if s.single == nil {
		routes["POST "+remote.PathAdministrators] = s.requireRecoveryKey(s.postAdministrator)
		routes["GET "+prefix+unattended.PathSetup] = s.require(operator, s.getSetup)
		routes["PUT "+prefix+unattended.PathSetup] = s.require(operator, s.unlessCreated(s.putSetup))
		routes["PUT "+prefix+unattended.PathReattach] = s.require(administrator, s.putReattachment)
		routes["DELETE "+prefix+unattended.PathSetup] = s.require(operator, s.deleteSetup)
		routes["POST "+prefix+unattended.PathTicket] = s.postTicket
		routes["POST "+prefix+unattended.PathJoinRequest] = s.forAgents(s.postJoinRequest)
		routes["POST "+prefix+unattended.PathJoinToken] = s.forAgents(s.postJoinToken)
	}
	if s.artefacts != nil {
		routes["GET /artefacts/{path...}"] = s.getArtefact
	}
	return routes
}

// pages returns the routes for browsers, which are not part of the API.
func (s *Server) pages() map[string]http.HandlerFunc {
	toDashboard := func(w http.ResponseWriter, _ *http.Request) {
		// http.Redirect would make the location absolute, and so drop a proxy's path prefix.
		w.Header().Set("Location", "."+fleet.PathDashboard)
		w.WriteHeader(http.StatusFound)
	}
	clusters := dashboard.Config{Source: s.registry, FromOutside: s.registry.remote}
	return map[string]http.HandlerFunc{
		"GET /{$}": toDashboard,
		"GET " + strings.TrimSuffix(fleet.PathDashboard, "/"): toDashboard,
		dashboard.RouteFiles: func(w http.ResponseWriter, r *http.Request) {
			allow(w, bodyTimeout)
			dashboard.ServeFile(w, r)
		},
		dashboard.RouteCluster: s.require(remote.RoleViewer, clusters.ServeCluster),
	}
}

func (s *Server) handler() http.Handler {
	mux := http.NewServeMux()
	for _, routes := range []map[string]http.HandlerFunc{s.routes(), s.pages()} {
		for pattern, handle := range routes {
			mux.HandleFunc(pattern, s.budget.wrap(handle))
		}
	}
	if s.single == nil {
		mux.HandleFunc(source.PathDesiredState, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "this api-server serves several clusters; append /clusters/NAME to source.url",
				http.StatusNotFound)
		})
	}
	return mux
}

// getArtefact serves a regular file from the directory and supports range requests. It lists no
// directories and follows no links out of the directory.
func (s *Server) getArtefact(w http.ResponseWriter, r *http.Request) {
	allow(w, downloadTimeout)
	name := filepath.FromSlash(r.PathValue("path"))
	// Without O_NONBLOCK, the open of a named pipe would never return.
	file, err := s.artefacts.OpenFile(name, syscall.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(w, r, info.Name(), info.ModTime(), file)
}
