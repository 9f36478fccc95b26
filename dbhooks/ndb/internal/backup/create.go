// Package backup takes, verifies and restores native backups.
package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/datanode"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/wait"
	"ferryman/model"
)

// A native backup leaves one part on every data node. The node that runs the step opens a stream to
// each of them and sends a partRequest. Each answers with one byte once it is ready, and after the
// backup answers another byte with its part as a tar archive.

// Creator takes a native backup, and sends this node's part of one.
type Creator struct{ *datanode.Node }

// partFile records the directory of the last native backup that Ferryman started and may delete.
const partFile = "ferryman-backup.json"

type partRequest struct{ Backup, Node uint32 }

// CreateSnapshot takes a native backup, and passes on the part of every running data node.
func (d *Creator) CreateSnapshot(
	ctx context.Context, job dbhooks.BackupJob, add dbhooks.AddFile,
) (none dbhooks.Snapshot, _ error) {
	v, err := d.PlacedSnapshot()
	if err != nil {
		return none, err
	}
	client, _, err := d.Contact(ctx, v, v.Self.ID)
	if err != nil {
		return none, err
	}
	if running, err := client.RunningBackup(ctx); err != nil || running != 0 {
		return none, cmp.Or(err, fmt.Errorf("NDB backup %d is still running", running))
	}
	nodes, err := backupNodes(ctx, client)
	if err != nil {
		return none, err
	}
	id := uint32(time.Now().Unix()) // chosen here, so that the nodes can record it beforehand
	streams := map[int]io.ReadWriteCloser{}
	for _, node := range nodes {
		if streams[node], err = d.requestPart(ctx, job, v, partRequest{id, uint32(node)}); err != nil {
			return none, fmt.Errorf("data node %d cannot take part in a backup: %w", node, err)
		}
		defer streams[node].Close()
	}
	d.awaitRecreation(ctx, job, v)
	if err := d.awaitSchemaChange(ctx, job, v); err != nil {
		return none, err
	}
	if err := d.runBackup(ctx, job, client, id); err != nil {
		return none, fmt.Errorf("native backup %d failed: %w", id, err)
	}
	// A data node that started meanwhile may hold a part of the backup that would not be collected.
	if now, err := backupNodes(ctx, client); err != nil || !slices.Equal(now, nodes) {
		return none, cmp.Or(err, fmt.Errorf("the running data nodes changed from %v to %v during the backup", nodes, now))
	}
	about, err := d.summarize(ctx, client)
	if err != nil {
		return none, err
	}
	for _, node := range nodes {
		if err := receivePart(streams[node], fmt.Sprintf("node-%d/BACKUP-%d", node, id), add); err != nil {
			return none, fmt.Errorf("cannot copy the backup files of data node %d: %w", node, err)
		}
	}
	return dbhooks.Snapshot{Version: v.Launch.Version}, add(SummaryName, int64(len(about)), bytes.NewReader(about))
}

// awaitRecreation gives the SQL nodes time to recreate and publish their objects after a restore.
// Otherwise the backup that follows it would lack them.
func (d *Creator) awaitRecreation(ctx context.Context, job dbhooks.BackupJob, v local.Snapshot) {
	const patience = 2 * time.Minute
	deadline := v.Restored.Add(patience)
	if v.Incomplete { // the snapshot is older than the end of the restore
		deadline = time.Now().Add(patience)
	}
	for ok := true; ok && time.Now().Before(deadline); ok = wait.Sleep(ctx, time.Second) {
		if out, err := d.ShowTables(ctx, v, v.Launch.Home); err != nil || len(ndbinfo.ParseDictionary(out).RestoredObjects()) == 0 {
			return
		}
		job.Report(model.Work{What: "is waiting for the SQL nodes to recreate the restored accounts"})
	}
}

// awaitSchemaChange waits a while for a running schema change. NDB refuses a backup during most of
// them, but one that begins late in a REORGANIZE PARTITION stops all data nodes (error 2341). RonDB
// corrected that in 26.02.19. If ndbinfo cannot be read, the backup goes ahead.
func (d *Creator) awaitSchemaChange(ctx context.Context, job dbhooks.BackupJob, v local.Snapshot) error {
	const patience = time.Minute
	for deadline := time.Now().Add(patience); ; {
		tables, err := d.ReadTables(ctx, v, "operations", "membership") // the last must have rows
		if err != nil || ndbinfo.SchemaChange(tables[0]) == "" {
			return ctx.Err()
		}
		job.Report(model.Work{What: "is waiting for a schema change to finish"})
		if time.Now().After(deadline) || !wait.Sleep(ctx, time.Second) {
			return cmp.Or(ctx.Err(), errors.New("a schema change is running; the backup can begin once it has finished"))
		}
	}
}

// summarize returns the content of a backup's summary.
func (d *Creator) summarize(ctx context.Context, client *mgm.Client) ([]byte, error) {
	status, err := client.Status(ctx)
	if err != nil {
		return nil, err
	}
	used, _, err := memoryOfOneCopy(ctx, client, status)
	if err != nil {
		return nil, err
	}
	about := summary{Memory: used}
	if d.Product.RonDB {
		if about.Quotas, err = client.Quotas(ctx); err != nil {
			return nil, fmt.Errorf("cannot list the quotas: %w", err)
		}
	}
	return json.Marshal(about)
}

// memoryOfOneCopy adds up the DataMemory of one running member of each node group.
func memoryOfOneCopy(ctx context.Context, client *mgm.Client, status mgm.Status) (used, total model.Bytes, _ error) {
	usage, err := client.Memory(ctx)
	counted := map[int]bool{mgm.NoGroup: true}
	for _, m := range usage {
		if n, _ := status.Node(m.Node); n.State == mgm.Started && !counted[n.Group] {
			counted[n.Group] = true
			used += model.Bytes(m.DataUsed + m.IndexUsed)
			total += model.Bytes(m.DataTotal + m.IndexUsed)
		}
	}
	return used, total, err
}

// backupNodes returns the data nodes that take part in a backup.
func backupNodes(ctx context.Context, client *mgm.Client) (ids []int, err error) {
	status, err := client.Status(ctx)
	for _, n := range status.Nodes {
		if n.Type == mgm.Data && n.State == mgm.Started && n.Group != mgm.NoGroup {
			ids = append(ids, n.ID)
		}
	}
	if err == nil && len(ids) == 0 {
		err = errors.New("no data node is running")
	}
	return ids, err
}

// requestPart returns a stream to a data node that is ready for the backup.
func (d *Creator) requestPart(
	ctx context.Context, job dbhooks.BackupJob, v local.Snapshot, r partRequest,
) (io.ReadWriteCloser, error) {
	p, placed := v.Topology.ByID(int(r.Node))
	if !placed || job.Dial == nil {
		return nil, errors.New("no agent of this cluster manages that data node")
	}
	stream, err := job.Dial(ctx, p.Address)
	if err != nil {
		return nil, err
	}
	_ = binary.Write(stream, binary.BigEndian, r) // the read reports the cause
	if _, err := io.ReadFull(stream, make([]byte, 1)); err != nil {
		return nil, errors.Join(err, stream.Close())
	}
	return stream, nil
}

// runBackup waits for a native backup, and reports the size of the local part as its progress.
func (d *Creator) runBackup(ctx context.Context, job dbhooks.BackupJob, client *mgm.Client, id uint32) error {
	var dir string
	if err := d.ReadRecord(partFile, &dir); err != nil {
		return err
	}
	var reporter sync.WaitGroup
	defer reporter.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reporter.Go(func() {
		for ok := true; ok; ok = wait.Sleep(ctx, time.Second) {
			job.Report(model.Work{What: "is waiting for the NDB backup", Done: files.SizeOf(dir)})
		}
	})
	return client.StartBackup(ctx, id)
}

func receivePart(stream io.ReadWriter, folder string, add dbhooks.AddFile) error {
	_, _ = stream.Write([]byte{0}) // the read reports the cause
	found := map[string]int{}
	for files := tar.NewReader(stream); ; {
		file, err := files.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil {
			err = add(folder+"/"+file.Name, file.Size, files)
		}
		if err != nil {
			return err
		}
		found[path.Ext(file.Name)]++
	}
	// Each thread of the node writes one file of each kind.
	if n := found[".ctl"]; n == 0 || found[".Data"] != n || found[".log"] != n {
		return fmt.Errorf("the data node's backup is incomplete: it has %d control, %d data and %d log "+
			"files", n, found[".Data"], found[".log"])
	}
	_, err := io.Copy(io.Discard, stream) // which ends with the node's result
	return err
}

// ServeBackup implements dbhooks.BackupServer. It sends this node's part, and then deletes it.
func (d *Creator) ServeBackup(ctx context.Context, _ dbhooks.BackupJob, stream io.ReadWriter) error {
	var r partRequest
	if err := binary.Read(stream, binary.BigEndian, &r); err != nil {
		return err
	}
	dir, rate, err := d.preparePart(ctx, r)
	if err != nil {
		return err
	}
	signal := make([]byte, 1)
	if _, err := stream.Write(signal); err != nil {
		return err
	}
	if _, err := io.ReadFull(stream, signal); err != nil {
		return err // the backup may still be running, so the next one deletes the part
	}
	files := tar.NewWriter(&pacedWriter{ctx: ctx, to: stream, rate: rate})
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		return sendFile(files, dir, name)
	})
	if err == nil {
		err = files.Close()
	}
	if err != nil {
		err = fmt.Errorf("cannot send %s: %w", dir, err)
	}
	return errors.Join(err, d.removePart())
}

func sendFile(to *tar.Writer, dir, name string) error {
	file, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err == nil {
		err = to.WriteHeader(&tar.Header{Name: name, Size: info.Size()})
	}
	if err == nil {
		_, err = io.Copy(to, file)
	}
	return err
}

// minSendRate is NDB's default for MaxDiskWriteSpeed, the rate at which it writes a backup.
const minSendRate = 20 << 20

// pacedWriter limits the bytes per second. A copy at full speed can delay the heartbeats between
// the data nodes so much that NDB declares one of them dead.
type pacedWriter struct {
	ctx  context.Context
	to   io.Writer
	rate uint64
	next time.Time // when the bytes so far are paid for
}

func (w *pacedWriter) Write(p []byte) (int, error) {
	const burst = 100 * time.Millisecond
	if earliest := time.Now().Add(-burst); w.next.Before(earliest) {
		w.next = earliest
	}
	w.next = w.next.Add(time.Duration(uint64(len(p)) * uint64(time.Second) / w.rate))
	if wait.Sleep(w.ctx, time.Until(w.next)); w.ctx.Err() != nil {
		return 0, w.ctx.Err()
	}
	return w.to.Write(p)
}

// preparePart returns the directory that will receive this node's part, and the bytes per second at
// which to send it. It fails if the part could fill the disk, which would stop the data node.
func (d *Creator) preparePart(ctx context.Context, r partRequest) (_ string, rate uint64, _ error) {
	v, err := d.PlacedSnapshot()
	if err != nil {
		return "", 0, err
	}
	if v.Self.ID != int(r.Node) {
		return "", 0, fmt.Errorf("the contacted host runs data node %d instead", v.Self.ID)
	}
	client, _, err := d.Contact(ctx, v, v.Self.ID)
	if err != nil {
		return "", 0, err
	}
	config, err := client.Config(ctx)
	if err != nil {
		return "", 0, err
	}
	usage, err := client.Memory(ctx, v.Self.ID)
	if err = cmp.Or(err, d.removePart()); err != nil {
		return "", 0, err
	}
	parent := cmp.Or(config.Nodes[v.Self.ID]["backupdatadir"], d.FileSystemParent(v))
	if !filepath.IsAbs(parent) {
		parent = d.Path(parent)
	}
	need := workdir.MinFreeSpace
	for _, m := range usage {
		need += model.Bytes(m.DataUsed)
	}
	if disk := workdir.DiskOf(parent); disk != nil && disk.Free < need {
		return "", 0, fmt.Errorf("a backup needs %s in %s, but only %s are free", need.Human(), parent, disk.Free.Human())
	}
	dir := filepath.Join(parent, "BACKUP", fmt.Sprint("BACKUP-", r.Backup))
	if workdir.Exists(dir) {
		return "", 0, fmt.Errorf("directory %s belongs to another backup", dir)
	}
	rate, _ = configini.ParseSize(config.Nodes[v.Self.ID]["maxdiskwritespeed"])
	return dir, max(rate, minSendRate), d.WriteRecord(partFile, dir)
}

// removePart deletes the last part that Ferryman asked for. An operator's own backups stay.
func (d *Creator) removePart() error {
	var dir string
	if err := d.ReadRecord(partFile, &dir); err != nil || dir == "" {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return workdir.RemoveIfExists(d.Path(partFile))
}
