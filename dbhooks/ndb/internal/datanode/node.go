package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

// Node knows which data node a service runs, and where its files are.
type Node struct {
	*local.Service

	Seen          locked.Value[Measurements] // only Tend stores it
	preservedDirs files.PreservedCache
}

// CopyingFile marks a data node that started empty and is copying the data from its group. The
// node's files are incomplete until it is seen STARTED, which removes the mark.
const CopyingFile = "ferryman-copying"

// FileSystemParent returns the directory that contains ndb_ID_fs.
func (d *Node) FileSystemParent(v local.Snapshot) string {
	if filepath.IsAbs(v.Launch.FileSystem) {
		return v.Launch.FileSystem
	}
	return d.Path(v.Launch.FileSystem)
}

func (d *Node) FileSystem(v local.Snapshot, id int) string {
	return filepath.Join(d.FileSystemParent(v), fmt.Sprintf("ndb_%d_fs", id))
}

var nodeFile = regexp.MustCompile(`^ndb_(\d+)(_fs|\.pid)$`)

// idOnDisk returns the node ID in the names of the data directory's files, or 0 unless there is
// exactly one.
func (d *Node) idOnDisk() int {
	entries, _ := os.ReadDir(d.Cfg.Dir)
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

// HasData reports whether the node has a sysfile, from which NDB begins a recovery.
func (d *Node) HasData(v local.Snapshot, id int) bool {
	return slices.ContainsFunc(d.Sysfiles(v, id), workdir.Exists)
}

// Sysfiles returns the paths of both copies of NDB's sysfile, which global checkpoints rewrite.
func (d *Node) Sysfiles(v local.Snapshot, id int) []string {
	dir := d.FileSystem(v, id)
	return []string{dir + "/D1/DBDIH/P0.sysfile", dir + "/D2/DBDIH/P0.sysfile"}
}

// RequirePeer returns nil if another data node of the group is in one of the given states.
func (d *Node) RequirePeer(ctx context.Context, v local.Snapshot, states ...mgm.State) error {
	for _, p := range v.Topology.OfRole(product.RoleData) {
		if p.Group != v.Self.Group || p.ID == v.Self.ID {
			continue
		}
		status, err := d.Cluster.Status(ctx, v.ManagementAddrs(), p.ID)
		if err != nil {
			return fmt.Errorf("the state of node group %s is unknown (%w)", p.Group, err)
		}
		if n, _ := status.Node(p.ID); slices.Contains(states, n.State) {
			return nil
		}
	}
	return fmt.Errorf("no other data node of node group %s has started", v.Self.Group)
}

func (d *Node) InitialChanged(v local.Snapshot) bool {
	return v.Launch.ID != 0 && !maps.EqualFunc(v.Launch.Initial, v.Stored.Initial, configini.SameValue)
}

func (d *Node) Preserved(v local.Snapshot, id int) []model.Aside {
	return workdir.ListPreserved(&d.preservedDirs, d.FileSystem(v, id))
}

// IDInConfig looks up this data node's ID in the management nodes' configuration, by host and, if
// the host has several data nodes, by directory. It returns 0 unless exactly one matches. It is
// needed if no file in the data directory shows the ID, as with FileSystemPath and --nodaemon.
func (d *Node) IDInConfig(ctx context.Context, v local.Snapshot) int {
	client, err := d.Cluster.Client(d.ManagementAddrs(v)...)
	if err != nil {
		return 0
	}
	served, err := client.Config(ctx)
	if err != nil {
		return 0
	}
	status, err := client.Status(ctx)
	if err != nil {
		return 0
	}
	nodes := slices.DeleteFunc(status.OfType(mgm.Data), func(n mgm.Node) bool {
		return !served.Active(n.ID) || !cluster.HasNodeAt(served, n.ID, d.Cfg.Address)
	})
	if len(nodes) > 1 {
		nodes = slices.DeleteFunc(nodes, func(n mgm.Node) bool { return !workdir.SameDir(served.Nodes[n.ID]["datadir"], d.Cfg.Dir) })
	}
	if len(nodes) != 1 {
		return 0
	}
	return nodes[0].ID
}

// Measurements is what Tend found when it last saw the data node started.
type Measurements struct {
	Memory mgm.Memory
	Asked  time.Time // for memory
	Kills  *int      // the result of proc.OOMKills

	Size, Unwritten model.Bytes // the results of files.SizeOf and UnwrittenSize
	Unpurged        string      // the result of purgeAdvice
}

// ID returns the node ID of the running process or, if none is running, of the next one.
func (d *Node) ID(v local.Snapshot) int {
	if v.Running() {
		return cmp.Or(v.Launch.ID, d.idOnDisk(), v.Self.ID)
	}
	return cmp.Or(v.Self.ID, d.idOnDisk())
}

// ManagementAddrs returns the management nodes' addresses. Before adoption, they come from
// database.connect.
func (d *Node) ManagementAddrs(v local.Snapshot) []string {
	if v.Topology != nil || d.Cfg.Extra[option.KeyConnect] == "" {
		return v.ManagementAddrs()
	}
	return []string{d.Cfg.Extra[option.KeyConnect]}
}

var ErrMoved = errors.New("this data node's node ID has been reassigned to another host")

// Contact returns a client of the management node that best knows data node id, and the node's
// state. It fails with ErrMoved if the ID belongs to another host, which a stop would then hit.
func (d *Node) Contact(ctx context.Context, v local.Snapshot, id int) (*mgm.Client, mgm.Node, error) {
	status, err := d.Cluster.Status(ctx, d.ManagementAddrs(v), id)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	client, err := d.Cluster.PatientClient(status.Server)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	served, err := client.Config(ctx)
	if err != nil {
		return nil, mgm.Node{}, err
	}
	node, _ := status.Node(id)
	if p, placed := v.Topology.ByID(id); placed && p.Address != d.Cfg.Address || !cluster.HasNodeAt(served, id, d.Cfg.Address) {
		return nil, node, ErrMoved
	}
	return client, node, nil
}
