package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"ferryman/agent/desiredkey"
	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// CheckApplicable refuses the keys of next that the engine can never apply. s and v may be empty.
//
// A value that the accepted desired state has already passes, so that a cluster can still change
// other keys. For the same reason, neither the parser nor Apply makes these checks.
func CheckApplicable(s model.State, v model.View, next model.Document) error {
	old := cmp.Or(s.Accepted, &model.Accepted{}).Document
	was, db := old.Database, next.Database
	var reported model.ServiceStatus
	for _, id := range slices.Sorted(maps.Keys(v.Nodes)) {
		for _, svc := range v.Nodes[id].Status.Services {
			if len(svc.Traits.Ops) > 0 {
				reported = svc
			}
		}
	}
	engine := builtin.Resolve(cmp.Or(db.Engine, reported.Engine))
	if engine.Name == "" || engine.External && reported.Engine == "" {
		return nil
	}
	var errs []error
	for _, key := range desiredkey.All() {
		if key.Added == nil || !key.Added(old, next) {
			continue
		}
		if why := key.Unsupported(desiredkey.Engine{Descriptor: engine, Given: db.Engine, Reported: reported}); why != "" {
			errs = append(errs, fmt.Errorf("%s cannot take effect, because %s %s; remove the key", key.Path, engine.Title, why))
		}
	}
	if db.Pooler.Enabled && (!was.Pooler.Enabled || db.Pooler.Port != was.Pooler.Port) {
		errs = append(errs, checkPoolerPort(s, db.Pooler.WithDefaults().Port))
	}
	if db.Pooler.Enabled && !was.Pooler.Enabled && s.Format != 0 && s.Format < model.FormatTenantPooler {
		errs = append(errs, errors.New("database.pooler.enabled is not safe with an older agent in this cluster; upgrade all agents first"))
	}
	for _, name := range slices.Sorted(maps.Keys(db.Parameters)) {
		if value, set := was.Parameters[name]; engine.CheckParameter != nil && (!set || value != db.Parameters[name]) {
			errs = append(errs, engine.CheckParameter("", name, db.Parameters[name]))
		}
	}
	if engine.CheckRoles != nil {
		known := fmt.Sprint(engine.CheckRoles(s, was))
		errs = append(errs, slices.DeleteFunc(engine.CheckRoles(s, db), func(err error) bool {
			return strings.Contains(known, err.Error())
		})...)
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", model.ErrInvalid, err)
	}
	return nil
}

// checkPoolerPort refuses a member's port, which the pooler would seize during a restart.
func checkPoolerPort(s model.State, port int) error {
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		m := s.Members[id]
		addresses := []string{m.Address}
		for _, svc := range m.Services {
			addresses = append(addresses, svc.Address)
		}
		if !m.Witness && slices.ContainsFunc(addresses, func(a string) bool { return strings.HasSuffix(a, fmt.Sprint(":", port)) }) {
			return fmt.Errorf("the database or the agent on %s uses port %d; choose another database.pooler.port", m.Name, port)
		}
	}
	return nil
}
