package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/option"
)

// DirCheck finds the directories in which a data node writes, and checks them.
type DirCheck struct {
	*Node

	// Sandbox is Read and ListFiles is ShowFiles, except in tests.
	Sandbox   func(ctx context.Context, unit string) (Sandbox, error)
	ListFiles func(ctx context.Context, v local.Snapshot, home string) ([]string, error)
}

// directory is a directory without which a data node exits at its start.
type directory struct {
	purpose string
	Path    string
	creates int // how many of its levels NDB creates if they are missing
}

// ParameterDirs returns the directories that the parameters of data node id name.
func (d *DirCheck) ParameterDirs(own configini.Params, id int) (dirs []directory) {
	add := func(name, below string, creates int) bool {
		path, _ := own.Get(name)
		if path == "" {
			return false
		}
		if !filepath.IsAbs(path) {
			path = d.Path(path)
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

// FileDirs returns the directories of those undo and data files that have absolute names.
func FileDirs(files []string) (dirs []directory) {
	for _, file := range files {
		dir := filepath.Dir(file)
		if filepath.IsAbs(file) && !slices.ContainsFunc(dirs, func(o directory) bool { return o.Path == dir }) {
			dirs = append(dirs, directory{"the Disk Data file " + filepath.Base(file), dir, math.MaxInt})
		}
	}
	return dirs
}

// InitialFiles returns the undo and data files that the first start of a cluster creates. The
// parameters look like "name=LG; undo1.log:250M; undo2.log:150M".
func InitialFiles(own configini.Params) (files []string) {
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

// CheckDirs returns the first directory that the data node cannot use or, failing that, the first
// that cannot be checked.
func (d *DirCheck) CheckDirs(ctx context.Context, dirs []directory) (doubt error) {
	if len(dirs) == 0 {
		return nil
	}
	b, err := d.Sandbox(ctx, d.Cfg.Extra[option.KeyUnit])
	if err != nil {
		return fmt.Errorf("the data node's directories %w: %w", ErrUnverifiable, err)
	}
	for _, dir := range dirs {
		if err := b.Check(dir.Path, dir.creates); err != nil {
			err = fmt.Errorf("the directory for %s, %s, %w", dir.purpose, dir.Path, err)
			if !errors.Is(err, ErrUnverifiable) {
				return err
			}
			doubt = cmp.Or(doubt, err)
		}
	}
	return doubt
}

// CheckOwnDirs fails if one of the parameters' directories is known to be unusable. A mere doubt
// must not block a restart or a repair.
func (d *DirCheck) CheckOwnDirs(ctx context.Context, v local.Snapshot, own configini.Params) error {
	if v.Topology == nil || v.Topology.Adopted { // the node may have settings of its own
		config, _ := d.Cluster.ConfigAt(ctx, v.ManagementAddrs()...)
		own = config.Nodes[d.ID(v)]
	}
	if err := d.CheckDirs(ctx, d.ParameterDirs(own, d.ID(v))); !errors.Is(err, ErrUnverifiable) {
		return err
	}
	return nil
}

// checkNewDirs fails unless the directories that the node has not used yet are known to be usable.
func (d *DirCheck) checkNewDirs(ctx context.Context, v local.Snapshot, own configini.Params) error {
	if v.Launch.ID == 0 { // it is being adopted with these parameters
		return nil
	}
	used := d.ParameterDirs(v.Launch.Data(), d.ID(v))
	return d.CheckDirs(ctx, slices.DeleteFunc(d.ParameterDirs(own, d.ID(v)), func(dir directory) bool {
		return slices.Contains(used, dir)
	}))
}

// ShowFiles returns the names of the cluster's undo and data files. ndbinfo_select_all cannot read
// ndbinfo.files, and the cluster need not have an SQL node.
func (d *DirCheck) ShowFiles(ctx context.Context, v local.Snapshot, home string) ([]string, error) {
	out, err := d.ShowTables(ctx, v, home)
	if err != nil {
		return nil, fmt.Errorf("cannot list the cluster's Disk Data files: %w", err)
	}
	return ndbinfo.ParseDictionary(out).DiskDataFiles(), nil
}

// ShowTables returns the output of ndb_show_tables --parsable.
func (d *Node) ShowTables(ctx context.Context, v local.Snapshot, home string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, ndbinfo.SelectTimeout)
	defer cancel()
	program, err := d.Programs.Tool(home, "ndb_show_tables")
	if err == nil { // a spare gets its first certificate here
		err = cmp.Or(d.Certs.Require(v), d.WriteOptions(nil))
	}
	if err != nil {
		return "", err
	}
	out, err := binaries.Run(ctx, program, d.DefaultsFlag(), "--ndb-connectstring="+v.ConnectString(),
		"--connect-retries=1", "--connect-retry-delay=1", "--parsable")
	if err == nil && !ndbinfo.ParseDictionary(out).Has("SystemTable") {
		err = fmt.Errorf("unexpected output of ndb_show_tables: %.200q", out)
	}
	if err != nil {
		return "", fmt.Errorf("%w; this host must reach the management and data nodes, and needs a free [api] slot", err)
	}
	return out, nil
}
