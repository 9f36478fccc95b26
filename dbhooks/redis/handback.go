package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks"
	"ferryman/internal/engines/handback"
)

// PlanHandBack implements handback.Engine. The server gets one file with the directives of its next
// start under Ferryman, except that it keeps its role.
func (e *Engine) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	db, err := e.session(ctx)
	if err != nil {
		return fmt.Errorf("cannot query Redis: %w; it must be running", err)
	}
	defer db.close()
	in, err := db.readInfo(ctx)
	if err != nil {
		return err
	}
	if err := db.checkRoleToKeep(ctx, in, p); err != nil {
		return err
	}
	running := map[string]string{}
	for _, name := range []string{"logfile", "masterauth"} {
		values, err := db.client.ConfigGet(ctx, name).Result()
		if err != nil {
			return err
		}
		running[name] = values[name]
	}
	program, err := e.program(p.Home)
	if err != nil {
		return err
	}
	program = p.Program(program)
	path := configOfUnit(p.UnitCommand, program)
	var unit []directive
	if path != "" {
		if unit, err = readDirectives(path); err != nil {
			return err
		}
	} else {
		path = filepath.Join(e.cfg.Dir, "redis.conf")
		p.Start = []string{program, path}
	}
	lines, err := e.standaloneDirectives(in, running, unit)
	if err != nil {
		return err
	}
	if aof, _ := lastDirective(lines, "appendonly"); aof.value() == "no" {
		p.Note("the AOF is off: if the primary crashes and systemd restarts it, its replicas lose the same writes")
	} else if in["aof_enabled"] != "1" || e.writesInitialAOF(in) {
		p.Do("enable the AOF and wait until it is complete", e.completeAOF)
	}
	for i, d := range lines {
		isFile := slices.Contains(pathDirectives, d.name) && d.name != "loadmodule" && d.name != "tls-ca-cert-dir"
		if isFile && len(d.args) == 1 {
			lines[i].args = []string{p.Rescue(d.args[0], e.cfg.Dir)}
		} else if d.name != "dir" {
			p.Uses(d.where(), d.value())
		}
	}
	text := bytes.Replace(render(lines), []byte(header), []byte("# Written by `ferryman hand-back`.\n"), 1)
	role := "as the primary"
	if !in.master() {
		role = "as a replica of " + in.upstream()
	}
	p.Write(path, text, 0o640, "all settings, "+role)
	p.Note("until Redis restarts, CONFIG REWRITE does not update %s; after REPLICAOF, edit that file too", path)
	p.Movable = true // the server opens its files relative to its working directory
	return nil
}

// Records implements handback.Recorder.
func (e *Engine) Records() []string {
	return []string{handback.MarkerName, dbhooks.ClusterInfoFile, parametersName, pausedRoleName, marksName}
}

// checkRoleToKeep refuses a role that must not become permanent.
func (e *server) checkRoleToKeep(ctx context.Context, in info, p *handback.Plan) error {
	const remedy = "; let Ferryman repair the cluster first (see `ferryman status`)"
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil {
		return err
	}
	fenced, err := e.refusesWrites(ctx)
	others := slices.DeleteFunc(cluster.Members, func(address string) bool { return address == e.cfg.Address })
	switch {
	case err != nil:
		return err
	case in.loading():
		return errors.New("the server is still loading its dataset; try again later")
	case in.master() && fenced:
		return errors.New("this primary is fenced" + remedy)
	case in.master() && e.anotherPrimary(ctx, others):
		return errors.New("this node and another are both primaries" + remedy)
	case !in.master() && in.upstream() == "":
		return errors.New("this replica has no primary" + remedy)
	case !in.master() && !in.streaming():
		p.Note("the replication link to %s is down", in.upstream())
	}
	return nil
}

// configOfUnit returns the file from which a unit's command takes all its settings, or "" if there
// is none that can be replaced, or the command runs another program.
func configOfUnit(command, program string) string {
	args := strings.Fields(strings.TrimPrefix(command, "-"))
	if len(args) < 2 || len(args)%2 != 0 {
		return ""
	}
	for option := range slices.Chunk(args[2:], 2) {
		if option[0] != "--supervised" && option[0] != "--daemonize" {
			return ""
		}
	}
	own, _ := os.Stat(args[0])
	wanted, _ := os.Stat(program)
	path := strings.Trim(args[1], `"'`)
	if _, err := os.Stat(path); err != nil || !filepath.IsAbs(path) || !os.SameFile(own, wanted) ||
		handback.IsPurged(path) || !handback.MayWrite(path) {
		return ""
	}
	return path
}

// standaloneDirectives returns the configuration without Ferryman. unit holds the directives of the
// file that the unit's own command reads, if that command is used.
func (e *Engine) standaloneDirectives(in info, running map[string]string, unit []directive) ([]directive, error) {
	parameters, err := e.parameters()
	if err != nil {
		return nil, err
	}
	all, changes, err := e.configuration(parameters)
	if err != nil {
		return nil, err
	}
	if wrong := rejectedLines(changes); len(wrong) > 0 {
		return nil, errors.New(strings.Join(wrong, "; "))
	}
	set := func(name string, args ...string) {
		all = slices.DeleteFunc(all, func(d directive) bool { return canonicalName(d.name) == name })
		if len(args) > 0 {
			all = append(all, directive{name: name, args: args})
		}
	}
	for _, name := range []string{"daemonize", "supervised", "pidfile"} { // the unit may rely on them
		if d, ok := lastDirective(unit, name); ok {
			set(name, d.args...)
		}
	}
	log, _ := lastDirective(all, "logfile")
	set("logfile", cmp.Or(log.value(), running["logfile"]))
	if in.streaming() && running["masterauth"] != "" { // a password rotation may be incomplete
		set("masterauth", running["masterauth"])
	}
	set("appendonly", "no")
	if wantsAOF(parameters) || in["aof_enabled"] == "1" {
		set("appendonly", "yes")
	}
	set("replicaof")
	if host, port, err := net.SplitHostPort(in.upstream()); err == nil {
		set("replicaof", host, port)
	}
	// A repeated hand-back reads its own result, which must not double the lines.
	var lines []directive
	for i, d := range all {
		if !slices.ContainsFunc(all[i+1:], func(later directive) bool { return later.String() == d.String() }) {
			lines = append(lines, d)
		}
	}
	return lines, nil
}

// completeAOF must precede `appendonly yes`, with which a server without an AOF starts empty.
func (e *Engine) completeAOF(ctx context.Context) error {
	db, err := e.session(ctx)
	if err != nil {
		return err
	}
	defer db.close()
	if err := db.client.ConfigSet(ctx, "appendonly", "yes").Err(); err != nil {
		return err
	}
	return dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
		in, err := db.readInfo(ctx)
		if err == nil && in["aof_last_bgrewrite_status"] == "err" && in["aof_rewrite_in_progress"] != "1" {
			err = errors.New("the AOF could not be written; see the Redis log")
		}
		return err == nil && !e.writesInitialAOF(in), "Redis " + writesLog, err
	})
}

var _ handback.Engine = (*Engine)(nil)
