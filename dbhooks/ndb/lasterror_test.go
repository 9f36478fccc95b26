package ndb

import "testing"

func TestLastError(t *testing.T) {
	t.Parallel()
	const (
		loaded = "2026-12-29T03:28:34.216220Z [MgmtSrvr] INFO     -- Loaded config\n"
		noTLS  = "2026-12-29T03:28:34.216634Z [MgmtSrvr] ERROR    -- No valid TLS certificate.\n"
		silent = "[MgmtSrvr] ERROR    -- Node 50 disconnecting node 1 due to missed heartbeat\n"
		start  = "0 [System] [MY-010116] [Server] mysqld starting as process 7\n"
		cause  = "1 [ERROR] [MY-011087] [Server] Different lower_case_table_names settings.\n"
		abort  = "0 [ERROR] [MY-010020] [Server] Data Dictionary initialization failed.\n" +
			"0 [ERROR] [MY-010119] [Server] Aborting\n0 [System] [MY-010910] [Server] Shutdown complete\n"
	)
	management, sql := new(managementNode).LastError, new(sqlNode).LastError
	for _, tt := range []struct {
		find         func(string) string
		output, want string
	}{
		{management, loaded + noTLS + "Main process exited\n", "No valid TLS certificate."},
		{management, noTLS + loaded, ""},
		{management, loaded + silent, ""},
		{management, "", ""},
		{sql, start + cause + abort, "Different lower_case_table_names settings."},
		{sql, start + cause + abort + start, ""},
		{sql, start + cause, ""},
	} {
		if got := tt.find(tt.output); got != tt.want {
			t.Errorf("got %q, want %q for:\n%s", got, tt.want, tt.output)
		}
	}
}
