package source

import "ferryman/model"

// ParseRepository parses the keys of backups.repository on their own, as Parse would. Problems are
// labeled with name.
func ParseRepository(raw []byte, name string) (model.Repository, error) {
	const at = "repository"
	var r model.Repository
	root, problem := load(raw)
	if problem != nil {
		problem.Name = name
		return r, *problem
	}
	d := decoder{lines: map[string]int{}}
	if d.value(root, valueOf(&r), at); len(d.problems) == 0 {
		var c checker
		c.repository(at, r)
		for _, p := range c.problems {
			d.add(d.line(p.Path), p.Path, "%s", p.Reason)
		}
	}
	if len(d.problems) == 0 {
		return r, nil
	}
	for i := range d.problems {
		d.problems[i].Name = name
	}
	return model.Repository{}, join(d.problems)
}
