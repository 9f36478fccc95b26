package source

import (
	"net"
	"regexp"
	"strings"
	"time"

	"ferryman/model"
)

// qualifiedName matches a host name of at least two labels, without a final dot.
var qualifiedName = regexp.MustCompile(`^([A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?(\.|$)){2,}$`)

func (c *checker) dns(d model.Document) {
	const maxLength = 253
	p := d.DNS
	name := func(path, name string) {
		valid := qualifiedName.MatchString(name) && !strings.HasSuffix(name, ".") && len(name) <= maxLength
		c.refuse(name != "" && (!valid || net.ParseIP(name) != nil), path,
			"%q is not a fully qualified host name without a final dot, such as orders.db.example.com", short(name))
	}
	name("dns.primary", p.Primary)
	name("dns.members", p.Members)
	name("dns.pooler", p.Pooler)
	c.refuse(p.Pooler != "" && (strings.EqualFold(p.Pooler, p.Primary) || strings.EqualFold(p.Pooler, p.Members)), "dns.pooler",
		"the name must differ from dns.primary and dns.members")
	c.refuse(p.Primary != "" && strings.EqualFold(p.Primary, p.Members), "dns.members", "the name must differ from dns.primary")
	c.refuse(p.TTL != 0 && len(p.Names()) == 0, "dns.ttl", "this key requires dns.primary or dns.members")
	ttl := p.Lifetime()
	c.refuse(ttl < time.Second || ttl > 5*time.Minute || ttl%time.Second != 0, "dns.ttl",
		"is %s; expected whole seconds from 1s to 5m", p.TTL)
}
