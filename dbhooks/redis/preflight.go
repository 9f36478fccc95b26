package redis

import (
	"context"
	"fmt"
	"maps"

	"ferryman/model"
)

// preflight reports the offset of applied data: on a replica, master_repl_offset advances with
// slave_repl_offset after each executed command. The replica sends the same offset in REPLCONF ACK,
// which is all that WAIT counts. The position therefore covers every write acknowledged on this
// replica's confirmation, even if the link is down. A partly received command or transaction was
// never confirmed, and Redis discards it when the link closes.
func (e *server) preflight(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	result := model.Result{Position: in.position(), History: in.history()}
	program := in["executable"]
	newVersion := args.Version != "" && args.Version != in.version()
	if newVersion {
		program = e.stagedProgram(args)
		checkFormats(&result, in.build(), e.requestedBuild(ctx, args))
	}
	if args.Epoch > 0 {
		result.Blockers = append(result.Blockers, e.promotionBlockers(ctx, st, in, args)...)
		return result, nil
	}
	wrong, err := e.startBlockers(ctx, program, args.Parameters)
	if result.Blockers = append(result.Blockers, wrong...); err != nil || len(result.Blockers) > 0 {
		return result, err
	}
	// New parameters rarely need a restart, and may be an urgent fix. With the same ones, a restart
	// is all that can be meant.
	current, err := e.parameters()
	if err == nil && in.master() && !st.Fenced && (newVersion || maps.Equal(current, args.Parameters)) {
		// Status warns of users that cannot be compared.
		result.Blockers, _ = e.unsavedUsers(ctx, e.client, in["executable"], args.Parameters)
	}
	return result, err
}

// preflightStopped checks a version and parameters against the files of a stopped server.
func (e *Engine) preflightStopped(ctx context.Context, args model.Args) (result model.Result, err error) {
	if args.Version != "" && e.hasFiles() {
		writer, err := e.buildOnDisk(args.Parameters)
		if err != nil {
			result.Blockers = []string{fmt.Sprintf("cannot determine whether version %s can load the data in %s: "+
				"%v; on a replica, run `ferryman reinit`", args.Version, e.cfg.Dir, err)}
		}
		checkFormats(&result, writer, e.requestedBuild(ctx, args))
	}
	wrong, err := e.startBlockers(ctx, e.stagedProgram(args), args.Parameters)
	result.Blockers = append(result.Blockers, wrong...)
	return result, err
}

// stagedProgram returns the server of the requested release, or "" if it is not on this host.
func (e *Engine) stagedProgram(args model.Args) string {
	if args.Home == "" && args.Version != "" {
		return ""
	}
	program, _ := e.program(args.Home) // a start reports the error
	return program
}

// promotionBlockers returns why the server should not become the primary of args.Epoch.
func (e *server) promotionBlockers(ctx context.Context, st state, in info, args model.Args) (blockers []string) {
	if _, err := st.Promote(args.Epoch); err != nil {
		blockers = append(blockers, err.Error())
	}
	if err := e.promotable(st, in); err != nil {
		blockers = append(blockers, err.Error())
	}
	if args.Alone {
		return blockers
	}
	if !in.master() && !in.streaming() {
		blockers = append(blockers, "the replica is not connected to a primary")
	}
	blockers = append(blockers, e.switchoverBlockers(ctx, in)...)
	if e.writesInitialAOF(in) {
		blockers = append(blockers, "Redis "+writesLog)
	}
	return blockers
}
