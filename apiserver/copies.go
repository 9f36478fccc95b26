package apiserver

import (
	"cmp"
	"fmt"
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
	return nil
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
