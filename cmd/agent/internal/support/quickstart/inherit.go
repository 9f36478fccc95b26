package quickstart

import (
	"cmp"
	"net"
	"slices"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
)

// Inherit takes the listeners and backup directories that this host does not set from the member
// that invited it. Without them, a load balancer would find no primary after a failover to it. The
// first host takes its backup directories from the desired state.
func (r *Request) Inherit() {
	in := r.Invitation
	if in == nil {
		desired := r.Desired
		if desired == nil {
			desired, _ = r.Host.Read(r.desiredFile()) // Plan reports an error
		}
		in = &rpc.Invitation{BackupDirectories: writtenDirectories(desired)}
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

// writtenDirectories returns the directories to which a desired state has backups written.
func writtenDirectories(desired []byte) []string {
	doc, err := source.Read(desired, "desired.yaml") // Plan reports an error
	if err != nil || doc.Backups == nil {
		return nil
	}
	dirs := []string{doc.Backups.Repository.Path}
	if second := doc.Backups.Second; second != nil {
		dirs = append(dirs, second.Repository.Path)
	}
	return slices.DeleteFunc(slices.Compact(dirs), func(dir string) bool { return dir == "" })
}

// ownListener returns this host's counterpart of another host's listen address, which may be empty.
func (r *Request) ownListener(address string) string {
	host, port, _ := net.SplitHostPort(address) // the new configuration is validated
	if ip := net.ParseIP(host); host == "" || host == "localhost" || ip.IsUnspecified() || ip.IsLoopback() {
		return address
	}
	return net.JoinHostPort(r.Address, port)
}
