package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/host/diskspace"
	"ferryman/model"
)

// copyingFile marks a data node that started empty and is copying the data from its group. The
// node's files are incomplete until it is seen STARTED, which removes the mark.
const copyingFile = "ferryman-copying"

// fileSystemParent returns the directory that contains ndb_ID_fs.
func (d *dataNode) fileSystemParent(v snapshot) string {
	if filepath.IsAbs(v.launch.FileSystem) {
		return v.launch.FileSystem
	}
	return d.path(v.launch.FileSystem)
}

func (d *dataNode) fileSystem(v snapshot, id int) string {
	return filepath.Join(d.fileSystemParent(v), fmt.Sprintf("ndb_%d_fs", id))
}

var nodeFile = regexp.MustCompile(`^ndb_(\d+)(_fs|\.pid)$`)

// idOnDisk returns the node ID in the names of the data directory's files, or 0 unless there is
// exactly one.
func (d *dataNode) idOnDisk() int {
	entries, _ := os.ReadDir(d.cfg.Dir)
	ids := map[string]bool{}
	for _, entry := range entries {
		if m := nodeFile.FindStringSubmatch(entry.Name()); m != nil {
			ids[m[1]] = true
		}
	}
	if len(ids) != 1 {
		return 0
	}
	id, _ := strconv.Atoi(slices.Collect(maps.Keys(ids))[0])
	return id
}

// hasData reports whether the node has a sysfile, from which NDB begins a recovery.
func (d *dataNode) hasData(v snapshot, id int) bool {
	return slices.ContainsFunc(d.sysfiles(v, id), exists)
}

// sysfiles returns the paths of both copies of NDB's sysfile, which global checkpoints rewrite.
func (d *dataNode) sysfiles(v snapshot, id int) []string {
	dir := d.fileSystem(v, id)
	return []string{dir + "/D1/DBDIH/P0.sysfile", dir + "/D2/DBDIH/P0.sysfile"}
}

// prepareFiles refuses a start that could create an empty database in place of a lost one. It also
// refuses a start on a full disk, unless no other node of the group is running.
func (d *dataNode) prepareFiles(ctx context.Context, v snapshot) error {
	id := v.self.ID
	if why := whyFull(diskOf(d.fileSystemParent(v))); why != "" && d.requirePeer(ctx, v, mgm.Started) == nil {
		return blocked(why)
	}
	if d.hasData(v, id) && d.initialChanged(v) {
		return blocked(d.whyUnusable(v, id) + "; " + d.initialRestartAdvice(v))
	}
	empty := !d.hasData(v, id) || exists(d.path(copyingFile))
	if !empty || !v.topology.Created || !v.topology.GroupExists(v.self.Group) {
		return nil
	}
	// After an outage, a starting peer waits for this node, whose lost files may have been newer.
	// Starting empty would end that wait, which is safe only if this node had an unfinished copy.
	states := []mgm.State{mgm.Started}
	if exists(d.path(copyingFile)) {
		states = append(states, mgm.Starting)
	}
	if err := d.requirePeer(ctx, v, states...); err != nil {
		return blocked(fmt.Sprintf("data node %d has no complete copy of its data in %s, and %v; mount its "+
			"volume, start another data node of that group (with `ferryman partial-start` if it is waiting), "+
			"or restore a backup into a new cluster if all copies are lost", id, d.fileSystemParent(v), err))
	}
	return d.writeFile(copyingFile, nil)
}

// initialRestartAdvice says how to bring up a node whose files do not fit its parameters, and whose
// group has no running node to copy from.
func (d *dataNode) initialRestartAdvice(v snapshot) string {
	if exists(d.path(copyingFile)) {
		return "this node's files are incomplete after an interrupted initial restart; if its node group is down, move " +
			d.fileSystem(v, v.self.ID) + " away"
	}
	return "if the group is down, roll back to the previous parameters"
}

// requirePeer returns nil if another data node of the group is in one of the given states.
func (d *dataNode) requirePeer(ctx context.Context, v snapshot, states ...mgm.State) error {
	for _, p := range v.topology.OfRole(RoleData) {
		if p.Group != v.self.Group || p.ID == v.self.ID {
			continue
		}
		status, err := d.clusterStatus(ctx, v.managementAddrs(), p.ID)
		if err != nil {
			return fmt.Errorf("the state of node group %s is unknown (%w)", p.Group, err)
		}
		if n, _ := status.Node(p.ID); slices.Contains(states, n.State) {
			return nil
		}
	}
	return fmt.Errorf("no other data node of node group %s has started", v.self.Group)
}

func (d *dataNode) initialChanged(v snapshot) bool {
	return v.launch.ID != 0 && !maps.EqualFunc(v.launch.Initial, v.stored.Initial, configini.SameValue)
}

// whyUnusable returns why a stopped data node cannot start from its files, or "".
func (d *dataNode) whyUnusable(v snapshot, id int) string {
	switch failure := d.lastFailure(v, id); {
	case !exists(d.fileSystem(v, id)):
	case d.hasData(v, id) && d.initialChanged(v):
		return "the new parameters require an initial restart, in which the data node copies all data " +
			"from the other members of its node group"
	case failure.blamesFiles():
		return "the data node's files are damaged: " + failure.String()
	case failure.code != 0 && d.failures(v, id).suggestsDamage() && d.mayTryNewFiles(v, id):
		return "the data node's files may be damaged, because every start fails: " + failure.String()
	}
	return ""
}

// mayTryNewFiles reports whether files that may be damaged can be replaced. That needs disk space
// for the old and the new files, and is tried only once: no files may be preserved yet.
func (d *dataNode) mayTryNewFiles(v snapshot, id int) bool {
	own := model.ParametersOf(v.stored.Parameters, RoleData)
	return len(d.preserved(v, id)) == 0 && d.checkRoomToReplace(v, files.SizeOf(d.fileSystem(v, id)), own) == nil
}

// checkRoomToReplace fails unless the disk can hold new files beside old ones of the given size.
// The redo log is not copied, and its size may change.
func (d *dataNode) checkRoomToReplace(v snapshot, size model.Bytes, own configini.Params) error {
	oldRedo := d.redoSize(model.ParametersOf(v.launch.Parameters, RoleData))
	return checkFreeSpace(d.fileSystemParent(v), max(0, size-oldRedo)+d.redoSize(own)+minFreeSpace)
}

// checkFreeSpace fails unless dir has the space for files that replace preserved ones.
func checkFreeSpace(dir string, need model.Bytes) error {
	// Round need, so that the message, which may appear in the status, does not keep changing.
	if disk := diskOf(dir); disk != nil && disk.Free < need {
		return fmt.Errorf("the old files are preserved, so %s needs %s of free space but has %s; free some, "+
			"and see `ferryman set-aside`", dir, (need | (16<<20 - 1) + 1).Human(), disk.Free.Human())
	}
	return nil
}

// whyCannotClone returns why the running node could not be restarted with empty files on this host,
// such as a lack of disk space, or "".
func (d *dataNode) whyCannotClone(v snapshot) string {
	own := model.ParametersOf(v.stored.Parameters, RoleData)
	v.process = process{} // the checks are more lenient with a node that is running
	if err := cmp.Or(d.checkRoomToReplace(v, d.seen.Load().size, own), d.checkStart(v, own)); err != nil {
		return "the data node's files cannot be replaced: " + err.Error()
	}
	return ""
}

// preserveFiles moves a stopped node's file system aside, so that the next start copies the data
// from its group. It is the only initial restart that Ferryman performs.
func (d *dataNode) preserveFiles(ctx context.Context, requested bool) (model.Result, error) {
	v, err := d.stoppedSnapshot()
	dir := d.fileSystem(v, v.self.ID)
	if err != nil || !exists(dir) {
		return model.Result{}, err
	}
	own := model.ParametersOf(v.stored.Parameters, RoleData)
	// The required space is an estimate, so a node whose files are unusable anyway may still try.
	usable := requested && d.whyUnusable(v, v.self.ID) == "" || d.initialChanged(v) && !exists(d.path(copyingFile))
	if err := d.checkRoomToReplace(v, files.SizeOf(dir), own); err != nil && usable {
		return model.Result{}, blocked(fmt.Sprintf("the files in %s were not replaced: %v", dir, err))
	}
	if err := d.requirePeer(ctx, v, mgm.Started); err != nil {
		return model.Result{}, blocked(fmt.Sprintf("the files in %s were not replaced, because they may be the last copy of "+
			"the data: %v; start another data node of that group, or restore a "+
			"backup into a new cluster", dir, err))
	}
	if err := cmp.Or(d.checkStart(v, own), d.checkOwnDirs(ctx, v, own)); err != nil {
		return model.Result{}, blocked(fmt.Sprintf("the files in %s were not replaced, because the data "+
			"node could not start: %v", dir, err))
	}
	result, err := preserve(dir)
	if err == nil {
		_ = d.writeFile(copyingFile, nil) // the start writes it too, unless the peer has failed by then
	}
	return result, err
}

func (d *dataNode) preserved(v snapshot, id int) []model.Aside {
	return listPreserved(&d.preservedDirs, d.fileSystem(v, id))
}

// diskOf returns nil if the directory's file system cannot be examined.
func diskOf(dir string) *model.Disk {
	free, size, err := diskspace.Of(dir)
	if err != nil {
		return nil
	}
	const unit = 16 << 20 // rounded, so that the status does not keep changing
	return &model.Disk{Path: dir, Free: model.Bytes(free - free%unit), Size: model.Bytes(size - size%unit)}
}

// whyFull returns "" unless a disk from diskOf has practically no free space.
func whyFull(disk *model.Disk) string {
	if disk == nil || disk.Size == 0 || disk.Free > 0 {
		return ""
	}
	return "the disk of " + disk.Path + " is full; free some space"
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
