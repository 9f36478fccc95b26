package datanode

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/ndbinfo"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

// RonDB's tables can have a TTL, after which their rows expire. Neither ndbinfo nor, before
// 26.02.19, ndb_desc shows it, so it is read from the data node's copy of the dictionary.

// A ttlTable is a table whose rows expire.
type ttlTable struct {
	name   string // as database.table
	bigint bool   // its TTL column is a BIGINT
}

// parseTableDefinition reads a file S0.TableList, and reports whether it defines a table with a
// TTL. After a header come properties, each with a type and a key; see RonDB's DictTabInfo.
func parseTableDefinition(file []byte) (t ttlTable, expires bool) {
	const (
		headerSize                           = 128
		number, text, blob                   = 0, 1, 2
		keyName, keyTTL, keyUnits, keyColumn = 1, 164, 172, 1000
		noTTL                                = 0xffffff00
	)
	for rest := file[min(headerSize, len(file)):]; len(rest) >= 8; {
		kind, key, value := binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:]), binary.BigEndian.Uint32(rest[4:])
		rest = rest[8:]
		switch size := (uint64(value) + 3) &^ 3; {
		case key == 0, key == keyColumn:
			return t, expires
		case kind == number && key == keyTTL:
			expires = value != noTTL
		case kind == number && key == keyUnits:
			t.bigint = value != 0
		case kind == number:
		case kind != text && kind != blob, size > uint64(len(rest)):
			return t, expires
		default:
			if key == keyName {
				t.name = strings.Replace(strings.TrimRight(string(rest[:value]), "\x00"), "/def/", ".", 1)
			}
			rest = rest[size:]
		}
	}
	return t, expires
}

// ttlTables returns the tables with a TTL. It needs a running cluster only if there has been one.
func (d *Node) ttlTables(ctx context.Context, v local.Snapshot) (tables []ttlTable, err error) {
	if !d.Product.RonDB {
		return nil, nil
	}
	byID := map[string]ttlTable{}
	dir := d.FileSystem(v, d.ID(v))
	files, _ := hostfs.Glob(dir, "D1/DBDICT/T*/S0.TableList")
	for _, file := range files {
		content, _ := os.ReadFile(file) // RonDB may be replacing it
		if t, expires := parseTableDefinition(content); expires {
			byID[strings.TrimSuffix(file[strings.LastIndex(file, "/T")+2:], "/S0.TableList")] = t
		}
	}
	if len(byID) == 0 {
		return nil, nil
	}
	// The file of a dropped table remains until its ID is reused.
	out, err := d.ShowTables(ctx, v, v.Launch.Home)
	if err != nil {
		return nil, fmt.Errorf("cannot list the tables with a TTL: %w", err)
	}
	for _, id := range ndbinfo.UserTableIDs(out) {
		if t, expires := byID[id]; expires {
			tables = append(tables, t)
		}
	}
	slices.SortFunc(tables, func(a, b ttlTable) int { return strings.Compare(a.name, b.name) })
	return tables, nil
}

// CheckTTL fails if the running data node could not read its files with version to. A node whose
// group still has a member without the new redo record may return, because the record is written
// only if all running members know it.
func (d *Node) CheckTTL(ctx context.Context, v local.Snapshot, to string) error {
	if !d.Product.RonDB || to == "" || !v.Running() {
		return nil
	}
	id := d.ID(v)
	status, err := d.Cluster.Status(ctx, d.ManagementAddrs(v), id)
	self, _ := status.Node(id)
	if err != nil || self.State != mgm.Started {
		return nil // it may be the release that keeps the node from starting
	}
	from := d.Product.FormatVersion(self.Version)
	losesBigint := product.TTLOnBigint.Includes(from) && !product.TTLOnBigint.Includes(to)
	losesRedo := !product.TTLRedoRecord.Includes(to) && !slices.ContainsFunc(status.OfType(mgm.Data), func(n mgm.Node) bool {
		return n.State == mgm.Started && n.Group == self.Group && !product.TTLRedoRecord.Includes(d.Product.FormatVersion(n.Version))
	})
	if !losesBigint && !losesRedo {
		return nil
	}
	tables, err := d.ttlTables(ctx, v)
	if !losesRedo {
		tables = slices.DeleteFunc(tables, func(t ttlTable) bool { return !t.bigint })
	}
	if len(tables) > 0 {
		err = fmt.Errorf("RonDB %s could not read what %s has written for the tables with a TTL (%s); keep the "+
			"data nodes on %[2]s, or choose a release that has its TTL changes (see docs/reference/ndb.md)",
			to, from, namesOf(tables))
	}
	return err
}

func namesOf(tables []ttlTable) string {
	var names []string
	for _, t := range tables {
		names = append(names, t.name)
	}
	return local.FirstFew(names)
}

// purgeAdvice describes the tables whose expired rows nothing deletes, or returns "". Only the
// first data node looks for them.
func (d *Node) purgeAdvice(ctx context.Context, v local.Snapshot) (string, error) {
	purges := model.ParametersOf(v.Stored.Parameters, product.RoleREST)["TTLPurge.Enable"] != "false"
	if purges && len(v.Topology.OfRole(product.RoleREST)) > 0 || v.Topology.OfRole(product.RoleData)[0].ID != v.Self.ID {
		return "", nil
	}
	tables, err := d.ttlTables(ctx, v)
	if len(tables) == 0 {
		return "", err
	}
	return "no REST server purges the expired rows of the tables with a TTL (" + namesOf(tables) + "), so they will " +
		"fill DataMemory; add the role rest with TTLPurge.Enable on, which needs TLS turned off (see docs/reference/rondb.md)", nil
}
