package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// unsyncedCall matches the calls whose changes a power failure can undo.
var unsyncedCall = regexp.MustCompile(`^(os\.(WriteFile|Create|Rename|Symlink|Link|Truncate|CopyFS)\(|` +
	`(syscall|unix)\.(Rename|Sync)\w*\(|[\w.]+\.OpenFile\(.*O_(WRONLY|RDWR|CREATE)|atomicfile\.NoSync\(|fsutil\.Generate\()`)

// mayNotSync lists, by reason, the functions that may make such calls. An entry that ends in a
// slash is a whole folder.
var mayNotSync = map[string][]string{
	"is the mechanism": {"internal/host/atomicfile/", pg + "fsutil/"},
	"serves tests and the demo": {
		"test/", "scripts/", "demo/", "internal/testing/", "dbhooks/conformance/",
		"dbhooks/demodb/", "dbhooks.WriteRelease", pg + "testfiles/",
	},
	"syncs by itself, or its caller does": {
		"agent/cluster.SetAside", "agent/cluster.verify", "agent/setup.moveInto", "dbhooks.overwrite",
		pg + "archiving.setStatus", pg + "control.ForbidWrites", pg + "datadir.ClearInterlock",
		pg + "datadir.moveEntries", pg + "major.returnForeignFiles", pg + "major.saveBundle",
		pg + "major.unpackEntry", pg + "pgbackrest.takePrefetched",
		pg + "repair.Relink", pg + "replication.discardIncompleteRecord",
		pg + "server.RemoveInterlock", rd + "aof.CopyEnd", rd + "aof.Link", rd + "aof.write",
		rd + "datadir.MoveDataAway", "dbhooks/redis.Arguments", rd + "persistence.Preserve",
		"internal/backupstore.Create", "internal/backupstore.download", "dbhooks/handback.Move",
		"upgrade/install.Try", "upgrade/install.cacheInstalled", "upgrade/install.file",
		"upgrade/install.link", "upgrade/install.read", "upgrade/install.rollBack", "upgrade/install.stage",
	},
	"matters only while a process runs": {
		"agent/guard.MarkAgentRunning", "agent/guard.overwrite", "agent/guard.replaceFileWith",
		"agent/installer.startUnit", "agent/internal/nodestatus.containerBoot", "apiserver.stop",
		nd + "sqlnode.Drain", nd + "sqlnode.drainWhileLocked", pg + "datadir.Exempt",
		pg + "pgbackrest.note", pg + "pgbackrest.relay", pg + "pgbackrest.startTunnel", pg + "server.connect",
		pg + "server.requestPromotion", "internal/host/child.StartExpendable",
		"internal/host/filelock.Open", "systemd.kernelKill", "upgrade/install.Locked",
	},
	"is written again after a start": {
		"agent/hooks.save", pg + "access.updateAdmission", pg + "archiving.queueSkipped",
		pg + "backup.ArchiveLastWAL", pg + "datadir.GenerateConfig", pg + "datadir.OfflineConfig",
		pg + "reserve.summarize", pg + "serverconf.PrepareFork", pg + "serverconf.RestrictFetch",
		pg + "serverconf.WriteConfig", pg + "serverconf.WriteFetchScript", pg + "session.SavePassword",
		pg + "session.pin", "upgrade/install.accept", "upgrade/install.removeRelease",
		"upgrade/install.run", "internal/host/hostfs.Release", "internal/host/hostfs.Reserve",
		"internal/host/hostfs.Shrink",
		"internal/pgbouncer.load", "internal/pgbouncer.Save",
	},
	"is a temporary copy": {
		cmd + "support/quickstart.loadWith", nd + "backup.start", pg + "backup.recoverCopy",
		pg + "backup.settleCopy", pg + "major.checkRules", pg + "major.checkVolumes",
		pg + "pgbackrest.Fetch", pg + "private.write", pg + "repair.pgRewind", pg + "serverconf.write",
	},
	"is a log": {
		"agent/guard.spawn", "apiserver.Start", "dbhooks/postgres.redirectOutput", pg + "repair.log",
		pg + "reserve.recentErrors", rd + "serverlog.Arguments", "systemd.openLog",
	},
}

// A write that is not synced looks right in every test without a power failure.
func TestWritesAreDurable(t *testing.T) {
	t.Parallel()
	var allowed []string
	for _, names := range mayNotSync {
		allowed = append(allowed, names...)
	}
	for _, s := range sources(t) {
		inFolder := func(name string) bool { return strings.HasSuffix(name, "/") && strings.HasPrefix(s.file, name) }
		if s.test || slices.ContainsFunc(allowed, inFolder) {
			continue
		}
		positions := token.NewFileSet()
		parsed, err := parser.ParseFile(positions, s.file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range parsed.Decls {
			name := s.folder
			if f, ok := decl.(*ast.FuncDecl); ok {
				name += "." + f.Name.Name
			}
			for node := range ast.Preorder(decl) {
				call, ok := node.(*ast.CallExpr)
				if ok && unsyncedCall.MatchString(types.ExprString(call)) && !slices.Contains(allowed, name) {
					t.Errorf("%s: a power failure can undo %s; use internal/host/atomicfile, or add %s to "+
						"mayNotSync with its reason", positions.Position(call.Pos()), types.ExprString(call.Fun), name)
				}
			}
		}
	}
}
