package review

import (
	"net"
	"slices"
	"strings"

	"ferryman/cmd/agent/internal/support/clients"
)

// reviewDNS adds what would keep clients from using one address while the hosts change.
func (r *reviewer) reviewDNS() {
	names := r.doc.DNS.Names()
	if len(names) == 0 {
		if hosts := r.View.Hosts; hosts.Known && hosts.Unmade.IsZero() && len(hosts.Names) > 0 {
			r.add("names", "set the dns block, as docs/availability/clients.md#dns-names describes",
				"a provisioner replaces this cluster's hosts, and clients have no DNS name that outlasts them")
		}
		return
	}
	if r.State.Topology != nil {
		return
	}
	var ports, uncertified []string
	for _, address := range clients.Endpoints(r.State) {
		_, port, _ := net.SplitHostPort(address)
		ports = append(ports, port)
	}
	if slices.Sort(ports); len(slices.Compact(slices.Clone(ports))) > 1 {
		r.add("names", "use one port in every database.address", "the databases use the ports %s, but a DNS name leads to only one",
			strings.Join(slices.Compact(ports), ", "))
	}
	for _, m := range r.members() {
		for _, svc := range r.View.Nodes[m.ID].Status.Services {
			if tls := svc.Instance.TLS; tls != nil && tls.Names != "" && !tls.Covers(names[0]) && !r.State.TLSPolicy().Managed {
				uncertified = append(uncertified, m.Name)
			}
		}
	}
	if len(uncertified) > 0 {
		r.add("names", "add the name to those certificates, or turn on database.tls.managed",
			"the database's certificate on %s is not valid for %s", strings.Join(uncertified, ", "), names[0])
	}
}
