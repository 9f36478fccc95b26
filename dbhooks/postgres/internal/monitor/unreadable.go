package monitor

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"

	"ferryman/dbhooks/postgres/internal/session"
)

// DescribeUnreadableFiles returns why the server refuses every login, if it says so itself and the
// cause is a file on this host that every session needs. Otherwise it returns "". A refusal of the
// agent's role, a broken database, a limit and a timeout all prove nothing about other clients.
func (m *Monitor) DescribeUnreadableFiles(ctx context.Context, data string) string {
	const mayRead, maySearch = 4, 1
	// An open session notices nothing, and a login in every round would be too costly.
	noMap := syscall.Access(filepath.Join(data, "global", "pg_filenode.map"), mayRead) != nil
	noDatabases := syscall.Access(filepath.Join(data, "base"), maySearch) != nil
	if !noMap && !noDatabases && session.UnreadableDir(m.dialer.LoginError()) != "global" {
		return ""
	}
	ctx, cancel := session.QueryContext(ctx)
	defer cancel()
	c, err := m.dialer.Dial(ctx, m.dialer.LocalAddress())
	if err == nil {
		c.Close()
	}
	if dir := session.UnreadableDir(err); dir == "global" || dir == "base" && noDatabases {
		return fmt.Sprintf("PostgreSQL refuses every login because it cannot read its files (%s); "+
			"check the owner, the permissions and the disk of %s", session.ServerError(err).Message, data)
	}
	return ""
}
