package apiserver

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"

	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/model"
)

// This file has the routes that list, grant and revoke roles.

const problemRoles = "roles"

// roles returns the current roster. After an error it is empty, and only the shared tokens work.
func (s *Server) roles() roster {
	l, err := s.roster.update(func(l *roster) error {
		if l.Import {
			for _, c := range s.registry.all() {
				l.addOperators(c.name, s.acceptedKeys(c))
			}
		}
		l.Import = false
		return nil
	})
	failure, shared := "", ""
	if err != nil {
		l, failure = roster{}, "no personal key or token is accepted: "+err.Error()
	} else if l.SharedTokens {
		shared = "invitations from before the upgrade contain the api-server's tokens, which give access to all " +
			"clusters; run `ferryman api-server enroll`"
	}
	s.registry.setProblem(problemRoles, failure)
	s.registry.setProblem(fleet.CodeSharedTokens, shared)
	return l
}

// acceptedKeys returns the keys that a cluster accepts according to its last report. The server
// knows the configured ones only if it has created the cluster.
func (s *Server) acceptedKeys(c *cluster) []model.OperatorKey {
	var st setup
	if s.setups != nil {
		st, _ = s.setups.read(c.name) // there may be none
	}
	if r, ok := st.report(c); ok {
		return r.State.Remote.Operators(st.Settings.Operators())
	}
	return nil
}

// postReport is postStatus, and also ends the grants of the keys that the cluster has revoked, as
// by a command on a node. A report grants nothing, because the cluster's token can forge one.
func (s *Server) postReport(w http.ResponseWriter, request *http.Request, c *cluster) {
	before := c.last.Load()
	if s.postStatus(w, request, c); c.last.Load() == before || s.config.AdminTokenFile == "" {
		return
	}
	report := c.last.Load().report()
	var r struct {
		State struct {
			Remote model.Remote `json:"remote"`
		} `json:"state"`
	}
	if !bytes.Contains(report, []byte(`"revoked"`)) || json.Unmarshal(report, &r) != nil {
		return
	}
	if _, err := s.roster.update(func(l *roster) error {
		l.revoke(func(g remote.Grant) bool {
			return g.Cluster == c.name && g.Key != "" && g.OperatorKey().In(r.State.Remote.Revoked)
		})
		return nil
	}); err != nil {
		c.log.Error("cannot revoke the keys that the cluster has revoked", "error", err)
	}
}

// getGrants lists all grants, or those of one cluster with the administrators.
func (s *Server) getGrants(w http.ResponseWriter, r *http.Request) {
	l, err := s.roster.update(func(*roster) error { return nil })
	list, name := []remote.Grant{}, r.PathValue("name")
	for _, g := range l.Grants {
		if !g.Revoked && (name == "" || g.Cluster == name || g.Cluster == "") {
			g.TokenDigest = ""
			list = append(list, g)
		}
	}
	respondOrFail(w, r, list, err)
}

var digestForm = regexp.MustCompile(`^[0-9a-f]{64}$`)

func (s *Server) postGrant(w http.ResponseWriter, r *http.Request, c *cluster) {
	var g remote.Grant
	if !decodeBody(w, r, 8<<10, &g) {
		return
	}
	g.Cluster, g.Revoked, g.By = c.name, false, callerOf(r).name
	isOperator := g.Role == remote.RoleOperator && g.TokenDigest == "" && g.OperatorKey().Check() == nil
	isViewer := g.Role == remote.RoleViewer && g.Key == "" && digestForm.MatchString(g.TokenDigest)
	if !remote.IsName(g.Name) || !isOperator && !isViewer {
		http.Error(w, "expected an operator's name and key, or a viewer's name and token digest", http.StatusBadRequest)
		return
	}
	_, err := s.roster.update(func(l *roster) error { return l.add(g) })
	if err == nil {
		s.viewers.sessions.recheck()
		logChange(c.log, r, "granted a role", "role", g.Role, "name", g.Name, "key", g.Key)
	}
	respondOrFail(w, r, struct{}{}, err)
}

// postRevocation revokes a person on one cluster, or on all. It responds with the ended grants,
// also when it is repeated, so that the caller can have each cluster revoke the key too.
func (s *Server) postRevocation(w http.ResponseWriter, r *http.Request) {
	var v remote.Revocation
	if !decodeBody(w, r, 8<<10, &v) {
		return
	}
	name, ended := r.PathValue("name"), []remote.Grant{}
	_, err := s.roster.update(func(l *roster) error {
		// A cluster also accepts the administrators, and the keys that were added on a node.
		var accepted []remote.Grant
		for _, c := range s.registry.all() {
			if name == "" || c.name == name {
				for _, key := range s.acceptedKeys(c) {
					accepted = append(accepted, operatorGrant(c.name, key))
				}
			}
		}
		matches, err := l.choose(v, name, callerOf(r).key, accepted)
		for _, g := range accepted {
			if matches(g) && g.OperatorKey().Check() == nil {
				_ = l.add(g) // it fails only for a revoked key
			}
		}
		ended = append(ended, l.revoke(matches)...)
		return err
	})
	if err == nil {
		s.viewers.sessions.recheck()
		for i, g := range ended {
			ended[i].TokenDigest = ""
			logChange(s.config.Log, r, "revoked a role", "cluster", g.Cluster, "role", g.Role, "name", g.Name, "key", g.Key)
		}
	}
	respondOrFail(w, r, ended, err)
}
