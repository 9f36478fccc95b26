package sqlrow

import (
	"context"
	"slices"
)

// Session is a row of the server's process list.
type Session struct {
	ID                         int
	User, Host, Command, State string
	Statement                  string
}

// ListsSessions reports whether the session is running FindSession, as the caller's own is.
func (s Session) ListsSessions() bool { return s.Statement == listSessions }

const listSessions = "SHOW PROCESSLIST"

// FindSession returns the first session that matches, or nil. The statements are cut to their first
// 100 characters.
//
// It does not use information_schema.processlist, because every query on that table fails with
// error 3854 while any session's statement contains binary data or an emoji.
func FindSession(ctx context.Context, db Querier, match func(Session) bool) (*Session, error) {
	return findSession(ctx, db, listSessions, match)
}

// FindStatement is like FindSession, but reads the whole statements, which may be large.
func FindStatement(ctx context.Context, db Querier, match func(Session) bool) (*Session, error) {
	return findSession(ctx, db, "SHOW FULL PROCESSLIST", match)
}

func findSession(ctx context.Context, db Querier, list string, match func(Session) bool) (*Session, error) {
	rows, err := Query(ctx, db, list)
	sessions := make([]Session, len(rows))
	for i, r := range rows {
		sessions[i] = Session{r.Number("id"), r["user"], r["host"], r["command"], r["state"], r["info"]}
	}
	if i := slices.IndexFunc(sessions, match); i >= 0 {
		return &sessions[i], err
	}
	return nil, err
}
