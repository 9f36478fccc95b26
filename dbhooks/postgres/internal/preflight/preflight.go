package preflight

import (
	"context"
	"fmt"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replication"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// Checker runs the checks of one node.
type Checker struct {
	cfg      dbhooks.Config
	data     *datadir.Dir
	dialer   *session.Dialer
	monitor  *monitor.Monitor
	settings *serverconf.Manager
	access   *access.Manager
	slots    *replication.SlotKeeper
	backups  *backup.Manager
}

func New(
	cfg dbhooks.Config, data *datadir.Dir, dialer *session.Dialer, monitor *monitor.Monitor,
	settings *serverconf.Manager, access *access.Manager, slots *replication.SlotKeeper,
	backups *backup.Manager,
) *Checker {
	return &Checker{
		cfg: cfg, data: data, dialer: dialer, monitor: monitor, settings: settings, access: access,
		slots: slots, backups: backups,
	}
}

// CheckRunning returns the blockers for a promotion, a version change or a parameter change.
func (k *Checker) CheckRunning(
	ctx context.Context, st datadir.State, c *session.Client, in session.Info, args model.Args,
) (model.Result, error) {
	result := model.Result{Position: uint64(in.LSN), History: in.Position().History()}
	block := func(why string) {
		if why != "" {
			result.Blockers = append(result.Blockers, why)
		}
	}
	if !in.Replica && !args.Alone {
		if err := k.slots.FindUnreplicated(ctx, c, 0); err != nil {
			return result, err
		}
		if args.DryRun { // the caller has already read the status
			result.Unreplicated = k.slots.Unreplicated()
		}
	}
	block(otherMajor(in.VersionNumber(), versionNumber(args)))
	if args.Epoch == 0 && len(result.Blockers) == 0 {
		wrong, err := k.CheckParameters(ctx, args, true)
		if err != nil {
			return result, err
		}
		if len(wrong) == 0 {
			if wrong, err = k.CheckAgainstData(ctx, c, args); err != nil {
				return result, err
			}
		}
		result.Blockers = append(result.Blockers, wrong...)
		block(k.checkHost(ctx, c, args))
		if len(wrong) == 0 && !in.Replica {
			why, err := k.checkCommits(in, args)
			if err != nil {
				return result, err
			}
			block(why)
		}
		if len(wrong) == 0 { // else the trials would fail
			unusable, err := k.checkPlugins(ctx, st, c, in, args)
			if err != nil {
				return result, err
			}
			result.Blockers = append(result.Blockers, unusable...)
		}
		if len(wrong) == 0 && !in.Upstream { // the primary's values determine the order
			first, wrong, err := k.settings.RolloutOrder(ctx, args.Home, args.Parameters, c)
			if err != nil {
				return result, err
			}
			result.PrimaryFirst = first
			block(wrong)
			if first && args.Version != "" && args.Version != in.ReleaseName() {
				block("cannot both upgrade PostgreSQL and lower a limit such as " +
					"max_connections in one rollout: an upgrade starts with the standbys, " +
					"but a limit must be lowered on the primary first; change them separately")
			}
			if first && wrong == "" && len(in.Replicas) > 0 {
				untried, err := k.settings.OtherRestartParameters(ctx, c, args.Parameters)
				if err != nil {
					return result, err
				}
				result.Blockers = append(result.Blockers, report.List("cannot change %s and lower a limit "+
					"such as max_connections in the same rollout: the primary would restart first, and "+
					"would stay down if the change prevents its start; change them separately", untried)...)
			}
		}
	}
	if args.Epoch > 0 {
		if _, err := st.Promote(args.Epoch); err != nil {
			block(err.Error())
		}
		if err := server.CheckPromotable(st, in); err != nil {
			block(err.Error())
		}
		if in.Replica && !in.IsStreaming() && !args.Alone {
			block("the standby is not connected to a primary")
		}
		if in.Replica && st.From != "" && !args.Alone { // in a failover, any primary beats none
			blockers, err := k.switchoverBlockers(ctx, st, c, args)
			if err != nil {
				return result, err
			}
			result.Blockers = append(result.Blockers, blockers...)
		}
	}
	return result, nil
}

// CheckStopped returns why a server that accepts no sessions could not start with another
// version or other parameters. Missing or damaged data are no blocker: a clone replaces them.
func (k *Checker) CheckStopped(ctx context.Context, args model.Args) (result model.Result, err error) {
	if at, err := k.data.EndOfWAL(); err == nil {
		result.Position, result.History = uint64(at.LSN), at.History()
	}
	if why := otherMajor(k.data.Major(), versionNumber(args)); why != "" {
		result.Blockers = []string{why}
	} else if result.Blockers, err = k.CheckParameters(ctx, args, true); err == nil && len(result.Blockers) == 0 {
		result.Blockers, err = k.CheckAgainstData(ctx, nil, args)
	}
	return result, err
}

// CheckPromotionFromDisk answers a promotion's preflight from the disk, for a server that is down.
func (k *Checker) CheckPromotionFromDisk(
	ctx context.Context, st datadir.State, args model.Args,
) (model.Result, error) {
	at, err := k.data.EndOfWAL()
	if err != nil {
		return model.Result{Blockers: []string{
			"the server is down and its last LSN cannot be determined: " + err.Error()}}, nil
	}
	result := model.Result{Position: uint64(at.LSN), History: at.History()}
	if st.Blank == at.System {
		result.Blockers = append(result.Blockers, datadir.ErrNoData.Error())
	}
	if args.Epoch > 0 {
		if _, err := st.Promote(args.Epoch); err != nil {
			result.Blockers = append(result.Blockers, err.Error())
		}
		if err := k.data.AdmitStart(st); err != nil {
			result.Blockers = append(result.Blockers, err.Error())
		}
		if !args.Alone {
			result.Blockers = append(result.Blockers, postmaster.ErrNotRunning.Error())
		}
	}
	return result, nil
}

// versionNumber returns the requested version. For a package release that is the package's version,
// whatever the release is called in the desired state.
func versionNumber(args model.Args) string {
	if args.Release == nil || args.Release.Package == nil {
		return args.Version
	}
	version := args.Release.Package.Version
	return version[strings.Index(version, ":")+1:] // strip the package epoch
}

// otherMajor returns why next cannot replace now if their major versions differ, or "". A release
// whose name is not a version number is accepted.
func otherMajor(now, next string) string {
	var a, b int
	if n, _ := fmt.Sscanf(now, "%d", &a); n < 1 {
		return ""
	}
	if n, _ := fmt.Sscanf(next, "%d.", &b); n < 1 || a == b {
		return ""
	}
	remedy := fmt.Sprintf(`a major upgrade needs the running version to be rolled out first, under a name that begins with "%d."`, a)
	if b < a {
		remedy = "only `ferryman rollout undo`, while a major upgrade has its reserve, leads to a lower version"
	} else if !strings.HasPrefix(next, fmt.Sprint(b, ".")) { // such as 19rc1
		remedy = fmt.Sprintf(`a major upgrade needs a version that begins with "%d."; offer a beta or release `+
			`candidate as a tarball under such a name`, b)
	}
	return fmt.Sprintf("PostgreSQL %d cannot open a data directory of version %d; %s", b, a, remedy)
}

// CheckFailover answers the preflight of a failover, from the disk if the server gives no session.
func (k *Checker) CheckFailover(ctx context.Context, args model.Args) (model.Result, error) {
	p, err := k.data.Postmaster()
	var c *session.Client
	var in session.Info
	if p != nil && !p.IsLingering() {
		c, in, err = k.monitor.AwaitPosition(ctx, p, ctx.Err)
	}
	if err != nil {
		return model.Result{}, err
	}
	if c != nil {
		defer c.Close()
	}
	st, err := k.data.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	if c == nil {
		return k.CheckPromotionFromDisk(ctx, st, args)
	}
	return k.CheckRunning(ctx, st, c, in, args)
}
