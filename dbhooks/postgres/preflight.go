package postgres

import (
	"context"
	"fmt"
	"strings"

	"ferryman"
)

// preflight returns the blockers for a promotion, a version change or a parameter change.
func (e *Engine) preflight(ctx context.Context, st state, c *client, in info, args ferryman.Args) (ferryman.Result, error) {
	result := ferryman.Result{Position: uint64(in.at), History: in.place().history()}
	block := func(why string) {
		if why != "" {
			result.Blockers = append(result.Blockers, why)
		}
	}
	if !in.Replica && !args.Alone {
		if err := e.findUnreplicated(ctx, c, 0); err != nil {
			return result, err
		}
	}
	block(otherMajor(in.number(), numbered(args)))
	if args.Epoch == 0 && len(result.Blockers) == 0 {
		wrong, err := e.check(ctx, args)
		if err != nil {
			return result, err
		}
		if len(wrong) == 0 {
			if wrong, err = e.checkAgainstData(ctx, c, args); err != nil {
				return result, err
			}
		}
		result.Blockers = append(result.Blockers, wrong...)
		if len(wrong) == 0 && !in.Upstream { // the primary's values determine the order
			first, wrong, err := e.order(ctx, args.Home, args.Parameters, c)
			if err != nil {
				return result, err
			}
			result.PrimaryFirst = first
			block(wrong)
			if first && args.Version != "" && args.Version != in.version() {
				block("cannot both upgrade PostgreSQL and lower a limit such as " +
					"max_connections in one rollout: an upgrade starts with the standbys, " +
					"but a limit must be lowered on the primary first; change them separately")
			}
			if first && wrong == "" && len(in.Replicas) > 0 {
				untried, err := e.otherRestartParameters(ctx, c, args.Parameters)
				if err != nil {
					return result, err
				}
				result.Blockers = append(result.Blockers, finding("cannot change %s and lower a limit "+
					"such as max_connections in the same rollout: the primary would restart first, and "+
					"would stay down if the change prevents its start; change them separately", untried)...)
			}
		}
	}
	if args.Epoch > 0 {
		if _, err := st.Promote(args.Epoch); err != nil {
			block(err.Error())
		}
		if err := promotable(st, in); err != nil {
			block(err.Error())
		}
		if in.Replica && !in.streams() && !args.Alone {
			block("the standby is not connected to a primary")
		}
		if in.Replica && st.From != "" && !args.Alone { // in a failover, any primary beats none
			blockers, err := e.switchoverBlockers(ctx, st, c, args)
			if err != nil {
				return result, err
			}
			result.Blockers = append(result.Blockers, blockers...)
		}
	}
	return result, nil
}

// preflightStopped returns why a server that accepts no sessions could not start with another
// version or other parameters. Missing or damaged data are no blocker: a clone replaces them.
func (e *Engine) preflightStopped(ctx context.Context, args ferryman.Args) (result ferryman.Result, err error) {
	if at, err := e.held(ctx); err == nil {
		result.Position, result.History = uint64(at.at), at.history()
	}
	if why := otherMajor(e.major(), numbered(args)); why != "" {
		result.Blockers = []string{why}
	} else if result.Blockers, err = e.check(ctx, args); err == nil && len(result.Blockers) == 0 {
		result.Blockers, err = e.checkAgainstData(ctx, nil, args)
	}
	return result, err
}

// preflightDown answers a promotion's preflight from the disk, for a server that is down.
func (e *Engine) preflightDown(ctx context.Context, st state, args ferryman.Args) (ferryman.Result, error) {
	at, err := e.held(ctx)
	if err != nil {
		return ferryman.Result{Blockers: []string{
			"the server is down and its last LSN cannot be determined: " + err.Error()}}, nil
	}
	result := ferryman.Result{Position: uint64(at.at), History: at.history()}
	if st.Blank == at.system {
		result.Blockers = append(result.Blockers, errNoData.Error())
	}
	if args.Epoch > 0 {
		if _, err := st.Promote(args.Epoch); err != nil {
			result.Blockers = append(result.Blockers, err.Error())
		}
		if !args.Alone {
			result.Blockers = append(result.Blockers, errNotRunning.Error())
		}
	}
	return result, nil
}

// numbered returns the requested version. For a package release that is the package's version,
// whatever the release is called in the desired state.
func numbered(args ferryman.Args) string {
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
	return fmt.Sprintf("PostgreSQL %d cannot open a data directory of version %d; "+
		"create a new cluster with version %[1]d and migrate with pg_dump or logical replication", b, a)
}
