package quickstart

import (
	"cmp"
	"net"
)

// Inherit takes the listeners and backup directories that this host does not set from the member
// that invited it. Without them, a load balancer would find no primary after a failover to it.
func (r *Request) Inherit() {
	in := r.Invitation
	if in == nil {
		return
	}
	if r.Base.Telemetry.Listen == "" {
		r.TelemetryListen = cmp.Or(r.TelemetryListen, r.ownListener(in.TelemetryListen))
	}
	if len(r.Services) == 0 {
		return
	}
	if r.Base.Database.HealthListen == "" {
		r.HealthListen = cmp.Or(r.HealthListen, r.ownListener(in.HealthListen))
	}
	if r.BackupDirs == nil && len(r.Base.Backups.Directories) == 0 {
		r.BackupDirs = in.BackupDirectories
	}
}

// ownListener returns this host's counterpart of another host's listen address, which may be empty.
func (r *Request) ownListener(address string) string {
	host, port, _ := net.SplitHostPort(address) // the new configuration is validated
	if ip := net.ParseIP(host); host == "" || host == "localhost" || ip.IsUnspecified() || ip.IsLoopback() {
		return address
	}
	return net.JoinHostPort(r.Address, port)
}
