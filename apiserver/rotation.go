package apiserver

import (
	"fmt"
	"net/http"
	"regexp"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
)

var strongToken = regexp.MustCompile(`^[!-~]{32,256}$`)

// putToken returns the handler that replaces the token in path, which a section of the
// configuration names. The caller chooses the token, so a lost response locks nobody out.
func (s *Server) putToken(section, path string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { s.replaceToken(w, r, section, path) }
}

func (s *Server) replaceToken(w http.ResponseWriter, r *http.Request, section, path string) {
	var next fleet.SignIn
	if !decodeBody(w, r, 8<<10, &next) {
		return
	} else if !strongToken.MatchString(next.Token) || equal(bearer(r), next.Token) {
		http.Error(w, "the token must be new, and have 32 to 256 printable ASCII characters", http.StatusBadRequest)
		return
	}
	s.rotating.Lock()
	defer s.rotating.Unlock()
	if !s.identify(r).may(remote.RoleAdministrator, "") { // another rotation was first
		s.unauthorized(w)
		return
	}
	if err := writeToken(path, next.Token); err != nil {
		http.Error(w, fmt.Sprintf("repeat `ferryman api-server setup`, or put %s.token_file in data_dir: %v", section, err),
			http.StatusConflict)
		return
	}
	logChange(s.config.Log, r, "replaced a token", "token", section)
	w.WriteHeader(http.StatusNoContent)
}
