package sqlnode

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// A Recreator gives an SQL node the accounts, views, routines, triggers and events that a restored
// backup has and the node lacks. It changes no existing object, only the defaults of databases.
//
// Each node first creates its own, with stored accounts as local ones. Once all nodes have done
// that, they let NDB distribute those accounts, and drop the table of the definitions.
type Recreator struct {
	*Server
	Publisher *Publisher

	searched locked.Value[time.Time] // the restore for whose tables mysqld has been made to look
	ready    locked.Value[time.Time] // the restore after which the node may serve
}

const (
	// recreationFile records how far the node has come after the last restore.
	recreationFile = "ferryman-recreation.json"
	// RecreatedFile lists every object that was recreated or skipped.
	RecreatedFile = "ferryman-recreated.txt"
	// RecreationNotesFile has the warnings about them.
	RecreationNotesFile = "ferryman-recreation-notes.json"

	// recreateWithin is how long after a restore a node still gets the objects. One that returns
	// later must not bring back an account that has been dropped since.
	recreateWithin = time.Hour
	// recreationHold is the longest that a node fails its health check meanwhile.
	recreationHold = 2 * time.Minute
)

type recreation struct {
	Restored time.Time `json:"restored"`
	// Missing names the objects that the node lacked. Recording them first lets a repeated attempt
	// distinguish a half-created account from one that must not be changed.
	Missing  []string       `json:"missing,omitempty"`
	Created  bool           `json:"created,omitempty"`
	Unstored sqlobjects.Set `json:"unstored,omitempty"`
	Finished bool           `json:"finished,omitempty"`
}

// IsPending reports whether clients should stay away, because their writes could miss triggers.
func (r *Recreator) IsPending(v local.Snapshot) bool {
	if time.Since(v.Restored) > recreationHold || r.ready.Load().Equal(v.Restored) {
		return false
	}
	state, _ := r.state(v) // recreate reports the error
	return !state.Created
}

func (r *Recreator) state(v local.Snapshot) (state recreation, err error) {
	if err = r.ReadRecord(recreationFile, &state); !state.Restored.Equal(v.Restored) {
		state = recreation{Restored: v.Restored}
	}
	return state, err
}

// recreate does what is due after the last restore.
func (r *Recreator) recreate(ctx context.Context, db *sql.DB, v local.Snapshot) error {
	if v.Restored.IsZero() || v.Incomplete {
		return nil
	}
	state, err := r.state(v)
	if err != nil || state.Finished {
		return err
	}
	late := time.Since(v.Restored) > recreateWithin
	if !late {
		if searching, err := r.search(ctx, db, v); err != nil || searching {
			return err
		}
	}
	defer r.ready.Store(v.Restored) // a failure is reported as a warning
	loaded, err := sqlobjects.HasRestored(ctx, db)
	var skipped []string
	switch {
	case err != nil:
		return err
	case late && loaded && !state.Created:
		skipped = []string{"this SQL node was not ready within an hour, and got none of the objects"}
	case late:
	case !loaded && !state.Created:
		return nil // the backup has no definitions, or ndb_metadata_check is off
	case loaded:
		if done, err := r.createOwn(ctx, db, v, &state); err != nil || !done {
			return err
		}
	}
	unstored, err := sqlobjects.Store(ctx, db, state.Unstored)
	if err == nil {
		err = r.addNotes(skippedNote(append(skipped, unstored...))...)
	}
	if err == nil && loaded {
		err = sqlobjects.DropRestored(ctx, db)
	}
	if err != nil {
		return fmt.Errorf("cannot finish recreating the restored accounts: %w", err)
	}
	return r.WriteRecord(recreationFile, recreation{Restored: v.Restored, Created: true, Finished: true})
}

// search has mysqld look for the restored tables once, and reports whether it is still doing so.
func (r *Recreator) search(ctx context.Context, db *sql.DB, v local.Snapshot) (searching bool, err error) {
	if !r.searched.Load().Equal(v.Restored) {
		if _, err := db.ExecContext(ctx, "SET GLOBAL ndb_metadata_sync = @@ndb_metadata_check OR @@ndb_metadata_sync"); err != nil {
			return false, err
		}
		r.searched.Store(v.Restored)
	}
	err = db.QueryRowContext(ctx, "SELECT @@ndb_metadata_sync").Scan(&searching)
	return searching, err
}

// createOwn creates this node's objects unless it has done so, and reports whether all nodes have.
func (r *Recreator) createOwn(ctx context.Context, db *sql.DB, v local.Snapshot, state *recreation) (bool, error) {
	var present []int
	for _, p := range v.Topology.OfRole(product.RoleSQL) {
		present = append(present, p.ID)
	}
	if !state.Created {
		objects, err := sqlobjects.FetchRestored(ctx, db, v.Self.ID, present)
		if err == nil {
			err = r.create(ctx, db, objects, state)
		}
		if err != nil {
			return false, fmt.Errorf("cannot recreate the restored accounts, views, routines and triggers: %w", err)
		}
	}
	if r.Publisher.outdated {
		return false, nil // the backup that follows the restore must find the objects published
	}
	done, err := sqlobjects.MarkRecreated(ctx, db, v.Self.ID)
	return !slices.ContainsFunc(v.Topology.OfRole(product.RoleSQL), func(p model.Placement) bool {
		return p.Runs() && !slices.Contains(done, p.ID)
	}), err
}

func (r *Recreator) create(ctx context.Context, db *sql.DB, objects sqlobjects.Set, state *recreation) error {
	if state.Missing == nil {
		own, err := sqlobjects.Read(ctx, db)
		if err != nil {
			return err
		}
		for _, o := range objects.Missing(own) {
			state.Missing = append(state.Missing, o.String())
		}
		if err := r.WriteRecord(recreationFile, state); err != nil {
			return err
		}
	}
	objects = slices.DeleteFunc(objects, func(o sqlobjects.Object) bool { return !slices.Contains(state.Missing, o.String()) })
	objects, events, err := objects.WithEventsDisabled()
	if err != nil {
		return err
	}
	skipped, err := sqlobjects.Recreate(ctx, db, objects)
	if err != nil {
		return err
	}
	if err := r.report(objects, events, skipped); err != nil {
		return err
	}
	state.Created, state.Unstored, r.Publisher.outdated = true, objects.Unstored(), true
	return r.WriteRecord(recreationFile, state)
}

// report lists the objects in RecreatedFile, and leaves warnings about those that need a look.
func (r *Recreator) report(objects sqlobjects.Set, events, skipped []string) error {
	var lines, accounts, notes []string
	for _, o := range objects {
		if o.Kind == sqlobjects.Database || len(o.Create) == 0 {
			continue
		}
		if lines = append(lines, o.String()); o.Kind == sqlobjects.Account {
			accounts = append(accounts, o.Name)
		}
	}
	if lines = append(lines, skipped...); len(lines) == 0 {
		return workdir.RemoveIfExists(r.Path(RecreatedFile))
	}
	if err := r.WriteFile(RecreatedFile, []byte(strings.Join(lines, "\n")+"\n")); err != nil {
		return err
	}
	if len(accounts) > 0 {
		notes = append(notes, fmt.Sprintf("the restore has recreated the accounts %s with the backup's passwords; check "+
			"the list in %s", local.FirstFew(accounts), r.Path(RecreatedFile)))
	}
	if len(events) > 0 {
		notes = append(notes, "the restore has recreated events, and left them disabled: "+local.FirstFew(events)+
			"; enable each on one SQL node")
	}
	return r.addNotes(append(notes, skippedNote(skipped)...)...)
}

func skippedNote(skipped []string) []string {
	if len(skipped) == 0 {
		return nil
	}
	return []string{"the restore could not recreate everything: " + local.FirstFew(skipped) + "; create what this SQL node needs"}
}

func (r *Recreator) addNotes(added ...string) error {
	var notes []string
	if err := r.ReadRecord(RecreationNotesFile, &notes); err != nil || len(added) == 0 {
		return err
	}
	added = slices.DeleteFunc(added, func(note string) bool { return slices.Contains(notes, note) })
	return r.WriteRecord(RecreationNotesFile, append(notes, added...))
}
