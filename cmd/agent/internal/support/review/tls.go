package review

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks/builtin"
	"ferryman/model"
	"ferryman/render"
)

// certificateWarning is how long before its expiry a certificate is a risk.
const certificateWarning = 30 * 24 * time.Hour

func (r *reviewer) reviewTLS() {
	engine := r.doc.Database.Engine
	for _, m := range r.members() {
		for _, svc := range m.Services {
			engine = cmp.Or(engine, svc.Engine)
		}
	}
	remedy := "turn on database.tls.managed, or set each agent's database.tls_ca_file, as docs/" + engine + "/tls.md describes"
	renew := "check the server's certificate and the agent's database.tls_cert_file and tls_ca_file, renew it, and reload the database"
	switch {
	case r.State.Topology != nil:
		remedy = "set RequireTls, as docs/ndb/operations.md describes, or pass --ignore tls once these rules are permanent " +
			"on each of those hosts, with any NDB API clients and future hosts added: " + firewallRules(r.State)
		if renew = "renew it, as docs/ndb/operations.md describes"; r.State.Topology.TLS {
			renew = "see `ferryman status`"
		}
	case r.State.Standby != nil:
		remedy = "set standby.sourceCA and database.tls.managed, as docs/postgresql/tls.md describes"
		renew = "update standby.sourceCA, or " + renew
	case r.State.TLSPolicy().Managed:
		remedy, renew = "see `ferryman status`", "see `ferryman status`, or run `ferryman certs database-ca --rotate`"
	case builtin.Resolve(engine).TLSOnly: // clients would notice a change of its own port
		remedy = fmt.Sprintf("open a second port for TLS with `%s`, and move the clients to it, as docs/%s/tls.md describes",
			set(fmt.Sprintf("database.tls.managed=true database.tls.port=%d", unusedPort(r.State))), engine)
	}
	var plaintext, unverified []string
	for _, m := range r.members() {
		for _, svc := range r.View.Nodes[m.ID].Status.Services {
			tls := svc.Instance.TLS
			switch {
			case tls == nil:
				continue
			case tls.Ends.IsZero():
				plaintext = append(plaintext, m.Name)
			case tls.Ends.Sub(r.Time) < certificateWarning:
				r.add("tls", renew, "a server, client or CA certificate of %s on %s %s",
					serviceName(m, svc), m.Name, describeExpiry(tls.Ends, r.Time))
			}
			if tls.Unverified {
				unverified = append(unverified, m.Name)
			}
		}
	}
	if r.State.Topology != nil && len(unverified) > 0 {
		r.add("tls", remedy, "the management or data nodes on %s do not require TLS, so anyone who reaches their ports "+
			"can read and change the data, or stop the cluster",
			strings.Join(slices.Compact(unverified), ", "))
	} else if len(plaintext) > 0 {
		r.add("tls", remedy, "the database on %s offers no TLS, so clients and replication use plaintext", strings.Join(plaintext, ", "))
	} else if policy := r.State.TLSPolicy(); len(unverified) > 0 && policy.Port != 0 {
		r.add("tls", fmt.Sprintf("open port %d between the hosts, then run `ferryman switchover`", policy.Port),
			"replication to %s uses plaintext", strings.Join(unverified, ", "))
	} else if policy.Port != 0 && !policy.Only {
		r.add("tls", fmt.Sprintf("move all clients to port %d, then run `%s`", policy.Port, set("database.tls.only=true")),
			"the databases also accept plaintext")
	} else if len(unverified) > 0 {
		if policy.Managed {
			remedy += "; a lagging replica verifies once it has caught up, and a delayed one after `ferryman restart NODE`"
		}
		r.add("tls", remedy, "replication to %s does not verify the certificate of its source", strings.Join(unverified, ", "))
	}
	r.reviewPlaintextRules()
	if ca := r.State.DatabaseCA; ca != nil && (r.State.TLSPolicy().Managed || r.State.Topology.HasTLS()) {
		r.reviewCA(ca)
	}
}

// reviewPlaintextRules adds the access rules that do not demand TLS, once for all nodes that share
// them.
func (r *reviewer) reviewPlaintextRules() {
	var found []model.TLSStatus
	nodes := map[model.TLSStatus][]string{}
	for _, m := range r.members() {
		for _, svc := range r.View.Nodes[m.ID].Status.Services {
			if tls := svc.Instance.TLS; tls != nil && tls.Plaintext != "" {
				key := model.TLSStatus{Plaintext: tls.Plaintext, Remedy: tls.Remedy}
				if nodes[key] = append(nodes[key], m.Name); len(nodes[key]) == 1 {
					found = append(found, key)
				}
			}
		}
	}
	for _, tls := range found {
		r.add("tls", "once their clients use TLS, "+render.PrintableLine(tls.Remedy), "access rules on %s admit other hosts without TLS: %s",
			strings.Join(nodes[tls], ", "), render.PrintableLine(tls.Plaintext))
	}
}

// unusedPort returns the port after the highest one of the cluster's databases.
func unusedPort(s model.State) (port int) {
	for _, m := range s.Members {
		for _, svc := range m.Services {
			_, text, _ := net.SplitHostPort(svc.Address)
			own, _ := strconv.Atoi(text)
			port = max(port, own+1)
		}
	}
	return port
}

func describeExpiry(end, now time.Time) string {
	if end.Before(now) {
		return "expired on " + end.Format(time.DateOnly)
	}
	return "is valid only until " + end.Format(time.DateOnly)
}

func serviceName(m model.Member, svc model.ServiceStatus) string {
	if len(m.Services) > 1 {
		return "service " + svc.Slot
	}
	return "the database"
}

func (r *reviewer) reviewCA(ca *model.DatabaseCA) {
	if !slices.ContainsFunc(r.members(), func(m model.Member) bool { return ca.Nodes[m.ID].Holds != "" }) {
		r.add("tls", "run `ferryman certs database-ca --rotate`", "no host has the database CA's key, so no certificate can be issued")
	}
	if ca.Previous != "" {
		remedy := "wait a few seconds, start the hosts that are down, or remove them with `ferryman leave`"
		if m := r.State.Major; m != nil && m.IsReserve(m.Reserve) {
			remedy = "the reserve " + r.State.NodeName(m.Reserve) + " keeps its certificate until `ferryman rollout release-reserve`"
		}
		r.add("tls", remedy, "the previous database CA is still trusted, because a server may present a certificate from it")
	}
	if ca.Rotating {
		r.add("tls", "give clients the new file, then run `ferryman certs database-ca --confirm`", "a rotation of the database CA is unfinished")
	}
}
