package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "ferryman"

// sampleModule is the folder of the sample engine, which is not part of this module.
const sampleModule = "dbhooks/sample"

// pg is the parent folder of the PostgreSQL engine's packages.
const pg = "dbhooks/postgres/internal/"

// rd is the parent folder of the Redis engine's packages.
const rd = "dbhooks/redis/internal/"

// nd is the parent folder of the NDB engine's packages.
const nd = "dbhooks/ndb/internal/"

// cmd is the parent folder of the command line's packages.
const cmd = "cmd/agent/internal/"

// states and plan are the parent folders of the state machine's parts and of the planner's.
const (
	states = "agent/state/internal/"
	plan   = "agent/plan/internal/"
)

// folders lists what each folder may import besides the standard library; see docs/DESIGN.md,
// section 3. A row may name only rows above it, so there are no cycles. No row names a fake,
// because only tests may import those.
var folders = []struct {
	folder string
	may    []string
}{
	{"model", nil},
	{"model/remedy", []string{"model"}},

	{"internal/host/atomicfile", nil},
	{"internal/host/hostfs", nil},
	{"internal/backupstore", []string{"model"}},
	{"internal/backupstore/s3", []string{"internal/backupstore"}},
	{"internal/backupstore/shared", []string{"internal/backupstore"}},
	{"internal/dbca", []string{"model"}},
	{"internal/host/child", nil},
	{"internal/host/dirwatch", []string{"model"}},
	{"internal/host/filelock", nil},
	{"internal/wait", nil},
	{"internal/host/hostname", []string{"internal/wait"}},
	{"internal/scram", nil},
	{"internal/pgbouncer", []string{"internal/scram", "internal/wait", "model"}},
	{"internal/host/osinfo", nil},
	{"internal/host/port", nil},
	{"internal/host/proc", nil},
	{"internal/remote", []string{"model"}},
	{"internal/testing/nameserver", nil},
	{"internal/testing/s3test", []string{"internal/host/port"}},
	{"internal/testing/schema", nil},
	{"internal/testing/testflag", nil},
	{"internal/text", nil},
	{"internal/text/redact", []string{"model"}},
	{"internal/unattended", []string{"model"}},

	{"dbhooks", []string{"model"}},
	{"dbhooks/engine", []string{"dbhooks", "model"}},
	{"dbhooks/internal/locked", nil},
	{"dbhooks/internal/files", []string{"model"}},
	{"dbhooks/internal/keywriter", []string{"internal/wait"}},
	{"dbhooks/demodb", []string{
		"dbhooks", "dbhooks/engine", "dbhooks/internal/keywriter", "internal/wait", "model",
	}},
	{"dbhooks/exec", []string{"dbhooks", "dbhooks/engine", "internal/wait", "model"}},
	{"dbhooks/handback", nil},
	{nd + "configini", []string{"internal/text"}},
	{nd + "mgm", nil},
	{nd + "product", []string{nd + "configini", nd + "mgm", "model"}},
	{nd + "option", []string{nd + "configini", nd + "product", "model"}},
	{nd + "workdir", []string{"dbhooks", nd + "option", nd + "product", "model"}},
	{nd + "binaries", []string{
		"dbhooks", nd + "configini", nd + "mgm", nd + "product", nd + "workdir", "internal/text",
	}},
	{nd + "cluster", []string{nd + "mgm", nd + "option", nd + "workdir"}},
	{"dbhooks/internal/servercert", []string{"dbhooks", "internal/dbca", "model"}},
	{nd + "sqlrow", nil},
	{nd + "sqlobjects", []string{nd + "sqlrow", "internal/wait"}},
	{nd + "ndbinfo", []string{nd + "mgm", nd + "sqlobjects", nd + "sqlrow"}},
	{nd + "local", []string{
		"dbhooks", "dbhooks/engine", "dbhooks/handback", "dbhooks/internal/servercert", nd + "binaries",
		nd + "cluster", nd + "configini", nd + "mgm", nd + "ndbinfo", nd + "option", nd + "product",
		nd + "workdir", "internal/dbca", "internal/wait", "model",
	}},
	{nd + "mgmnode", []string{
		"dbhooks", "dbhooks/handback", nd + "binaries", nd + "cluster", nd + "configini", nd + "local",
		nd + "mgm", nd + "ndbinfo", nd + "option", nd + "product", nd + "workdir", "model",
	}},
	{nd + "datanode", []string{
		"dbhooks", "dbhooks/handback", nd + "binaries", nd + "cluster", nd + "configini", nd + "local",
		nd + "mgm", nd + "mgmnode", nd + "ndbinfo", nd + "option", nd + "product", nd + "workdir", "model",
	}},
	{nd + "backup", []string{
		"dbhooks", nd + "binaries", nd + "cluster", nd + "configini", nd + "datanode", nd + "local", nd + "mgm",
		nd + "ndbinfo", nd + "product", nd + "sqlobjects", nd + "workdir", "internal/wait", "model",
	}},
	{nd + "sqlnode", []string{
		"dbhooks", "dbhooks/handback", "dbhooks/internal/servercert", "internal/dbca",
		nd + "binaries", nd + "cluster", nd + "configini", nd + "local",
		nd + "mgm", nd + "ndbinfo", nd + "option", nd + "product", nd + "sqlobjects", nd + "sqlrow",
		nd + "workdir", "internal/wait", "model",
	}},
	{"dbhooks/ndb", []string{
		"dbhooks", "dbhooks/engine", "dbhooks/handback", nd + "backup", nd + "binaries", nd + "cluster",
		nd + "configini", nd + "datanode", nd + "local", nd + "mgmnode", nd + "option", nd + "product",
		nd + "sqlnode", nd + "sqlrow", nd + "workdir", "internal/wait", "model",
	}},
	{pg + "fsutil", nil},
	{pg + "conf", []string{pg + "fsutil", "model"}},
	{pg + "subprocess", []string{pg + "fsutil", "model"}},
	{pg + "wal", []string{pg + "fsutil"}},
	{pg + "control", []string{pg + "conf", pg + "fsutil", pg + "subprocess", pg + "wal"}},
	{pg + "postmaster", []string{"dbhooks", pg + "control", pg + "fsutil", pg + "wal", "model"}},
	{pg + "pgbackrest", []string{
		"dbhooks", pg + "conf", pg + "control", pg + "fsutil", pg + "postmaster", pg + "wal", "internal/wait",
		"model",
	}},
	{pg + "report", []string{"dbhooks", "internal/wait", "model"}},
	{pg + "replslot", []string{pg + "conf", pg + "report", pg + "wal", "model"}},
	{pg + "datadir", []string{
		"dbhooks", pg + "conf", pg + "control", pg + "fsutil", pg + "pgbackrest", pg + "postmaster",
		pg + "replslot", pg + "wal", "model",
	}},
	{pg + "binaries", []string{
		"dbhooks", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil", pg + "subprocess",
	}},
	{pg + "session", []string{
		"dbhooks", pg + "conf", pg + "datadir", pg + "fsutil", pg + "replslot", pg + "report", pg + "wal",
		"internal/dbca", "internal/wait", "model",
	}},
	{pg + "serverconf", []string{
		"dbhooks", "dbhooks/handback", "dbhooks/internal/servercert", pg + "binaries", pg + "conf",
		pg + "control", pg + "datadir", pg + "fsutil", pg + "pgbackrest", pg + "postmaster", pg + "replslot",
		pg + "report", pg + "session", pg + "subprocess", pg + "wal", "internal/dbca", "internal/wait", "model",
	}},
	{pg + "access", []string{
		"dbhooks", pg + "conf", pg + "datadir", pg + "fsutil", pg + "postmaster", pg + "report",
		pg + "serverconf", pg + "session", "model",
		"internal/pgbouncer",
	}},
	{pg + "archiving", []string{
		"dbhooks", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil", pg + "pgbackrest",
		pg + "postmaster", pg + "replslot", pg + "serverconf", pg + "session", pg + "wal", "internal/wait",
		"model",
	}},
	{pg + "monitor", []string{
		"dbhooks", pg + "binaries", pg + "control", pg + "datadir", pg + "fsutil", pg + "postmaster",
		pg + "replslot", pg + "session", pg + "wal", "model",
	}},
	{pg + "private", []string{
		"dbhooks", pg + "conf", pg + "datadir", pg + "postmaster", pg + "session", pg + "subprocess", "model",
	}},
	{pg + "isolation", []string{pg + "private", pg + "session", "model"}},
	{pg + "slotcopy", []string{
		pg + "conf", pg + "control", pg + "fsutil", pg + "postmaster", pg + "replslot", pg + "report",
		pg + "session", pg + "wal", "internal/wait", "model",
	}},
	{pg + "server", []string{
		"dbhooks", pg + "access", pg + "archiving", pg + "binaries", pg + "conf", pg + "control", pg + "datadir",
		pg + "fsutil", pg + "monitor", pg + "postmaster", pg + "report", pg + "serverconf", pg + "session",
		pg + "slotcopy", pg + "subprocess", pg + "wal", "model",
	}},
	{pg + "repair", []string{
		"dbhooks", pg + "archiving", pg + "binaries", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil",
		pg + "postmaster", pg + "replslot", pg + "report", pg + "server", pg + "serverconf", pg + "session",
		pg + "subprocess", pg + "wal", "model",
	}},
	{pg + "backup", []string{
		"dbhooks", pg + "archiving", pg + "binaries", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil",
		pg + "isolation", pg + "monitor", pg + "pgbackrest", pg + "postmaster", pg + "private", pg + "repair", pg + "report",
		pg + "server", pg + "serverconf", pg + "session", pg + "subprocess", pg + "wal", "internal/backupstore",
		"internal/wait", "model",
	}},
	{pg + "reserve", []string{
		"dbhooks", pg + "binaries", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil",
		pg + "postmaster", pg + "private", pg + "replslot", pg + "report", pg + "session", pg + "wal",
		"internal/wait", "model",
	}},
	{pg + "standby", []string{
		"dbhooks", pg + "archiving", pg + "backup", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil",
		pg + "monitor", pg + "pgbackrest", pg + "postmaster", pg + "repair", pg + "replslot", pg + "report",
		pg + "server", pg + "serverconf", pg + "session", pg + "wal", "model",
	}},
	{pg + "major", []string{
		"dbhooks", pg + "archiving", pg + "binaries", pg + "conf", pg + "control", pg + "datadir", pg + "fsutil",
		pg + "pgbackrest", pg + "postmaster", pg + "private", pg + "replslot", pg + "report", pg + "reserve",
		pg + "server", pg + "serverconf", pg + "session", pg + "standby", pg + "subprocess", pg + "wal", "model",
	}},
	{pg + "replication", []string{
		"dbhooks", pg + "access", pg + "archiving", pg + "binaries", pg + "conf", pg + "control", pg + "datadir",
		pg + "fsutil", pg + "monitor", pg + "postmaster", pg + "repair", pg + "replslot", pg + "report",
		pg + "server", pg + "serverconf", pg + "session", pg + "slotcopy", pg + "wal", "model",
	}},
	{pg + "preflight", []string{
		"dbhooks", pg + "access", pg + "backup", pg + "conf", pg + "control", pg + "datadir", pg + "monitor",
		pg + "pgbackrest", pg + "postmaster", pg + "replication", pg + "replslot", pg + "report", pg + "server",
		pg + "serverconf", pg + "session", pg + "fsutil", "model",
	}},
	{"dbhooks/postgres", []string{
		"dbhooks", "dbhooks/engine", "dbhooks/handback", "dbhooks/internal/keywriter",
		"internal/pgbouncer", "internal/scram", "dbhooks/internal/servercert", pg + "access", pg + "archiving", pg + "backup", pg + "binaries",
		pg + "conf", pg + "control", pg + "datadir", pg + "fsutil", pg + "major", pg + "monitor",
		pg + "pgbackrest", pg + "postmaster", pg + "preflight", pg + "repair", pg + "replication", pg + "report",
		pg + "reserve", pg + "server", pg + "serverconf", pg + "session", pg + "slotcopy", pg + "standby",
		pg + "subprocess", "internal/backupstore", "internal/dbca", "internal/wait", "model",
	}},
	{rd + "conf", []string{"internal/text", "model"}},
	{rd + "binaries", []string{"dbhooks", "model"}},
	{rd + "info", []string{rd + "binaries", rd + "conf", "model"}},
	{rd + "certs", []string{"dbhooks", "dbhooks/internal/servercert", rd + "conf", "internal/dbca"}},
	{rd + "session", []string{"dbhooks", rd + "certs", rd + "conf", rd + "info", "internal/dbca", "model"}},
	{rd + "aof", []string{"dbhooks", rd + "conf", rd + "info", rd + "session", "internal/wait", "model"}},
	{rd + "rdb", []string{"model"}},
	{rd + "datadir", []string{
		"dbhooks", rd + "aof", rd + "binaries", rd + "conf", rd + "info", rd + "rdb", "model",
	}},
	{rd + "local", []string{"dbhooks", rd + "datadir", rd + "info", rd + "session", "model"}},
	{rd + "serverconf", []string{
		"dbhooks", rd + "binaries", rd + "certs", rd + "conf", rd + "datadir", rd + "info", rd + "local",
		rd + "session", "internal/dbca", "model",
	}},
	{rd + "drift", []string{
		"dbhooks", "dbhooks/internal/servercert", rd + "certs", rd + "conf", rd + "datadir", rd + "info",
		rd + "local", rd + "serverconf", rd + "session", "internal/dbca", "model",
	}},
	{rd + "persistence", []string{
		"dbhooks", rd + "aof", rd + "conf", rd + "datadir", rd + "info", rd + "local", rd + "serverconf",
		"model",
	}},
	{rd + "replication", []string{
		"dbhooks", rd + "conf", rd + "datadir", rd + "drift", rd + "info", rd + "local", rd + "persistence",
		rd + "serverconf", rd + "session", "model",
	}},
	{"dbhooks/redis", []string{
		"dbhooks", "dbhooks/engine", "dbhooks/handback", "dbhooks/internal/keywriter", rd + "aof",
		rd + "binaries", rd + "certs", rd + "conf", rd + "datadir", rd + "drift", rd + "info", rd + "local",
		rd + "persistence", rd + "rdb", rd + "replication", rd + "serverconf", rd + "session", "internal/dbca",
		"internal/wait", "model",
	}},
	{"dbhooks/builtin", []string{
		"dbhooks/demodb", "dbhooks/engine", "dbhooks/exec", "dbhooks/ndb", "dbhooks/postgres", "dbhooks/redis", "model",
	}},
	{"agent/desiredkey", []string{"dbhooks/builtin", "dbhooks/engine", "model"}},
	{"agent/state/ancestry", []string{"model"}},
	{"dbhooks/conformance", []string{"agent/state/ancestry", "dbhooks", "internal/host/port", "model"}},
	{"dbhooks/fake", []string{"dbhooks", "internal/wait", "model"}},
	{"dbhooks/nativebackup", []string{"dbhooks", "internal/backupstore", "internal/backupstore/s3", "model"}},
	{"dbhooks/ndb/importer", []string{nd + "configini"}},
	{nd + "mgm/fake", []string{nd + "configini", nd + "mgm"}},
	{pg + "testfiles", nil},

	{"upgrade", []string{"model", "model/remedy"}},
	{"upgrade/install", []string{"internal/wait", "model"}},
	{"upgrade/install/fake", []string{"internal/wait", "model", "upgrade/install"}},

	{"systemd", []string{"internal/wait"}},
	{"systemd/fake", []string{"systemd"}},

	{"agent/state/operation", []string{"model", "model/remedy"}},
	{states + "txn", []string{"agent/state/ancestry", "agent/state/operation", "model"}},
	{"agent/state/recovery", []string{"model"}},
	{"agent/state/proof", []string{"agent/state/ancestry", "agent/state/operation", "model"}},
	{states + "primary", []string{
		states + "txn", "agent/state/operation", "agent/state/proof", "model", "upgrade",
	}},
	{states + "backups", []string{
		states + "primary", states + "txn", "agent/state/operation", "agent/state/proof", "dbhooks/builtin",
		"model",
	}},
	{states + "major", []string{states + "primary", states + "txn", "agent/state/operation", "model"}},
	{states + "rollout", []string{states + "major", states + "txn", "model", "upgrade"}},
	{"agent/state", []string{
		states + "backups", states + "major", states + "primary", states + "rollout", states + "txn",
		"agent/desiredkey", "agent/state/operation", "agent/state/proof", "dbhooks/builtin", "model", "upgrade",
		"agent/state/recovery",
	}},

	{"agent/plan/assess", []string{"model"}},
	{"agent/plan/effect", []string{"agent/desiredkey", "agent/plan/assess", "model", "upgrade"}},
	{"agent/plan/election", []string{"agent/state/ancestry", "model", "model/remedy", "upgrade"}},
	{plan + "steplog", []string{"agent/state/ancestry", "model"}},
	{plan + "facts", []string{
		"agent/plan/assess", "agent/plan/election", plan + "steplog", "agent/state/ancestry",
		"agent/state/operation", "agent/state/proof", "model", "model/remedy", "upgrade",
	}},
	{plan + "disruption", []string{
		"agent/plan/assess", "agent/plan/election", plan + "facts", "agent/state/ancestry",
		"agent/state/operation", "model", "model/remedy", "upgrade",
	}},
	{plan + "candidates", []string{
		"agent/plan/election", plan + "disruption", plan + "facts", plan + "steplog", "agent/state/ancestry",
		"agent/state/proof", "model", "upgrade",
	}},
	{"agent/plan", []string{
		"agent/plan/assess", "agent/plan/election", plan + "candidates", plan + "disruption", plan + "facts",
		plan + "steplog", "agent/state/ancestry", "agent/state/operation", "agent/state/proof", "model",
		"model/remedy", "upgrade",
	}},
	{"agent/plan/judge", []string{
		"agent/plan", "agent/plan/assess", "agent/plan/election", plan + "disruption", plan + "facts",
		"agent/state", "agent/state/proof", "model", "upgrade",
	}},

	{"render", []string{"agent/plan/assess", "agent/plan/effect", "agent/state/ancestry", "agent/state/proof", "model", "upgrade"}},

	{"agent/telemetry", []string{
		"agent/plan/assess", "agent/state/ancestry", "internal/wait", "model", "render",
	}},
	{"agent/cluster", []string{"agent/telemetry", "internal/wait", "model"}},
	{"agent/hooks", []string{"dbhooks/exec", "model"}},
	{"agent/internal/yamlstruct", []string{"internal/text"}},
	{"agent/config", []string{
		"agent/hooks", "agent/internal/yamlstruct", "dbhooks/builtin", "dbhooks/engine", "internal/text",
		"model",
	}},
	{"agent/runner", []string{
		"agent/state/proof", "dbhooks", "internal/backupstore", "internal/wait", "model", "systemd", "upgrade/install",
	}},
	{"agent/database", []string{
		"agent/config", "agent/runner", "dbhooks", "dbhooks/builtin", "dbhooks/engine", "dbhooks/handback",
		"internal/text", "internal/wait", "model", "systemd", "upgrade/install",
		"internal/dbca", "internal/pgbouncer",
	}},
	{"agent/sentinel", []string{"internal/wait"}},
	{"agent/guard", []string{
		"agent/hooks", "agent/sentinel", "agent/state/operation", "dbhooks", "internal/wait", "model", "systemd",
		"internal/pgbouncer",
	}},
	{"agent/identity", []string{"internal/text", "model"}},
	{"agent/source", []string{
		"agent/desiredkey", "agent/internal/yamlstruct", "dbhooks/builtin", "internal/host/dirwatch", "internal/text",
		"internal/text/redact", "internal/wait", "model",
		"internal/pgbouncer",
	}},
	{"agent/installer", []string{
		"agent/config", "agent/source", "dbhooks/builtin", "dbhooks/engine", "internal/text", "model",
		"upgrade/install",
	}},
	{"agent/reconcile", []string{
		"agent/plan", "agent/plan/assess", "agent/plan/judge", "agent/state", "agent/state/ancestry",
		"agent/state/operation", "agent/state/proof", "internal/text/redact", "internal/wait", "model",
		"model/remedy",
	}},
	{"agent/internal/desired", []string{
		"agent/config", "agent/reconcile", "agent/runner", "agent/source", "model",
	}},
	{"agent/rpc", []string{"agent/identity", "internal/wait", "model"}},
	{"agent/internal/peers", []string{"agent/cluster", "agent/identity", "agent/rpc", "agent/state", "model"}},
	{"agent/internal/lifecycle", []string{
		"agent/guard", "agent/internal/peers", "agent/runner", "agent/telemetry", "internal/wait", "model",
		"systemd", "upgrade/install",
	}},
	{"agent/internal/membership", []string{
		"agent/cluster", "agent/config", "agent/identity", "agent/internal/lifecycle", "agent/internal/peers",
		"agent/reconcile", "agent/rpc", "agent/runner", "agent/source", "agent/state", "dbhooks",
		"dbhooks/builtin", "dbhooks/engine", "internal/unattended", "internal/wait", "model",
		"agent/state/recovery", "internal/remote",
	}},
	{"agent/internal/nodestatus", []string{
		"agent/config", "agent/installer", "agent/internal/peers", "agent/rpc", "agent/runner", "dbhooks",
		"internal/host/osinfo", "internal/wait", "model",
	}},
	{"agent/lease", []string{"model"}},
	{"agent/internal/fencing", []string{
		"agent/config", "agent/database", "agent/guard", "agent/hooks", "agent/identity",
		"agent/internal/lifecycle", "agent/internal/membership", "agent/internal/nodestatus",
		"agent/internal/peers", "agent/lease", "agent/rpc", "agent/runner", "agent/sentinel", "agent/state",
		"agent/state/ancestry", "agent/state/operation", "agent/state/proof", "dbhooks", "dbhooks/engine",
		"internal/dbca", "internal/wait", "model", "systemd",
	}},
	{"agent/internal/notify", []string{
		"agent/config", "agent/database", "agent/guard", "agent/hooks", "agent/internal/membership",
		"agent/internal/nodestatus", "agent/internal/peers", "agent/rpc", "agent/runner", "agent/sentinel",
		"agent/state", "dbhooks", "dbhooks/builtin", "internal/dbca", "internal/wait", "model",
		"internal/pgbouncer", "systemd",
	}},
	{"agent/internal/remotectl", []string{
		"agent/rpc", "agent/source", "internal/remote", "internal/wait", "model", "render",
	}},
	{"agent/internal/secrets", []string{"agent/rpc", "agent/state/recovery", "dbhooks", "internal/dbca", "internal/unattended", "internal/wait", "model"}},
	{"agent", []string{
		"agent/cluster", "agent/config", "agent/database", "agent/guard", "agent/identity", "agent/installer",
		"agent/internal/desired", "agent/internal/fencing", "agent/internal/lifecycle",
		"agent/internal/membership", "agent/internal/nodestatus", "agent/internal/notify",
		"agent/internal/peers", "agent/internal/remotectl", "agent/internal/secrets", "agent/lease",
		"agent/plan", "agent/reconcile", "agent/rpc", "agent/runner", "agent/sentinel", "agent/source", "agent/state",
		"agent/telemetry", "dbhooks", "dbhooks/builtin", "dbhooks/nativebackup", "internal/backupstore",
		"internal/dbca", "internal/remote", "internal/text/redact", "internal/wait", "model", "systemd", "upgrade/install",
		"agent/state/recovery",
	}},
	{"agent/cluster/fake", []string{"agent/cluster"}},
	{"agent/lease/fake", nil},
	{"agent/patroni", []string{"internal/text", "model"}},
	{"agent/runner/fake", nil},
	{"agent/setup", []string{"agent/config", "dbhooks/builtin", "dbhooks/engine", "dbhooks/handback", "model"}},

	{"apiserver/fleet", []string{"agent/plan/assess", "agent/plan/effect", "agent/state/ancestry", "model", "render"}},
	{"apiserver/dashboard", []string{"apiserver/fleet", "model", "render"}},
	{"apiserver/fleetstore", []string{"apiserver/fleet", "model"}},
	{"apiserver/provision", []string{"model"}},
	{"apiserver", []string{
		"agent/source", "apiserver/dashboard", "apiserver/fleet", "apiserver/fleetstore", "apiserver/provision",
		"dbhooks", "dbhooks/builtin", "internal/dbca", "internal/host/dirwatch", "internal/remote", "internal/text",
		"internal/text/redact", "internal/unattended", "internal/wait", "model",
		"agent/state/recovery",
	}},
	{"apiserver/minimal", nil},

	{"demo/sandbox", []string{
		"agent/cluster", "agent/identity", "agent/rpc", "agent/source", "apiserver", "apiserver/fleet",
		"dbhooks", "dbhooks/demodb", "dbhooks/ndb", "dbhooks/postgres", "dbhooks/redis", "internal/host/port",
		"internal/wait", "model",
	}},

	{cmd + "contexts", []string{"agent/rpc", "agent/source", "apiserver/fleet", "internal/remote", "internal/wait", "model"}},
	{cmd + "cli", []string{
		"agent/config", "agent/plan/assess", "agent/plan/judge", "agent/rpc", "agent/setup", "agent/source",
		cmd + "contexts", "internal/remote", "internal/wait", "model", "render",
	}},
	{cmd + "support/clients", []string{"agent/plan/assess", "model"}},
	{cmd + "support/edit", []string{"agent/source", "agent/state", "model"}},
	{cmd + "support/host", []string{
		"agent", "agent/config", "agent/installer", "agent/setup", "dbhooks/builtin", "model", "upgrade/install",
	}},
	{cmd + "support/review", []string{
		"agent/plan", "agent/plan/assess", "agent/plan/effect", cmd + "support/clients", "dbhooks/builtin", "model", "render", "upgrade",
	}},
	{cmd + "support/onhost", []string{
		"internal/pgbouncer",
		"agent", "agent/config", "agent/database", "agent/installer", "agent/rpc", cmd + "cli",
		cmd + "support/clients", cmd + "support/host", cmd + "support/review", "dbhooks", "dbhooks/engine",
		"internal/text/redact", "internal/unattended", "model", "render", "upgrade/install",
	}},
	{cmd + "support/preview", []string{
		"agent/plan", "agent/rpc", "agent/source", "agent/state", cmd + "support/edit", "dbhooks/builtin",
		"dbhooks/engine", "internal/backupstore", "model", "render", "upgrade",
	}},
	{cmd + "support/quickstart", []string{
		"agent/config", "agent/installer", "agent/rpc", "agent/setup", "agent/source", cmd + "support/edit",
		cmd + "support/host", "dbhooks", "dbhooks/builtin", "dbhooks/engine", "internal/text", "internal/wait",
		"internal/unattended", "model",
	}},
	{cmd + "support/turn", []string{
		"agent/installer", "agent/rpc", "internal/host/osinfo", "internal/wait", "model",
	}},
	{cmd + "support/view", []string{
		"agent/plan/assess", "agent/rpc", "agent/source", "apiserver/fleet", cmd + "cli", cmd + "contexts",
		"agent/plan/effect", "internal/text/redact", "model", "render",
	}},
	{cmd + "commands/changes", []string{
		"agent/config", "agent/identity", "agent/installer", "agent/plan", "agent/plan/assess", "agent/rpc",
		"agent/setup", "agent/source", "apiserver", "apiserver/fleet", cmd + "cli", cmd + "contexts",
		"agent/plan/effect", "agent/state",
		cmd + "support/clients", cmd + "support/edit", cmd + "support/host", cmd + "support/onhost",
		cmd + "support/preview", cmd + "support/quickstart", cmd + "support/turn", cmd + "support/view",
		"dbhooks", "dbhooks/builtin", "dbhooks/engine", "internal/remote", "internal/text",
		"internal/unattended", "internal/wait", "model", "render", "systemd", "upgrade", "upgrade/install",
	}},
	{cmd + "commands/monitoring", []string{
		"internal/pgbouncer",
		"agent/config", "agent/rpc", "agent/state/ancestry", "apiserver/fleet", cmd + "cli",
		cmd + "support/clients", cmd + "support/onhost", cmd + "support/review", cmd + "support/view", "model",
		"render",
	}},
	{cmd + "commands/operations", []string{
		"agent", "agent/plan", "agent/plan/judge", "agent/rpc", "agent/state", cmd + "cli",
		cmd + "support/preview", "model", "render",
	}},
	{cmd + "commands/recovery", []string{
		"dbhooks/builtin",
		"agent", "agent/cluster", "agent/config", "agent/database", "agent/plan", "agent/plan/assess",
		"agent/rpc", "agent/source", "agent/state", "agent/state/ancestry", "apiserver/fleet", cmd + "cli",
		cmd + "contexts", cmd + "support/host", cmd + "support/quickstart", "internal/wait",
		cmd + "support/view", "model", "render", "upgrade/install",
		"agent/state/recovery",
	}},
	{cmd + "commands/servers", []string{
		"agent", "agent/config", "agent/installer", "agent/rpc", "agent/setup", "agent/source", "agent/telemetry",
		"internal/backupstore/shared", "apiserver", "apiserver/fleet", cmd + "cli", cmd + "support/host", cmd + "support/onhost",
		cmd + "support/quickstart", "dbhooks/demodb", "dbhooks/engine", "demo/sandbox", "internal/dbca",
		"internal/text/redact", "internal/unattended", "internal/wait", "model", "systemd",
		"internal/pgbouncer",
	}},
	{cmd + "commands/setup", []string{
		"agent", "agent/cluster", "agent/config", "agent/database", "agent/identity", "agent/installer", "agent/patroni",
		"agent/plan", "agent/plan/judge", "agent/rpc", "agent/setup", "agent/source", cmd + "cli",
		cmd + "contexts", cmd + "support/edit", cmd + "support/host", cmd + "support/quickstart", "dbhooks",
		"dbhooks/builtin", "dbhooks/conformance", "dbhooks/engine", "dbhooks/exec", "dbhooks/handback",
		"dbhooks/nativebackup", "dbhooks/ndb/importer", "internal/remote", "internal/unattended", "internal/wait", "model", "render",
		"systemd",
		"internal/pgbouncer",
	}},
	{cmd + "commands", []string{
		cmd + "cli", cmd + "commands/changes", cmd + "commands/monitoring", cmd + "commands/operations",
		cmd + "commands/recovery", cmd + "commands/servers", cmd + "commands/setup",
	}},
	{"cmd/agent", []string{cmd + "commands"}},

	{"test/internal/harness", []string{
		"agent/plan/assess", "agent/state", "dbhooks/redis", "demo/sandbox", "internal/host/port", "internal/wait", "model",
	}},
	{"test/internal/random", nil},
	{"test/internal/sqlmodel", nil},
	{"test/search", nil},

	{"scripts/lab/cloud", nil},
	{"scripts/lab/delay", nil},
	{"scripts/stages", nil},
}

// commandPackages may use the library of the command line.
var commandPackages = []string{
	cmd + "cli", cmd + "commands", cmd + "commands/changes", cmd + "commands/monitoring", cmd + "commands/operations",
	cmd + "commands/recovery", cmd + "commands/servers", cmd + "commands/setup", cmd + "support/view",
}

// modules lists the folders that may import each third-party module. Tests may import any listed
// module. docs/decisions/0001-dependencies.md gives the reason for each.
var modules = map[string][]string{
	"filippo.io/age":                            {"internal/backupstore"},
	"github.com/Jille/raft-grpc-transport":      {"agent/cluster"},
	"github.com/anishathalye/porcupine":         nil, // end-to-end tests
	"github.com/coreos/go-systemd/v22":          {"agent/telemetry", "systemd"},
	"github.com/go-sql-driver/mysql":            {"dbhooks/ndb", nd + "sqlnode", nd + "sqlrow"},
	"github.com/go-viper/mapstructure/v2":       {"agent/config"},
	"github.com/godbus/dbus/v5":                 {"systemd"},
	"github.com/google/renameio/v2":             {"internal/host/atomicfile"},
	"github.com/hashicorp/go-hclog":             {"agent/telemetry"},
	"github.com/hashicorp/raft":                 {"agent/cluster", "agent/cluster/fake"},
	"github.com/hashicorp/raft-boltdb/v2":       {"agent/cluster"},
	"github.com/jackc/pgx/v5":                   {"dbhooks/postgres", pg + "private", pg + "session", "internal/pgbouncer", "test/internal/harness"},
	"golang.org/x/text":                         {pg + "session", "internal/text"},
	"github.com/klauspost/compress":             {"apiserver", pg + "major", pg + "pgbackrest", "internal/backupstore", "upgrade/install"},
	"github.com/miekg/dns":                      {"agent/internal/notify", "internal/testing/nameserver"},
	"github.com/mikelolasagasti/xz":             {"upgrade/install"},
	"github.com/minio/minio-go/v7":              {"internal/backupstore/s3"},
	"github.com/prometheus/client_golang":       {"agent/telemetry", "apiserver"},
	"github.com/prometheus/procfs":              {"internal/host/osinfo", "internal/host/proc"},
	"github.com/redis/go-redis/v9":              {"dbhooks/redis", rd + "session", "test/internal/harness"},
	"github.com/rogpeppe/go-internal":           nil, // tests of the command line
	"github.com/santhosh-tekuri/jsonschema/v6":  nil, // tests of the published schemas
	"github.com/spf13/cobra":                    commandPackages,
	"github.com/spf13/viper":                    {"agent/config"},
	"go.etcd.io/bbolt":                          {"agent/cluster", "apiserver/fleetstore"},
	"go.yaml.in/yaml/v3":                        {"agent/config", "agent/internal/yamlstruct", "agent/patroni", "agent/source", cmd + "cli", cmd + "support/edit"},
	"golang.org/x/sys":                          {"agent/guard", "agent/rpc", "dbhooks/handback", pg + "datadir", pg + "serverconf", pg + "session", "internal/backupstore/shared", "internal/host/atomicfile", "internal/host/dirwatch", "internal/host/osinfo", "internal/pgbouncer", "systemd", "upgrade/install"},
	"golang.org/x/term":                         {cmd + "cli", cmd + "commands/servers", cmd + "commands/setup"},
	"google.golang.org/genproto/googleapis/rpc": {"agent/rpc"},
	"google.golang.org/grpc":                    {"agent/cluster", "agent/internal/peers", "agent/rpc"},
	"google.golang.org/protobuf":                {"agent/rpc"},
}

// Every folder may import osHelpers, except for pureFolders, which do no I/O.
var (
	osHelpers = []string{
		"internal/host/atomicfile", "internal/host/child", "internal/host/filelock", "internal/host/hostfs",
		"internal/host/hostname", "internal/host/proc", "dbhooks/internal/files", "dbhooks/internal/locked",
	}
	pureFolders = regexp.MustCompile(`^(model|agent/plan|agent/state)(/|$)|^(upgrade|agent/reconcile)$`)
)

// source is one Go file of the module.
type source struct {
	file    string
	folder  string
	test    bool
	doc     string // of the package clause
	name    string // of the package
	imports []string
}

// sources parses every Go file of the module as far as its imports, whatever system it is for.
func sources(t *testing.T) []source {
	t.Helper()
	var all []source
	err := filepath.WalkDir(".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() {
			if file != "." && (strings.HasPrefix(name, ".") || strings.HasPrefix(name, "_") || name == "testdata" || file == sampleModule) {
				return fs.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(name, ".go") {
			return nil
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly|parser.ParseComments)
		if err != nil {
			return err
		}
		s := source{file: filepath.ToSlash(file), test: strings.HasSuffix(name, "_test.go"), doc: docOf(parsed), name: parsed.Name.Name}
		s.folder = path.Dir(s.file)
		for _, spec := range parsed.Imports {
			imported, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			s.imports = append(s.imports, imported)
		}
		all = append(all, s)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 100 {
		t.Fatalf("found %d Go files: the module is not here", len(all))
	}
	return all
}

func docOf(f *ast.File) string {
	if f.Doc == nil {
		return ""
	}
	return f.Doc.Text()
}

// folderOf returns the module's folder that an import path names.
func folderOf(imported string) (string, bool) {
	if imported == module {
		return ".", true
	}
	return strings.CutPrefix(imported, module+"/")
}

// moduleOf returns the longest of the known modules that offers an import path, or "".
func moduleOf(imported string) string {
	found := ""
	for m := range modules {
		if (imported == m || strings.HasPrefix(imported, m+"/")) && len(m) > len(found) {
			found = m
		}
	}
	return found
}

// external reports whether an import path belongs to a third-party module. Only such paths have a
// dot in their first element.
func external(imported string) bool {
	first, _, _ := strings.Cut(imported, "/")
	return strings.Contains(first, ".")
}

func TestFoldersImportDownwards(t *testing.T) {
	t.Parallel()
	may := map[string][]string{}
	for _, row := range folders {
		for _, below := range row.may {
			if _, ok := may[below]; !ok {
				t.Errorf("the row of %s names %s, which is not above it in the table", row.folder, below)
			}
			if base := path.Base(below); base == "fake" || base == "minimal" {
				t.Errorf("the row of %s names %s, which is for tests", row.folder, below)
			}
		}
		may[row.folder] = row.may
		if !pureFolders.MatchString(row.folder) {
			may[row.folder] = slices.Concat(row.may, osHelpers)
		}
		if strings.HasPrefix(row.folder, "agent/plan") { // any part of the planner can build a wait
			may[row.folder] = slices.Concat(may[row.folder], []string{"model/remedy"})
		}
	}
	seen := map[string]bool{}
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		seen[s.folder] = true
		allowed, ok := may[s.folder]
		if !ok {
			t.Errorf("%s: %s is not in the table of imports: add it to test/structure/imports_test.go", s.file, s.folder)
			continue
		}
		for _, imported := range s.imports {
			if folder, ok := folderOf(imported); ok && !slices.Contains(allowed, folder) {
				t.Errorf("%s imports %s, which %s may not: see docs/DESIGN.md, section 3", s.file, imported, s.folder)
			}
		}
	}
	for folder := range may {
		if !seen[folder] {
			t.Errorf("the table of imports names %s, which has no Go files", folder)
		}
	}
}

// The packages in internal are leaves, which any package may use without risking a cycle.
func TestInternalImportsNothingAboveIt(t *testing.T) {
	t.Parallel()
	leaf := func(folder string) bool { return folder == "model" || strings.HasPrefix(folder, "internal/") }
	for _, row := range folders {
		for _, imported := range row.may {
			if leaf(row.folder) && !leaf(imported) {
				t.Errorf("%s may not import %s: see docs/DESIGN.md, section 3", row.folder, imported)
			}
		}
	}
}

func TestModulesStayWhereTheyBelong(t *testing.T) {
	t.Parallel()
	used := map[string]bool{}
	for _, s := range sources(t) {
		for _, imported := range s.imports {
			if !external(imported) {
				continue
			}
			m := moduleOf(imported)
			used[m] = true
			switch {
			case m == "":
				t.Errorf("%s imports %s, a new dependency: add its module to imports_test.go and to %s", s.file, imported, dependencies)
			case !s.test && !slices.Contains(modules[m], s.folder):
				t.Errorf("%s imports %s; only %s may", s.file, imported, strings.Join(modules[m], ", "))
			}
		}
	}
	for m := range modules {
		if !used[m] {
			t.Errorf("nothing imports %s any more: remove it from imports_test.go and from %s", m, dependencies)
		}
	}
}

func TestPackagesSayWhatTheyAreFor(t *testing.T) {
	t.Parallel()
	said := map[string]bool{}
	for _, s := range sources(t) {
		if !s.test {
			said[s.folder] = said[s.folder] || s.name == "main" && s.doc != "" || strings.HasPrefix(s.doc, "Package "+s.name+" ")
		}
	}
	for folder, ok := range said {
		if !ok {
			t.Errorf("%s has no package comment", folder)
		}
	}
}

const dependencies = "docs/decisions/0001-dependencies.md"

// TestDependenciesAreDecided checks that docs/decisions/0001-dependencies.md, the modules table and
// go.mod list the same dependencies.
func TestDependenciesAreDecided(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile(dependencies)
	if err != nil {
		t.Fatal(err)
	}
	decided := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| `([^`]+)` \\| \\S").FindAllStringSubmatch(string(text), -1) {
		decided[row[1]] = true
	}
	for m := range modules {
		if !decided[m] {
			t.Errorf("%s does not say why %s is there", dependencies, m)
		}
	}
	for m := range decided {
		if _, ok := modules[m]; !ok {
			t.Errorf("%s speaks of %s, which imports_test.go does not know", dependencies, m)
		}
	}

	gomod, err := os.ReadFile("go.mod")
	if err != nil {
		t.Fatal(err)
	}
	required := map[string]bool{} // true for a direct one
	for _, row := range regexp.MustCompile(`(?m)^(?:require )?\s*([\w.-]+\.[\w-]+/\S+) v\S+( // indirect)?$`).FindAllStringSubmatch(string(gomod), -1) {
		required[row[1]] = row[2] == ""
	}
	for m, direct := range required {
		if direct && !decided[m] {
			t.Errorf("go.mod requires %s, and %s does not say why", m, dependencies)
		}
	}
	for m := range decided {
		if _, ok := required[m]; !ok {
			t.Errorf("%s speaks of %s, which go.mod does not require", dependencies, m)
		}
	}
}
