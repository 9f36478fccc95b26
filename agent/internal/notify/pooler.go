package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/internal/peers"
	"ferryman/internal/dbca"
	"ferryman/internal/pgbouncer"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/systemd"
)

const (
	poolerPoll = time.Second
	// drainPoll is short, because clients are waiting while the last transactions end.
	drainPoll = 2 * time.Millisecond
	// lastResume is how long an exiting agent waits for the end of a pause.
	lastResume = 2 * time.Second
	// poolerNotice is how long the leader and a load balancer take to learn that a pooler is
	// stopping. With the DNS name's TTL, it delays a host's shutdown by at most maxPoolerNotice.
	poolerNotice    = 3 * time.Second
	maxPoolerNotice = 10 * time.Second
)

// PoolerUnits is the part of the supervisor that runs the pooler.
type PoolerUnits interface {
	Start(ctx context.Context, u systemd.Unit) error
	Stop(ctx context.Context, name string) error
}

// PoolerDirector derives this node's pooler from the replicated state. A nil one does nothing.
type PoolerDirector struct {
	Group    *peers.Group
	Database config.Database
	// Dir and Unit are those of the pooler.
	Dir, Unit string
	Units     PoolerUnits
	// Program is what the unit runs. If it is empty, that is the agent's own program.
	Program string
	// Taken are the addresses on which the agent, the guard and the database listen.
	Taken    []string
	CaughtUp func() bool
	// Trusts reports whether the settings of the active desired state may be passed on.
	Trusts func(model.State) bool
	// Changed is called when Status changes.
	Changed func()

	status       atomic.Pointer[model.PoolerStatus]
	hostStopping atomic.Bool
	departing    atomic.Bool
	restarting   atomic.Bool
}

// Status returns nil unless the node should have a pooler.
func (p *PoolerDirector) Status() *model.PoolerStatus {
	if p == nil {
		return nil
	}
	status := p.status.Load()
	if status != nil && p.hostIsStopping() {
		status = new(*status)
		status.Stopping = true
	}
	return status
}

// AnnounceShutdown takes the pooler out of the DNS name and the health check. It cannot report the
// host's shutdown itself, because systemd stops it after the agent.
func (p *PoolerDirector) AnnounceShutdown() {
	if p != nil {
		p.hostStopping.Store(true)
	}
}

func (p *PoolerDirector) hostIsStopping() bool { return p != nil && p.hostStopping.Load() }

// Run directs the pooler until ctx is done. The pooler keeps running.
func (p *PoolerDirector) Run(ctx context.Context) {
	if p == nil {
		return
	}
	client := pgbouncer.NewClient(p.Dir)
	defer client.Close()
	p.directWhile(ctx, client, func() bool { return true })
	if p.Status() == nil {
		return
	}
	// The primary's agent exits right after its switchover. Left paused, the pooler would take
	// seconds to resume by itself, and its host may be down by then.
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastResume)
	defer cancel()
	p.directWhile(last, client, func() bool { return p.Status().Serves() && p.Status().Paused })
}

// directWhile sends at least one directive, and more until ctx is done or goesOn returns false.
func (p *PoolerDirector) directWhile(ctx context.Context, client *pgbouncer.Client, goesOn func() bool) {
	for ctx.Err() == nil {
		changed, delay := p.Group.Store.Changed(), wait.Tick(poolerPoll)
		if s := p.Group.State(); p.CaughtUp() {
			status := p.direct(ctx, client, s)
			if status != nil && status.Paused && status.Drained == 0 {
				delay = max(drainPoll, min(poolerPoll, time.Since(s.PoolerPause.Start())/20))
			}
			if !reflect.DeepEqual(p.status.Swap(status), status) {
				p.Changed()
			}
		}
		if !goesOn() {
			return
		}
		wait.ForChange(ctx, changed, delay)
	}
}

// BeforeStep stops the pooler before the node departs, because its host may then be destroyed at
// once. It waits for at most half of the step's deadline.
func (p *PoolerDirector) BeforeStep(ctx context.Context, st model.Step) {
	if p == nil || st.Op != model.OpDepart {
		return
	}
	p.departing.Store(true)
	ctx, cancel := context.WithTimeout(ctx, st.Deadline.Std()/2)
	defer cancel()
	_ = p.Stop(ctx) // the agent repeats this when it exits, and logs an error
}

// Restart runs model.OpRestartPooler. The pooler stops as it does for a reboot.
func (p *PoolerDirector) Restart(ctx context.Context) error {
	if p.Status() == nil {
		return errors.New("this node has no pooler")
	}
	isCurrent := func() bool { status := p.Status(); return status.TakesClients() && status.Outdated == "" }
	if status := p.Status(); status != nil && status.Outdated != "" { // otherwise an earlier attempt has stopped it
		p.restarting.Store(true)
		err := p.Units.Stop(ctx, p.Unit)
		p.restarting.Store(false)
		if err = cmp.Or(err, p.start(ctx)); err != nil {
			return err
		}
	}
	for !isCurrent() {
		if !wait.Sleep(ctx, poolerPoll/10) {
			return fmt.Errorf("the pooler does not serve after its restart; see the journal of %s", p.Unit)
		}
	}
	return nil
}

// Stop stops the pooler once its transactions have ended, and deletes its files.
func (p *PoolerDirector) Stop(ctx context.Context) error {
	if p == nil {
		return nil
	}
	if _, err := os.Stat(p.Dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := p.Units.Stop(ctx, p.Unit); err != nil {
		return err
	}
	return os.RemoveAll(p.Dir) // they contain a password
}

func (p *PoolerDirector) direct(ctx context.Context, client *pgbouncer.Client, s model.State) *model.PoolerStatus {
	failed := func(format string, args ...any) *model.PoolerStatus {
		return &model.PoolerStatus{Problem: fmt.Sprintf(format, args...)}
	}
	current := time.Since(p.Group.Raft.Status().LastContact) < recentContact
	d := PoolerDirective(s, p.Group.Self)
	switch trusted := p.Trusts(s); {
	case !trusted: // the pooler keeps its settings, and finds the primary by itself
		return p.Status()
	case !s.PoolerPolicy().Enabled && current:
		if err := p.Stop(ctx); err != nil {
			return failed("cannot stop %s: %v", p.Unit, err)
		}
		return nil
	case !s.PoolerPolicy().Enabled, d.Target == "", d.CAs == "":
		return nil
	case slices.ContainsFunc(p.Taken, func(address string) bool { return strings.HasSuffix(address, fmt.Sprint(":", d.Port)) }):
		return failed("agent.yaml uses port %d for something else; choose another database.pooler.port", d.Port)
	}
	var err error
	if d.Password, err = database.Password(p.Database); err != nil {
		return failed("PgBouncer needs the agents' password to look up roles: %v", err)
	}
	d.Current, d.Role = current && s.Unmanaged == nil, database.Role(p.Database)
	d.Listen, _, _ = net.SplitHostPort(cmp.Or(p.Database.Listen, p.Database.Address))
	d.CertificateFile = dbca.ServerFile(p.Database.DataDir)
	if names := s.DNSPolicy(); names.Pooler != "" {
		d.Notice = model.Duration(min(poolerNotice+names.Lifetime(), maxPoolerNotice))
	} else if p.Database.HealthListen != "" {
		d.Notice = model.Duration(poolerNotice)
	}
	unsaved := client.Save(d) // a full disk must not keep a running pooler from the new primary
	status, err := client.Send(ctx, d)
	if err != nil && p.departing.Load() {
		return nil
	} else if err != nil && p.restarting.Load() {
		return &model.PoolerStatus{Stopping: true}
	} else if err != nil {
		if err := cmp.Or(unsaved, p.start(ctx)); err != nil {
			return failed("cannot start %s: %v; upgrade Ferryman's package on this host if it lacks that unit", p.Unit, err)
		}
		return failed("%s does not respond: %v; see its journal", p.Unit, err)
	}
	if own, _ := os.Executable(); !status.Resets && client.StartedBefore(cmp.Or(p.Program, own)) {
		if _, _, err := pgbouncer.Find(ctx); err == nil { // otherwise it would not start again
			status.Outdated = "Ferryman has been upgraded"
		}
	}
	host, _, _ := net.SplitHostPort(p.Database.Address)
	status.Address = net.JoinHostPort(host, strconv.Itoa(d.Port))
	return &status
}

func (p *PoolerDirector) start(ctx context.Context) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return p.Units.Start(ctx, systemd.Unit{
		Name: p.Unit, Exec: []string{program, "pooler", "--dir", p.Dir}, Env: []string{"PATH=" + os.Getenv("PATH")},
	})
}

// PoolerDirective returns the part of a node's directive that follows from s.
func PoolerDirective(s model.State, self model.NodeID) pgbouncer.Directive {
	d := pgbouncer.Directive{Port: s.PoolerPolicy().Port, Rules: s.AccessRules(), MaxWait: s.LongestPoolerPause() + model.Duration(time.Minute)}
	d.SessionRoles = s.PoolerPolicy().SessionRoles()
	d.RoleLimits, d.DatabaseLimits = s.PoolerPolicy().Limits()
	d.NeedsFix = s.StrictPoolers && !s.PoolerPolicy().AcceptsVulnerability()
	// A new database would not reach the reserve of a major upgrade.
	d.AdmitsLookup, d.InstallsLookup = s.Format >= model.FormatTenantPooler, s.Standby == nil && !s.Major.Open()
	d.LookupFallback = !s.StrictPoolers || !d.InstallsLookup
	if s.DatabaseCA != nil {
		d.CAs = strings.Join(s.DatabaseCA.Trusted(), "")
	}
	if d.Pause = s.PoolerPause.ID(); d.Pause != 0 {
		d.PauseFor = s.PoolerPause.For
	}
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		for _, svc := range s.Members[id].Services {
			if !s.Members[id].Lost {
				d.Members = append(d.Members, svc.Address)
			}
			if id == self {
				d.Self = svc.Address
			}
			if s.Standby == nil && id == s.Primary.Node || s.Standby != nil && id == self {
				d.Target = svc.Address
			}
		}
	}
	return d
}
