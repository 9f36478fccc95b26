package source

import (
	"fmt"
	"net"
	"regexp"
	"strconv"

	"ferryman/internal/engines/builtin"
	"ferryman/model"
)

const maxStandbySources = 32

var hostPattern = regexp.MustCompile(`^[A-Za-z0-9:][A-Za-z0-9._:-]{0,252}$`)

func (c *checker) standby(d model.Document) {
	s := d.Standby
	if s == nil {
		return
	}
	c.refuse(!builtin.Resolve(d.Database.Engine).StandbyCluster, "standby",
		"this key requires a database.engine that supports standby clusters")
	c.refuse(len(s.Sources) == 0 && !d.Backups.HasFirst() && s.Promote == nil, "standby",
		"this block needs sources (servers to stream from), or a backups block that names the source "+
			"cluster's repository")
	c.refuse(d.Backups != nil && d.Backups.Bootstrap != nil, "backups.bootstrap",
		"this key cannot be combined with standby; a standby cluster restores the source cluster's "+
			"latest backup by itself")
	c.refuse(len(s.Sources) > maxStandbySources, "standby.sources", "the list has more than %d addresses", maxStandbySources)
	for i, address := range s.Sources {
		host, port, err := net.SplitHostPort(address)
		number, _ := strconv.ParseUint(port, 10, 16)
		c.refuse(err != nil || !hostPattern.MatchString(host) || number == 0 || strconv.FormatUint(number, 10) != port,
			fmt.Sprintf("standby.sources[%d]", i), "the value is not an address of the form HOST:PORT")
	}
	p := s.Promote
	if p == nil {
		return
	}
	c.refuse(s.Demote, "standby", "this block has both demote and promote; keep only one")
	c.refuse((p.At != "") == p.AcceptDataLoss, "standby.promote",
		"this block needs either `at` (the position that `ferryman status` shows on the demoted "+
			"cluster) or `acceptDataLoss: true`")
	c.refuse(p.Attempt > 0 && !p.AcceptDataLoss, "standby.promote.attempt", "applies only to acceptDataLoss")
	_, ok := model.ParsePlaceToken(p.At)
	c.refuse(p.At != "" && (!ok || len(p.At) > 200), "standby.promote.at",
		"%q is not a replication position as shown by `ferryman status` on the demoted cluster", short(p.At))
}
