package ndb

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/internal/host/glob"
	"ferryman/model"
)

// This file finds the directories in which a data node writes, and checks them.

// directory is a directory without which a data node exits at its start.
type directory struct {
	purpose string
	path    string
	creates int // how many of its levels NDB creates if they are missing
}

// parameterDirs returns the directories that the parameters of data node id name.
func (d *dataNode) parameterDirs(own configini.Params, id int) (dirs []directory) {
	add := func(name, below string, creates int) bool {
		path, _ := own.Get(name)
		if path == "" {
			return false
		}
		if !filepath.IsAbs(path) {
			path = d.path(path)
		}
		if info, err := os.Stat(filepath.Join(path, below)); below != "" && err == nil && info.IsDir() {
			path = filepath.Join(path, below) // NDB then writes nothing above it
		}
		dirs = append(dirs, directory{name, path, creates})
		return true
	}
	add("FileSystemPath", "", 0)
	add("BackupDataDir", "", 0)
	below := fmt.Sprintf("ndb_%d_fs", id)
	if data, undo := add("FileSystemPathDataFiles", below, 1), add("FileSystemPathUndoFiles", below, 1); !data || !undo {
		add("FileSystemPathDD", below, 1)
	}
	return dirs
}

// fileDirs returns the directories of those undo and data files that have absolute names.
func fileDirs(files []string) (dirs []directory) {
	for _, file := range files {
		dir := filepath.Dir(file)
		if filepath.IsAbs(file) && !slices.ContainsFunc(dirs, func(o directory) bool { return o.path == dir }) {
			dirs = append(dirs, directory{"the Disk Data file " + filepath.Base(file), dir, math.MaxInt})
		}
	}
	return dirs
}

// initialFiles returns the undo and data files that the first start of a cluster creates. The
// parameters look like "name=LG; undo1.log:250M; undo2.log:150M".
func initialFiles(own configini.Params) (files []string) {
	for _, name := range []string{"InitialLogFileGroup", "InitialTablespace"} {
		value, _ := own.Get(name)
		for item := range strings.SplitSeq(value, ";") {
			if file, _, sized := strings.Cut(item, ":"); sized {
				files = append(files, strings.TrimSpace(file))
			}
		}
	}
	return files
}

// checkDirs returns the first directory that the data node cannot use or, failing that, the first
// that cannot be checked.
func (d *dataNode) checkDirs(ctx context.Context, dirs []directory) (doubt error) {
	if len(dirs) == 0 {
		return nil
	}
	b, err := d.sandbox(ctx, d.cfg.Extra[keyUnit])
	if err != nil {
		return fmt.Errorf("the data node's directories %w: %w", errUnverifiable, err)
	}
	for _, dir := range dirs {
		if err := b.check(dir.path, dir.creates); err != nil {
			err = fmt.Errorf("the directory for %s, %s, %w", dir.purpose, dir.path, err)
			if !errors.Is(err, errUnverifiable) {
				return err
			}
			doubt = cmp.Or(doubt, err)
		}
	}
	return doubt
}

// checkOwnDirs fails if one of the parameters' directories is known to be unusable. A mere doubt
// must not block a restart or a repair.
func (d *dataNode) checkOwnDirs(ctx context.Context, v snapshot, own configini.Params) error {
	if v.topology == nil || v.topology.Adopted { // the node may have settings of its own
		config, _ := d.configAt(ctx, v.managementAddrs()...)
		own = config.Nodes[d.id(v)]
	}
	if err := d.checkDirs(ctx, d.parameterDirs(own, d.id(v))); !errors.Is(err, errUnverifiable) {
		return err
	}
	return nil
}

// checkNewDirs fails unless the directories that the node has not used yet are known to be usable.
func (d *dataNode) checkNewDirs(ctx context.Context, v snapshot, own configini.Params) error {
	if v.launch.ID == 0 { // it is being adopted with these parameters
		return nil
	}
	used := d.parameterDirs(model.ParametersOf(v.launch.Parameters, RoleData), d.id(v))
	return d.checkDirs(ctx, slices.DeleteFunc(d.parameterDirs(own, d.id(v)), func(dir directory) bool {
		return slices.Contains(used, dir)
	}))
}

// checkSpare is the preflight of a service that may be given a data node. Its blockers can hold up
// a repair, so they include only what would make the start fail. It fails if the answer is unknown.
func (d *dataNode) checkSpare(ctx context.Context, v snapshot, args model.Args) (model.Result, error) {
	own := model.ParametersOf(args.Parameters, RoleData)
	created := v.topology != nil && v.topology.Created
	refusal := cmp.Or(d.checkStart(v, own), d.checkRedoLog(v, own), d.checkProgram(ctx, args))
	files, doubt := initialFiles(own), error(nil)
	if created && refusal == nil {
		files, doubt = d.listFiles(ctx, v, args.Home)
	}
	if dirs := fileDirs(files); created && len(dirs) > 0 {
		refusal = cmp.Or(refusal, d.checkAloneOnHost(v, dirs[0]))
	}
	dirs := slices.Concat([]directory{{"data_dir", d.cfg.Dir, 0}}, d.parameterDirs(own, 0), fileDirs(files))
	if err := d.checkDirs(ctx, dirs); errors.Is(err, errUnverifiable) {
		doubt = cmp.Or(doubt, err)
	} else {
		refusal = cmp.Or(refusal, err)
	}
	if refusal != nil && ctx.Err() == nil {
		return model.Result{Blockers: []string{refusal.Error()}}, nil
	}
	return model.Result{}, cmp.Or(ctx.Err(), doubt)
}

// checkProgram fails if the server does not run on this host. A package is installed only later.
func (d *dataNode) checkProgram(ctx context.Context, args model.Args) error {
	if args.Home == "" && args.Version != "" {
		return nil
	}
	program, err := d.server(args.Home)
	if err == nil {
		_, err = programVersion(ctx, program)
	}
	return err
}

// checkAloneOnHost fails if a new data node would overwrite the files of a running one in dir.
func (d *dataNode) checkAloneOnHost(v snapshot, dir directory) error {
	for _, p := range v.topology.OfRole(RoleData) {
		if p.Address != d.cfg.Address && hostOf(p.Address) == hostOf(d.cfg.Address) {
			return fmt.Errorf("%s in %s has an absolute name, so it would be shared with data node %d on this "+
				"host; use another host", dir.purpose, dir.path, p.ID)
		}
	}
	return nil
}

// showFiles returns the names of the cluster's undo and data files. ndbinfo_select_all cannot read
// ndbinfo.files, and the cluster need not have an SQL node.
func (d *dataNode) showFiles(ctx context.Context, v snapshot, home string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, selectTimeout)
	defer cancel()
	program, err := d.tool(home, "ndb_show_tables")
	if err == nil {
		err = d.writeOptions(nil)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the cluster's Disk Data files: %w", err)
	}
	out, err := run(ctx, program, d.defaultsFlag(), "--ndb-connectstring="+v.connectString(),
		"--connect-retries=1", "--connect-retry-delay=1", "--parsable")
	files, listed := parseFiles(out)
	if err == nil && !listed {
		err = fmt.Errorf("unexpected output of ndb_show_tables: %.200q", out)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the cluster's Disk Data files (%w); this host must reach the "+
			"management and data nodes, and needs a free [api] slot", err)
	}
	return files, nil
}

// parseFiles reads the output of ndb_show_tables. listed is false unless it has NDB's own tables.
func parseFiles(out string) (files []string, listed bool) {
	const kind, name = 1, 6
	for line := range strings.Lines(out) {
		switch fields := strings.SplitN(strings.TrimSuffix(line, "\n"), "\t", name+1); {
		case len(fields) <= name:
		case fields[kind] == "'SystemTable'":
			listed = true
		case fields[kind] == "'Datafile'", fields[kind] == "'Undofile'":
			files = append(files, strings.TrimSuffix(strings.TrimPrefix(fields[name], "'"), "'"))
		}
	}
	slices.Sort(files)
	return files, listed
}

// pathDiagnosis is what explainPaths has found about the process that was started at launch.
type pathDiagnosis struct {
	launch time.Time
	text   string
}

// explainPaths names the directory behind a failure, because NDB's message does not. It returns a
// suffix for that message, or "".
func (d *dataNode) explainPaths(v snapshot, id int, f failure) string {
	const schemaNotRestored, invalidPath = 2355, 2805
	if f.code != schemaNotRestored && f.code != invalidPath {
		return ""
	}
	if known := d.diagnosis.Load(); known != nil && known.launch.Equal(v.launch.At) {
		return known.text
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second) // Status may be waiting
	defer cancel()
	own := model.ParametersOf(v.launch.Parameters, RoleData)
	dirs := d.parameterDirs(own, id)
	if f.code == schemaNotRestored {
		dirs = append(fileDirs(append(dictionaryFiles(d.fileSystem(v, id)), initialFiles(own)...)), dirs...)
	}
	var text string
	if err := d.checkDirs(ctx, dirs); err != nil && !errors.Is(err, errUnverifiable) {
		text = " (" + err.Error() + ")"
	} else if len(dirs) > 0 {
		var paths []string
		for _, dir := range dirs {
			paths = append(paths, dir.path)
		}
		text = " (check the files, permissions and free space in " + strings.Join(paths, ", ") + ")"
	}
	d.diagnosis.Store(&pathDiagnosis{v.launch.At, text})
	return text
}

// dictionaryFiles returns the undo and data files in a node's copy of the dictionary, which is
// available while the cluster is down. The format is undocumented, so only messages rely on it.
func dictionaryFiles(fileSystem string) (files []string) {
	const nameKey, lengthSize = "\x00\x01\x00\x64", 4
	objects, _ := glob.In(fileSystem, "D1/DBDICT/T*/S0.TableList")
	for _, object := range objects {
		f, err := os.Open(object)
		if err != nil {
			continue
		}
		head, _ := io.ReadAll(io.LimitReader(f, 1024))
		_ = f.Close()
		if _, value, found := bytes.Cut(head, []byte(nameKey)); found && len(value) > lengthSize {
			name, _, _ := bytes.Cut(value[lengthSize:], []byte{0})
			files = append(files, string(name))
		}
	}
	return files
}
