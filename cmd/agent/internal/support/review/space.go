package review

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/agent/plan"
	"ferryman/model"
)

// recovery is an operation that copies the database.
type recovery struct {
	name string
	model.CopyPlan
}

// recoveries lists the operations whose method is known. Replicas that are alike share an entry.
func recoveries(r model.Report) []recovery {
	preview := plan.PreviewCopies(r)
	all := []recovery{{"a verification", preview.Verification}, {"a restore", preview.Restore}}
	names, tightest := map[model.CopyMethod][]string{}, map[model.CopyMethod]model.CopyPlan{}
	for id, p := range preview.Clones {
		names[p.Method] = append(names[p.Method], r.State.NodeName(id))
		if old := tightest[p.Method]; old.Room == nil || p.Room != nil && *p.Room < *old.Room {
			tightest[p.Method] = p
		}
	}
	for _, method := range slices.Sorted(maps.Keys(names)) {
		slices.Sort(names[method])
		all = append(all, recovery{"a reinit of " + strings.Join(names[method], " or "), tightest[method]})
	}
	return slices.DeleteFunc(all, func(op recovery) bool { return op.Method == "" })
}

// Recovery says how each operation would copy the database, whether or not that is a risk.
func Recovery(r model.Report) (lines []string) {
	for _, op := range recoveries(r) {
		lines = append(lines, fmt.Sprintf("%s %s", op.name, op.CopyPlan))
	}
	if r.State.Backups != nil {
		return lines
	}
	for id, n := range r.View.Nodes {
		for _, svc := range n.Status.Services {
			if d := svc.Disk; d != nil && d.Free < d.Size/2 && svc.Traits.Can(model.OpClone) {
				lines = append(lines, fmt.Sprintf("a reinit of %s needs room for a second copy, but only %s of %s is free",
					r.State.NodeName(id), d.Free.Human(), d.Size.Human()))
			}
		}
	}
	slices.Sort(lines)
	return lines
}

func (r *reviewer) reviewSpace() {
	for _, op := range recoveries(r.Report) {
		switch op.Method {
		case model.CopyImpossible:
			r.add("space", "free disk space, or add a replica with a larger disk", "%s %s", op.name, op.CopyPlan)
		case model.CopyCheckOnly:
			r.add("space", "on one node, set database.verify_dir to a directory with room for a copy, and run `ferryman setup`",
				"%s %s", op.name, op.CopyPlan)
		case model.CopyBeside, model.CopyInPlace, model.CopyOnTemporaryHost:
		}
	}
}
