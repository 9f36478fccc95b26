package runner

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
	"ferryman/systemd"
	"ferryman/upgrade/install"
)

// Units is the subset of systemd.Units that the runner uses.
type Units interface {
	Start(ctx context.Context, u systemd.Unit) error
	Stop(ctx context.Context, name string) error
	Kill(ctx context.Context, name string) error
	Status(ctx context.Context, name string) (systemd.UnitStatus, error)
	Target(ctx context.Context, name string) (systemd.Target, error)
	Changed() <-chan struct{}
}

// Store is the subset of install.Store that the runner uses.
type Store interface {
	Stage(ctx context.Context, engine, version string, r model.Release) (install.Installed, error)
	InstalledVersion(name string) (string, error)
	List(engine string) ([]install.Installed, error)
	Current(engine string) (install.Installed, error)
	Switch(ctx context.Context, engine, version, digest string) error
	CurrentOf(engine, slot string) (install.Installed, error)
	SwitchOf(ctx context.Context, engine, slot, version, digest string) error
	Try(ctx context.Context, engine, version, digest string, step uint64, limit time.Duration) error
	Trial(engine string) (install.Trial, error)
	Arrive(engine string) error
	Confirm(engine string) error
	EndStart(engine string) error
	Prune(ctx context.Context, engine string, keep int, inUse ...string) ([]string, error)
}

// Service describes a service of this node and how to run it.
type Service struct {
	model.Service
	Engine dbhooks.Engine
	// Backups is nil if the service cannot be backed up.
	Backups dbhooks.BackupEngine
	// Unit is the name of the service's unit; the command comes from the engine.
	Unit string
	// LogFile receives the process's output; see systemd.Unit.
	LogFile string
	// StopTimeout is the time between the stop signal and SIGKILL; zero means
	// systemd.DefaultStopTimeout.
	StopTimeout time.Duration
	// Unfit returns why the service manager could start the unit writable and how to fix that, or
	// "". It is nil if the agent supplies the command.
	Unfit func(systemd.UnitStatus) string
	// Misplaced returns a warning if the unit belongs to another version than the data, or "". It
	// may be nil.
	Misplaced func() string
	// CheckPackage returns an error while the host's package that has the server is only partly
	// installed. It is for services whose version is not managed, and may be nil.
	CheckPackage func(context.Context) error
	// Mark durably records a fence, so that no promotion at this or an older epoch succeeds. It is
	// nil if the engine has no marker.
	Mark func(epoch uint64) error
	// KeepStopped durably records whether the service must stay stopped when its host boots. It may
	// be nil.
	KeepStopped func(stopped bool) error
	// Killed returns why the guard killed the process that exited at the given time, or "". It is
	// nil without a guard.
	Killed func(ended time.Time) string
	// Log returns the process's last output if that does not go to LogFile. It may be nil.
	Log func() string
}

// Deps are the dependencies of a Runner. Services is empty on a witness.
type Deps struct {
	Services []Service
	Units    Units
	Store    Store
	// Release is the digest of the agent's release that this process runs from; empty when it is
	// the installed one.
	Release string
	Journal File
	// Exit requests a clean shutdown of the agent and must not block. The step's outcome is durable
	// before it is called.
	Exit func(reason string)
	// Hold waits until the lease of the epoch is held and the guard is armed, and returns a context
	// that is cancelled when the lease is lost. If no lease is required, it returns ctx. Operations
	// that can make a database writable run in that context.
	Hold func(ctx context.Context, epoch uint64) (context.Context, context.CancelFunc, error)
	// Leased reports whether the primary has or is getting a lease. If so, a unit that could start
	// writable is not started. Nil means never.
	Leased func() bool
	// LosingLease reports whether a failover is replacing this node, and its guard will fence it
	// when the lease expires.
	LosingLease func() bool
	// Paused reports whether the engines' upkeep is suspended. Nil means never.
	Paused func() bool
	// HasLeader reports whether this node knows of a Raft leader. Nil means always.
	HasLeader func() bool
	// CaughtUp reports whether State is as new as before the agent started. Nil means always.
	CaughtUp func() bool
	// ManagerIsBusy reports whether the package manager is changing packages. Nil means never.
	ManagerIsBusy func() bool
	// StartHostTask starts the root unit for an operation on the host. Nil means that there is
	// none.
	StartHostTask func(context.Context, model.Op) error
	// AddPackage has root install an extra package. Nil means that this node cannot.
	AddPackage func(ctx context.Context, name string) error
	// Repository returns the repository of a backup step, and whether a restore takes it over. Nil
	// means that there are no backups. Arguments without a repository select the cluster's own.
	Repository func(model.BackupArgs) (r dbhooks.Repository, takeOver bool, err error)
	// State, if set, returns this node's copy of the replicated state, for backup steps and probes.
	State func() model.State
	// Self returns this node's ID. Nil means that it is no member.
	Self func() model.NodeID
	// StateChanged, if set, returns a channel that is closed at the next change of State.
	StateChanged func() <-chan struct{}
	// CheckTakeOver, if set, returns why a bootstrap must not take the repository from its owner.
	CheckTakeOver func(context.Context, dbhooks.Repository) error
	// CheckRestore, if set, completes a restore's job from the record of the repository's owner, or
	// returns why the restore could give another cluster's data.
	CheckRestore func(context.Context, *dbhooks.BackupJob) error
	// OwnerHadTLS, if set, reports whether the owner of a repository has had managed certificates.
	OwnerHadTLS func(context.Context, dbhooks.Repository) (bool, error)
	// DialBackup, if set, opens a stream for a backup step to the member whose service has the
	// address. That member calls ServeBackup.
	DialBackup func(ctx context.Context, s model.Step, address string) (io.ReadWriteCloser, error)
	// Before, if set, is called at the start of each attempt and may use part of the attempt's
	// time.
	Before func(ctx context.Context, s model.Step)
	// RestartPooler runs model.OpRestartPooler. It may be nil.
	RestartPooler func(context.Context) error
	// Beat, if set, is called on each iteration of a service's observation loop with the maximum
	// time until the next one.
	Beat func(slot string, wait time.Duration)
	// Poll is the interval between observations of a service, and Busy the interval while a step
	// runs on it. A healthy database without writes is observed half as often.
	Poll, Busy time.Duration
	// Answer is how long a status query may take before the database counts as hung.
	Answer time.Duration
	Log    *slog.Logger
}

// The defaults of Deps.
const (
	DefaultPoll   = 500 * time.Millisecond
	DefaultBusy   = 100 * time.Millisecond
	DefaultAnswer = 2 * time.Second
)

func (d Deps) withDefaults() Deps {
	if d.Hold == nil {
		d.Hold = func(ctx context.Context, _ uint64) (context.Context, context.CancelFunc, error) {
			return ctx, func() {}, nil
		}
	}
	orAlways := func(f func() bool, answer bool) func() bool {
		if f == nil {
			return func() bool { return answer }
		}
		return f
	}
	d.Leased, d.LosingLease = orAlways(d.Leased, false), orAlways(d.LosingLease, false)
	d.Paused = orAlways(d.Paused, false)
	d.HasLeader, d.CaughtUp = orAlways(d.HasLeader, true), orAlways(d.CaughtUp, true)
	d.ManagerIsBusy = orAlways(d.ManagerIsBusy, false)
	if d.Before == nil {
		d.Before = func(context.Context, model.Step) {}
	}
	if d.Beat == nil {
		d.Beat = func(string, time.Duration) {}
	}
	d.Poll = cmp.Or(max(d.Poll, 0), DefaultPoll)
	d.Busy = cmp.Or(max(d.Busy, 0), DefaultBusy)
	d.Answer = cmp.Or(max(d.Answer, 0), DefaultAnswer)
	return d
}
