package render

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"ferryman"
)

// Adoption writes what becomes of a cluster that adopts the database of a node,
// in order. The error says that it cannot be adopted now.
func Adoption(w io.Writer, rep ferryman.Report, node string) error {
	r := report{rep}
	m, ok := rep.State.Member(node)
	if !ok {
		return fmt.Errorf("%w: %q is no node of this cluster", ferryman.ErrInvalid, node)
	}
	v := rep.View.Nodes[m.ID]
	if rep.State.Primary.Epoch > 0 {
		return fmt.Errorf("%w: the cluster has its database already, with %s as its primary", ferryman.ErrRefused, r.name(rep.State.Primary.Node))
	}
	i := slices.IndexFunc(v.Status.Services, func(s ferryman.ServiceStatus) bool { return s.Instance.Initialised })
	if i < 0 {
		return fmt.Errorf("%w: the agent of %s sees no database", ferryman.ErrRefused, m.Name)
	}
	s := v.Status.Services[i]
	known := s.Instance.Adoption
	if known == nil {
		known = &ferryman.Adoption{}
	}
	p := newPage(w, Options{})
	p.printf("To adopt the database of %s (%s %s, %s) would, in this order:", m.Name, s.Engine, orDash(s.Instance.Version), s.Address)
	number := 0
	step := func(format string, args ...any) {
		number++
		p.printf("  %d. %s", number, fmt.Sprintf(format, args...))
	}
	if s.Instance.Running {
		step("make it the primary as it runs: the same process, with its clients; no write is held up")
	} else {
		step("start it from what is on its disk, and make it the primary")
	}
	for _, o := range r.members() {
		if o.ID == m.ID || o.Witness {
			continue
		}
		aside := ""
		for _, other := range rep.View.Nodes[o.ID].Status.Services {
			if other.Instance.Initialised {
				aside = "; what it holds and " + m.Name + " does not is set aside, and never deleted"
			}
		}
		if theirs, _ := rep.View.Nodes[o.ID].Status.Service(s.Slot); theirs.Instance.Streaming && theirs.Instance.History == s.Instance.History {
			step("have %s go on as its replica", o.Name)
			continue
		}
		step("have %s copy the data and follow%s", o.Name, aside)
	}
	switch {
	case !s.Instance.Running:
	case s.Unit.Other != "":
		step("leave its process to whoever runs it: %s", s.Unit.Unfit)
	default:
		step("give it the cluster's configuration with its next restart (`ferryman restart`): writes stop for as long as a switchover takes, or, while nobody follows, the restart")
	}
	list := func(heading string, lines []string) {
		if len(lines) > 0 {
			p.printf("%s\n  - %s", heading, strings.Join(lines, "\n  - "))
		}
	}
	list("What changes:", known.Changes)
	list("To be mended before:", known.Wrong)
	if p.err == nil && len(known.Wrong) > 0 {
		return fmt.Errorf("%w: the database of %s cannot be adopted as it is", ferryman.ErrRefused, m.Name)
	}
	return p.err
}
