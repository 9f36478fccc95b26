package apiserver

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
)

// checkPlaces refuses a desired state with which a copy, or an operator of this cluster alone,
// would write to another cluster's repository or DNS name. old is the desired state that next
// replaces, or nil.
func (g *registry) checkPlaces(by caller, name string, old *model.Document, next model.Document) error {
	own, cause := writtenBy(name, next), name+" is a copy"
	if !unattended.IsCopy(next) && (old == nil || !unattended.IsCopy(*old)) {
		if by.may(remote.RoleAdministrator, "") {
			return nil
		}
		if cause = "you are no administrator"; old != nil {
			own = slices.DeleteFunc(own, func(place string) bool { return slices.Contains(writtenBy(name, *old), place) })
		}
	}
	for _, c := range g.all() {
		if other := c.replaced(); other != nil && c.name != name {
			for _, place := range writtenBy(c.name, *other) {
				if slices.Contains(own, place) {
					return fmt.Errorf("%w: %s, and %s belongs to cluster %s; choose another", model.ErrInvalid, cause, place, c.name)
				}
			}
		}
	}
	if by.may(remote.RoleAdministrator, "") {
		return nil
	}
	// Hosts get access to what the desired state names, and a deleted cluster's backups remain.
	earlier := sharedRepositories(name, old)
	for _, r := range sharedRepositories(name, &next) {
		if owner, _, _ := strings.Cut(r.Name, "."); owner != name && !slices.Contains(earlier, r) {
			return fmt.Errorf("%w: you are no administrator, and %s may have another cluster's backups; use a name such as %s.2",
				model.ErrInvalid, r, name)
		}
	}
	return nil
}

// sharedRepositories returns the repositories in directories that a cluster reads or writes, with
// only their path and name. d may be nil.
func sharedRepositories(cluster string, d *model.Document) (all []model.Repository) {
	if d == nil || d.Backups == nil {
		return nil
	}
	named := []*model.Repository{&d.Backups.Repository, cmp.Or(d.Backups.Bootstrap, &model.BackupBootstrap{}).Repository}
	if d.Backups.Second != nil {
		named = append(named, &d.Backups.Second.Repository)
	}
	for _, r := range named {
		if r != nil && r.Path != "" {
			all = append(all, model.Repository{Path: r.Path, Name: cmp.Or(r.Name, cluster)})
		}
	}
	return all
}

// keepHostSettings returns the settings of a cluster that an operator replaces. Root on its hosts
// trusts them, and they share a directory with other clusters.
func keepHostSettings(old, asked unattended.Settings) (unattended.Settings, error) {
	kept := asked
	kept.URL, kept.CA, kept.Files = old.URL, old.CA, map[string][]byte{}
	maps.Copy(kept.Files, old.Files)
	kept.SetOperators(asked.Operators())
	for name, content := range asked.Files {
		if !bytes.Equal(content, kept.Files[name]) {
			return kept, fmt.Errorf("%w: only an administrator may change the hosts' file %.63q; omit the flags for DNS", model.ErrInvalid, name)
		}
	}
	return kept, nil
}

// writtenBy returns the DNS names and the repositories that a cluster writes to.
func writtenBy(cluster string, d model.Document) (places []string) {
	for _, name := range d.DNS.Names() {
		places = append(places, "the DNS name "+strings.ToLower(strings.TrimSuffix(name, ".")))
	}
	add := func(r model.Repository) {
		r.Name = cmp.Or(r.Name, cluster)
		places = append(places, "the repository "+r.String())
	}
	if d.Backups.HasFirst() {
		add(d.Backups.Repository)
	}
	if d.Backups != nil && d.Backups.Second != nil {
		add(d.Backups.Second.Repository)
	}
	return places
}
