package binaries

import (
	"fmt"

	"ferryman/dbhooks/ndb/internal/mgm"
)

// A milestone is a release series that an upgrade must not skip.
type milestone struct {
	name   string
	series mgm.Version // with build number 0
	leave  int         // the lowest build from which an upgrade to a later series is supported
}

var (
	// The LTS series. mysqld upgrades its data dictionary only from the previous one.
	ndbMilestones = []milestone{{"8.0", 8 << 16, 19}, {"8.4", 8<<16 | 4<<8, 0}, {"9.7", 9<<16 | 7<<8, 0}}

	// By the tables in RonDB's version.cpp, every series after 22.10 accepts peers from 22.10.3 on,
	// and its mysqld may skip a series too. 22.10 uses a hash that 21.04 knows from 21.04.15 on.
	rondbMilestones = []milestone{{"21.04", 21<<16 | 4<<8, 15}, {"22.10", 22<<16 | 10<<8, 3}}
)

// CheckStep returns an error unless a running cluster can change between two versions by a rolling
// restart. It permits a downgrade within a series, which management and data nodes support; the
// caller must keep SQL nodes from being downgraded.
func CheckStep(from, to string, rondb bool) error {
	a, err := mgm.ParseVersion(from)
	if err != nil {
		return err
	}
	b, err := mgm.ParseVersion(to)
	if err != nil {
		return err
	}
	product, milestones := "NDB", ndbMilestones
	if rondb {
		product, milestones = "RonDB", rondbMilestones
	}
	seriesA, seriesB := a&^0xff, b&^0xff
	if oldest := milestones[0]; min(a, b) < oldest.series {
		return fmt.Errorf("cannot change %s from %s to %s: versions before %s are not supported",
			product, from, to, oldest.name)
	}
	if seriesB < seriesA {
		return fmt.Errorf("cannot downgrade %s from %s to %s, an earlier release series; "+
			"restore a backup into a new cluster instead", product, from, to)
	}
	for _, m := range milestones {
		if m.series == seriesA && seriesB > seriesA && a.Build() < m.leave {
			return fmt.Errorf("cannot upgrade %s from %s to %s directly; upgrade to %s.%d or a later %[4]s first",
				product, from, to, m.name, m.leave)
		}
		if seriesA < m.series && m.series < seriesB {
			return fmt.Errorf("cannot upgrade %s from %s to %s directly; upgrade to %s first",
				product, from, to, m.name)
		}
	}
	return nil
}
