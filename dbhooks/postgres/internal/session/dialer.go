package session

import (
	"net"
	"sync/atomic"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/postgres/internal/datadir"
)

// Dialer opens sessions as the agent's role, and remembers which password and database work.
type Dialer struct {
	cfg  dbhooks.Config
	data *datadir.Dir
	// Cluster, if set, takes the place of the file in Config.Dir.
	Cluster *dbhooks.ClusterInfo
	// unverified makes the dialer accept any certificate, but send no password in clear text.
	unverified bool

	abandoned   abandonedLogins
	passwords   locked.Value[acceptedPasswords]
	localIP     atomic.Pointer[net.TCPAddr] // where the last local login went
	loginTested time.Time                   // only Tend uses it

	lockSeen locked.Value[time.Time] // when a query in MainDatabase last ran into a lock
	loginErr locked.Value[error]
}

func NewDialer(cfg dbhooks.Config, data *datadir.Dir) *Dialer {
	return &Dialer{cfg: cfg, data: data}
}

// admissionTime is how long the other agents may take to admit a new member.
const admissionTime = 3 * time.Second

// BootstrapRole is the superuser that packages, backup tools and administrators expect to find.
const BootstrapRole = "postgres"

// lockBackoff is how long MainDatabase is avoided after its catalogs were found locked.
const lockBackoff = 3 * time.Second

// awaitsAdmission reports whether the server at addr may be about to admit this node.
func (d *Dialer) awaitsAdmission(addr string) bool {
	return d.cfg.Dir != "" && !d.isLocal(addr) && d.data.AccessLines() != ""
}

// NoteLock makes logins avoid MainDatabase for a while, because its catalogs are locked.
func (d *Dialer) NoteLock() { d.lockSeen.Store(time.Now()) }

// Close closes the sockets of abandoned logins. The dialer remains usable.
func (d *Dialer) Close() { d.abandoned.close() }

// ResetUpkeep makes the next round test the login.
func (d *Dialer) ResetUpkeep() { d.loginTested = time.Time{} }

// LockedRecently reports whether logins are avoiding MainDatabase.
func (d *Dialer) LockedRecently() bool { return time.Since(d.lockSeen.Load()) < lockBackoff }

// LoginError returns why the configured login failed when it was last tried, or nil.
func (d *Dialer) LoginError() error { return d.loginErr.Load() }
