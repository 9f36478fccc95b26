// Package clients describes how applications reach a cluster with one primary.
package clients

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"ferryman/model"
)

// Addresses returns the sorted addresses of the databases that stay in the cluster.
func Addresses(s model.State) (all []string) {
	for _, m := range s.Members {
		if len(m.Services) > 0 && !m.Lost && m.Want != model.WantLeaving {
			all = append(all, m.Services[0].Address)
		}
	}
	slices.Sort(all)
	return all
}

// Primary returns the address of the primary, or an error if it cannot commit.
func Primary(r model.Report) (string, error) {
	services := r.State.Members[r.State.Primary.Node].Services
	if w := r.AssessWrites(); !w.CanCommit() || len(services) == 0 {
		return "", fmt.Errorf("%w: the cluster accepts no writes: %s", model.ErrRefused, w.Reason)
	}
	return services[0].Address, nil
}

// OffersTLS reports whether clients can require TLS, whichever node is the primary.
func OffersTLS(r model.Report) bool {
	for id, m := range r.State.Members {
		svc, _ := r.View.Nodes[id].Status.Service(r.State.Primary.Slot)
		if tls := svc.Instance.TLS; len(m.Services) > 0 && !m.Lost && (tls == nil || tls.Ends.IsZero()) {
			return r.State.TLSPolicy().Managed
		}
	}
	return true
}

// ConnectionString returns a URL for libpq that follows the primary. password may be empty.
func ConnectionString(r model.Report, name, password string) string {
	user, options := url.User(name), "target_session_attrs=read-write&connect_timeout=2"
	if password != "" {
		user = url.UserPassword(name, password)
	}
	if r.State.TLSPolicy().Managed {
		options += "&sslmode=verify-full&sslrootcert=" + url.QueryEscape(model.ClusterName(r.State.Cluster)+"-ca.pem")
	} else if OffersTLS(r) {
		options += "&sslmode=require"
	}
	return fmt.Sprintf("postgresql://%s@%s/%s?%s", user, strings.Join(Addresses(r.State), ","), url.PathEscape(name), options)
}

// Uncertified returns the sorted names of the database nodes that lack a managed certificate.
func Uncertified(s model.State) (names []string) {
	verifiable := s.DatabaseCA.Verifiable()
	lacking := slices.DeleteFunc(Addresses(s), func(address string) bool { return slices.Contains(verifiable, address) })
	for _, m := range s.Members {
		if s.TLSPolicy().Managed && len(m.Services) > 0 && slices.Contains(lacking, m.Services[0].Address) {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}
