package apiserver

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"

	"ferryman/agent/source"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
)

// desiredFile reads the file from which a cluster is served. path has no symbolic links.
func (s *Server) desiredFile(c *cluster) (f remote.DesiredFile, path string, mode fs.FileMode, err error) {
	var found file
	if path = s.config.Document; s.single != nil {
		found.raw, found.info, err = readDocument(os.OpenFile, path)
	} else {
		var all map[string][]file
		if all, _, err = s.directory.readDocuments(); err == nil {
			found, err = choose(c.name, all[c.name])
		}
		path = filepath.Join(s.directory.Dir, found.name)
	}
	if err != nil {
		return f, "", 0, err
	}
	f.Name, f.Text = filepath.Base(path), found.raw
	if path, err = filepath.Abs(path); err != nil {
		return f, "", 0, err
	}
	resolved, err := filepath.EvalSymlinks(path)
	if repository := cmp.Or(gitRoot(resolved), gitRoot(path)); repository != "" {
		f.ReadOnly = "commit it to the git repository that the api-server has checked out in " + repository
	} else if source.Signed(f.Text) {
		f.ReadOnly = "sign it with `ferryman desired sign` and publish the signed file"
	}
	return f, resolved, found.info.Mode().Perm(), err
}

// gitRoot returns the git work tree that contains the file, or "". The next checkout would undo a
// change there.
func gitRoot(path string) string {
	for dir := filepath.Dir(path); dir != path; dir, path = filepath.Dir(dir), dir {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			return dir
		}
	}
	return ""
}

func (s *Server) getDesiredFile(w http.ResponseWriter, r *http.Request, c *cluster) {
	f, _, _, err := s.desiredFile(c)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	respond(w, r, f)
}

// putDesiredFile replaces the file, unless it has changed since the caller read it.
func (s *Server) putDesiredFile(w http.ResponseWriter, r *http.Request, c *cluster) {
	var change remote.Replacement
	if !decodeBody(w, r, 3*source.MaxEnvelope, &change) {
		return
	}
	c.publishing.Lock()
	defer c.publishing.Unlock()
	f, path, mode, err := s.desiredFile(c)
	doc, invalid := source.Read(change.New, f.Name)
	if invalid == nil && s.single == nil {
		invalid = cmp.Or(CheckFileName(f.Name, doc), s.registry.checkPlaces(callerOf(r), c.name, c.replaced(), doc))
	}
	status := http.StatusServiceUnavailable
	switch {
	case err != nil:
	case f.ReadOnly != "":
		status, err = http.StatusLocked, errors.New("the api-server does not replace this file; "+f.ReadOnly)
	case invalid == nil && bytes.Equal(f.Text, change.New): // a proxy may repeat the request
	case !bytes.Equal(f.Text, change.Old):
		status, err = http.StatusConflict, errors.New("the desired state has changed since it was read")
	case invalid != nil:
		status, err = http.StatusBadRequest, invalid
	default:
		err = atomicfile.Write(path, change.New, mode)
	}
	if err != nil {
		http.Error(w, err.Error(), status)
		return
	}
	logChange(c.log, r, "replaced the desired state", "generation", doc.Generation)
	if s.directory != nil {
		s.directory.wake()
	}
	w.WriteHeader(http.StatusNoContent)
}
