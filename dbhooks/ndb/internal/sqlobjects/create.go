package sqlobjects

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"slices"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// eventStatus finds the status in the output of SHOW CREATE EVENT. It precedes the comment and the
// body, and quoted names are skipped, so the user's text cannot match.
var eventStatus = regexp.MustCompile("^(?:[^`\"']|`[^`]*`|\"[^\"]*\"|'[^']*')*?" +
	" ON COMPLETION (?:NOT )?PRESERVE (ENABLE|DISABLE) ")

// WithEventsDisabled returns a copy of s in which no event is enabled, and the events that were.
func (s Set) WithEventsDisabled() (disabled Set, names []string, err error) {
	disabled = slices.Clone(s)
	for i, o := range s {
		if o.Kind != Event {
			continue
		}
		at := eventStatus.FindSubmatchIndex(o.Create)
		if at == nil {
			return nil, nil, fmt.Errorf("the definition of %s has an unknown format", o)
		}
		if string(o.Create[at[2]:at[3]]) == "ENABLE" {
			disabled[i].Create = slices.Concat(o.Create[:at[2]], []byte("DISABLE"), o.Create[at[3]:])
			names = append(names, o.Name)
		}
	}
	return disabled, names, nil
}

// task creates an object or, if grant is set, gives an account a privilege.
type task struct {
	Object
	grant string
	err   error // of the last attempt
}

// Create creates the objects of source that a server lacks, and changes no others. It can be
// repeated after a failure. It returns why it skipped views, events and privileges that the server
// rejects, as it does those that refer to a local table. Any other rejection is an error.
func Create(ctx context.Context, db *sql.DB, source Set) (skipped []string, err error) {
	own, err := Read(ctx, db)
	if err != nil {
		return nil, err
	}
	tasks, err := runAll(ctx, db, missing(own, source))
	if err != nil {
		return nil, err
	}
	for _, t := range tasks {
		if !t.mayBeSkipped() {
			return nil, t.failure()
		}
		skipped = append(skipped, t.failure().Error())
	}
	return skipped, nil
}

// runAll runs the tasks, and returns those that the server rejects. Views and roles can depend on
// each other, so passes are repeated while they make progress.
func runAll(ctx context.Context, db *sql.DB, tasks []task) (_ []task, err error) {
	err = withSession(ctx, db, func(conn *sql.Conn) error {
		for before := -1; len(tasks) != before && err == nil; {
			before = len(tasks)
			tasks, err = runPass(ctx, conn, tasks)
		}
		return err
	})
	return tasks, err
}

func missing(own, source Set) []task {
	var objects, grants []task
	present := own.byName()
	for _, o := range source {
		existing, exists := present[o.String()]
		if o.Stored || existing.Stored || existing.Administrative {
			continue
		}
		if !exists {
			objects = append(objects, task{Object: o})
		}
		// Replay all of the account's statements, because a GRANT can undo a later partial REVOKE.
		for _, grant := range o.Grants {
			grants = append(grants, task{Object: o, grant: grant})
		}
	}
	return append(objects, grants...)
}

// runPass runs the tasks, and returns those that were rejected or must follow a rejected one.
func runPass(ctx context.Context, conn *sql.Conn, tasks []task) (left []task, err error) {
	triggerErrs := map[Table]error{}
	for _, t := range tasks {
		if t.Kind == Trigger && triggerErrs[t.Table] != nil { // triggers fire in the order of their creation
			t.err = triggerErrs[t.Table]
			left = append(left, t)
			continue
		}
		t.err = t.run(ctx, conn)
		switch sqlrow.ErrorNumber(t.err) {
		case 0, erLockWaitTimeout, erEngine, erEngineTemporary, erQueryInterrupted:
			if t.err != nil {
				return nil, t.failure()
			}
		default:
			left = append(left, t)
			if t.Kind == Trigger {
				triggerErrs[t.Table] = t.err
			}
		}
	}
	return left, nil
}

func (t task) run(ctx context.Context, conn *sql.Conn) error {
	statements := []string{plainSession}
	if t.Schema != "" {
		statements = append(statements, "USE "+QuoteName(t.Schema))
	}
	for _, name := range sessionVariables {
		if value, ok := t.Session[name]; ok { // these are keywords, without quotes or backslashes
			statements = append(statements, "SET SESSION "+name+" = '"+value+"'")
		}
	}
	if t.grant != "" {
		statements = append(statements, t.grant)
	} else {
		statements = append(statements, string(t.Create))
	}
	return execAll(ctx, conn, statements...)
}

func (t task) mayBeSkipped() bool {
	return t.Kind == View || t.Kind == Event ||
		t.grant != "" && slices.Contains([]int{erBadDatabase, erNoSuchTable, erNoSuchRoutine}, sqlrow.ErrorNumber(t.err))
}

func (t task) failure() error {
	switch number := sqlrow.ErrorNumber(t.err); {
	case t.grant != "":
		return fmt.Errorf("cannot grant a privilege to %s: %w", t.Object, t.err)
	case t.Kind == Account && number != 0: // the message can quote the password's hash
		return fmt.Errorf("cannot create %s: MySQL error %d", t.Object, number)
	}
	return fmt.Errorf("cannot create %s: %w", t.Object, t.err)
}
