package apiserver

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"slices"
	"syscall"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/model"
)

// Enroll is the route remote.PathAdministrators for root on the server's host. The server may be
// running, and notices the change at its next request.
func Enroll(c Config, e remote.Enrollment) (remote.Tokens, error) {
	if _, err := os.Stat(c.rosterPath()); err != nil {
		return remote.Tokens{}, fmt.Errorf("start the api-server with this version first: %w", err)
	}
	return enroll(c, openRoster(c), e)
}

func (s *Server) postAdministrator(w http.ResponseWriter, r *http.Request) {
	var e remote.Enrollment
	if !decodeBody(w, r, 8<<10, &e) {
		return
	}
	s.rotating.Lock()
	defer s.rotating.Unlock()
	tokens, err := enroll(s.config, s.roster, e)
	if err == nil {
		s.roles() // which imports the operators, and clears the problem
		s.viewers.sessions.recheck()
		logChange(s.config.Log, r, "enrolled an administrator", "name", e.Key.Signer(), "replacedTokens", tokens.Admin != "")
	}
	respondOrFail(w, r, tokens, err)
}

// enroll replaces the tokens before it saves the roster, so that a failure can be repeated.
func enroll(c Config, f *rosterFile, e remote.Enrollment) (tokens remote.Tokens, err error) {
	if err := e.Key.Check(); err != nil {
		return tokens, err
	} else if c.AdminTokenFile == "" {
		return tokens, fmt.Errorf("%w: %s", model.ErrUnsupported, noAdministrator)
	}
	_, err = f.update(func(l *roster) error {
		err := l.add(remote.Grant{Name: e.Key.Name(), Role: remote.RoleAdministrator, Key: e.Key.Public()})
		if err != nil || !e.Migrate || !l.SharedTokens {
			return err
		}
		// Any holder of an old invitation could have made these grants.
		l.Grants = slices.DeleteFunc(l.Grants, func(g remote.Grant) bool { return g.Role != remote.RoleAdministrator && !g.Revoked })
		l.SharedTokens, l.Import = false, true
		if c.Viewer.TokenFile != "" {
			tokens.Viewer = rand.Text() + rand.Text()
			if err := writeToken(c.Viewer.TokenFile, tokens.Viewer); err != nil {
				return err
			}
		}
		tokens.Admin = rand.Text() + rand.Text()
		return writeToken(c.AdminTokenFile, tokens.Admin)
	}, keepOwner(f.path)...)
	return tokens, err
}

// keepOwner returns the option with which root replaces a file that the server must still read.
func keepOwner(path string) []atomicfile.Option {
	info, err := os.Stat(path)
	if err != nil || os.Geteuid() != 0 {
		return nil
	}
	owner := info.Sys().(*syscall.Stat_t)
	return []atomicfile.Option{atomicfile.Owner(int(owner.Uid), int(owner.Gid))}
}

func writeToken(path, token string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, []byte(token+"\n"), info.Mode().Perm(), keepOwner(path)...)
}
