package main

import (
	"fmt"
	"time"
)

// The suites that several stages share.
var (
	everything = suite{packages: "./..."}
	simulation = suite{packages: "./agent/reconcile"}

	redisEngine    = suite{packages: "./dbhooks/redis", setup: "redis"}
	postgresEngine = suite{packages: "./dbhooks/postgres", setup: "postgresql",
		wrappers: []string{"in-memory", "as-nobody"}}

	e2e         = suite{packages: "./test/e2e", tag: "e2e"}
	e2eIsolated = suite{packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: []string{"own-network"}}
	e2eAsNobody = suite{packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: []string{"as-nobody"}}

	e2ePostgres = suite{packages: "./test/e2e", tag: "e2e", setup: "root postgresql",
		wrappers: []string{"in-memory", "as-nobody"}}

	browser = suite{packages: "./test/dashboard", tag: "e2e", setup: "chromium"}

	ansibleHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=python deb apt=ansible-core",
		wrappers: []string{"lab run 4"}}

	// The hosts' disks are in memory, and PostgreSQL's data does not fit in the default limit.
	postgresHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 3"}, memory: "2G"}
	postgresSites = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 4"}, memory: "2G"}
)

// hosts returns the suite that drives a lab of n hosts.
func hosts(n int) suite {
	return suite{packages: "./test/lab", tag: "lab", setup: "image deb",
		wrappers: []string{fmt.Sprint("lab run ", n)}}
}

// ndbHosts is like hosts, with NDB's releases and enough memory for its processes and files.
func ndbHosts(n int) suite {
	s := hosts(n)
	s.setup, s.memory = s.setup+" ndb", "3G"
	return s
}

// insideHost returns the suite that runs a package's tests inside a host with systemd.
func insideHost(pkg string) suite {
	return suite{packages: pkg, setup: "image", wrappers: []string{"host"}}
}

const (
	long = "FERRYMAN_LONG=1"

	failoverCode = "agent/plan/ agent/lease/ agent/internal/leasing/ agent/guard/ agent/internal/guardctl/ "
	postgresCode = "dbhooks/postgres/ "
	pgBackupCode = "dbhooks/postgres/backup dbhooks/postgres/archiv dbhooks/postgres/internal/ " +
		"dbhooks/postgres/scratch dbhooks/postgres/walsummary "
	restoreCode = "agent/plan/restore agent/state/restore dbhooks/postgres/backuprestore test/e2e/backups "
	standbyCode = "standby.go dbhooks/postgres/remote agent/plan/standby agent/state/standby "
	redisCode   = "dbhooks/redis/ "
	hostCode    = "systemd/ agent/setup/ internal/database/ agent/internal/guardctl/ internal/engine/ " +
		"agent/internal/shutdown/ "
	ndbCode     = "dbhooks/ndb/ agent/plan/topology test/lab/ndb_ "
	installCode = "upgrade/install/ agent/installer/ "
	memberCode  = "agent/identity/ agent/cluster/ agent/internal/membership/ agent/internal/certrenew/ " +
		"agent/internal/contacts/ agent/internal/peers/ "
	launchCode   = "agent/internal/launcher/ agent/plan/rollout "
	adoptionCode = "internal/database/adoption agent/setup/ "

	dashboardCode = "internal/dashboard/ internal/render/ internal/fleet/ apiserver/ test/dashboard/ "

	// The end-to-end tests that need nothing but Go.
	rolloutTests = "AgentsComeAndGo HostsComeAndGo ALeaderThatDiesAtAnyStepIsSucceeded " +
		"AMinimalAPIServerIsEnough QuorumIsLostForGood DataOfTheRelease " +
		"KeysOutliveTheirAgents AgentsComeAndGoBesideThePrimary "
	failoverTests = "PrimariesInARow FaultsInPairs WithoutA.* " +
		"ReadsAndWritesAreThoseOfOneRegister TheRegisterModelFindsStaleReads "
	agentUpgradeTests = "AgentsUpgradeThemselves TheFormatRisesWithTheLastAgent "
)

// table lists every stage. When more stages are touched than fit in CI's budget, the earlier ones
// are preferred.
var table = []stage{
	{name: "lint", tier: core, seconds: 60, command: "scripts/lint"},
	{name: "dashboard types", tier: core, seconds: 5, command: "scripts/dashboard check", needs: "npm"},
	{name: "apidiff", tier: core, seconds: 10, command: "scripts/apidiff"},
	{name: "unit", tier: core, seconds: 160, suite: everything, maySkip: true},
	// Each simulation runs in one goroutine, so it has no races to find.
	{name: "race", tier: core, seconds: 650, suite: everything, maySkip: true,
		skip: "World.* ClusterLifecycle", flags: "-race", env: "CGO_ENABLED=1 SLOW_TESTS=1"},
	{name: "simulation", tier: core, seconds: 160, suite: simulation,
		tests: "World", flags: "-world.seeds=3000"},
	{name: "as another user", tier: core, seconds: 15, needs: "root",
		suite: suite{packages: "./agent/cluster ./agent/identity", wrappers: []string{"as-nobody"}}},
	{name: "as root", tier: core, seconds: 10, needs: "root",
		suite: suite{packages: "./agent/hooks ./agent/installer ./agent/rpc ./agent/setup"}},
	{name: "clusters", tier: core, seconds: 220, suite: e2e,
		tests: rolloutTests + failoverTests + agentUpgradeTests},
	{name: "beside release ee89409", tier: core, seconds: 35, suite: e2eIsolated,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=ee89409"},
	{name: "beside release cb26b98", tier: core, seconds: 35, suite: e2eIsolated,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=cb26b98"},
	{name: "Redis", tier: core, seconds: 130, suite: redisEngine, needs: "redis-releases redis-newer"},
	{name: "PostgreSQL", tier: core, seconds: 520, suite: postgresEngine, skip: "ManagedBackup.*"},
	{name: "PostgreSQL on hosts", tier: core, seconds: 200, suite: postgresHosts, tests: "PostgreSQLOnHosts"},

	{name: "PostgreSQL random on hosts", seconds: 300, suite: postgresHosts, tests: "PostgreSQLRandom",
		covers: postgresCode + failoverCode + "test/lab/postgres_random"},
	{name: "PostgreSQL backups", seconds: 170, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade", covers: pgBackupCode},
	{name: "PostgreSQL backups on hosts", seconds: 160, suite: postgresHosts,
		tests: "PostgreSQLBackupsOnHosts", needs: "s3",
		covers: pgBackupCode + "agent/rpc/backup agent/internal/dispatch/ docs/postgresql-backups test/lab/postgres_backups"},
	{name: "PostgreSQL from the release on hosts", seconds: 80, suite: postgresHosts,
		tests: "PostgreSQLFromReleaseOnHosts", needs: "release=cb26b98",
		covers: postgresCode + hostCode + "agent/state/ packaging/ test/lab/postgres_release"},
	{name: "Redis loses its primary", seconds: 40, suite: e2eIsolated, needs: "redis-releases",
		tests:  "RedisKeepsItsPromises TheClientFindsASecondPrimary ParametersOfRedis",
		covers: redisCode + failoverCode + "test/e2e/redis test/e2e/parameters"},
	{name: "hosts with systemd", seconds: 130, suite: hosts(3), tests: "HostsWithSystemd",
		covers: hostCode + failoverCode + "packaging/ test/lab/site"},
	{name: "PostgreSQL moves from Patroni on hosts", seconds: 180, suite: postgresHosts,
		tests: "MovingFromPatroni", needs: "patroni",
		covers: adoptionCode + "dbhooks/postgres/adopt agent/patroni/ docs/from-patroni test/lab/patroni"},
	{name: "PostgreSQL adopted on hosts", seconds: 60, suite: postgresHosts, tests: "PostgreSQLIsAdoptedOnHosts",
		covers: adoptionCode + postgresCode + "docs/postgresql test/lab/postgres_adopted"},
	{name: "PostgreSQL upgrades on hosts", seconds: 150, suite: postgresHosts, tests: "PostgreSQLUpgradesOnHosts",
		covers: postgresCode + "upgrade/ docs/postgresql-upgrades test/lab/postgres_upgrades"},
	{name: "clusters of PostgreSQL", seconds: 90, suite: e2eAsNobody,
		tests:  "ClientsOfPostgreSQL DurabilityOfPostgreSQL PostgreSQLPrimaryRestartsEmpty",
		needs:  "postgresql apt=haproxy apt=pgbouncer",
		covers: postgresCode + "agent/guard/ configs/postgresql/ test/e2e/clients test/e2e/durability"},
	{name: "pause and failsafe", seconds: 70, suite: e2eAsNobody, needs: "postgresql redis",
		tests: "PauseAndFailsafeWithPostgreSQL PauseAndFailsafeWithRedis",
		covers: failoverCode + "agent/status agent/internal/resume/ agent/internal/observe/ agent/internal/clusterinfo/ " +
			"test/e2e/pause"},
	{name: "operator commands", seconds: 50, suite: e2e, tests: "OperatorCommands", needs: "redis",
		covers: "agent/plan/ agent/state/ cmd/agent/ test/e2e/operations"},
	{name: "Redis comes back", seconds: 50, suite: e2eIsolated, needs: "redis",
		tests: "RedisComesBackFromNothing RedisPrimaryRestartsBehindItsReplicas RedisDataOfTheRelease " +
			"AFullDiskMovesThePrimary",
		covers: redisCode + "agent/plan/ test/e2e/together test/e2e/released test/e2e/full"},
	{name: "demo", seconds: 110, command: "scripts/lab/demo demodb redis", needs: "redis-releases",
		covers: "demo/ internal/sandbox/ apiserver/"},
	{name: "fleet with Ansible", seconds: 240, suite: ansibleHosts, tests: "FleetWithAnsible",
		needs: "release=cb26b98", covers: "configs/ansible/ apiserver/ internal/fleet test/lab/fleet"},
	{name: "Ansible refusals", seconds: 180, suite: ansibleHosts, tests: "AnsibleCreatesNoClusterByMistake",
		covers: "configs/ansible/"},
	{name: "adoption on hosts", seconds: 50, suite: hosts(3), tests: "Adoption",
		covers: adoptionCode + redisCode + "test/lab/adopt"},
	{name: "PostgreSQL made by hand on hosts", seconds: 60, suite: postgresHosts,
		tests:  "AClusterMadeByHandIsAdoptedOnHosts",
		covers: adoptionCode + "dbhooks/postgres/adopt test/lab/postgres_handmade"},
	{name: "clients find the primary", seconds: 40, suite: e2eIsolated,
		tests: "ClientsFindThePrimary", needs: "redis redis-clients",
		covers: "agent/sentinel/ agent/guard/ agent/internal/endpoints/ configs/haproxy test/e2e/clients"},
	{name: "backups and restores", seconds: 300, suite: e2e,
		tests: "BackupsSurviveKills RestoreSurvivesKills BootstrapFromBackups",
		covers: "agent/plan/backups agent/plan/restore agent/state/backups agent/state/restore " +
			"agent/runner/backups internal/nativebackup/ test/e2e/backups"},
	{name: "Redis backups", seconds: 60, suite: e2e, tests: "RedisBackupsIn.*", needs: "redis s3 apt=age apt=zstd",
		covers: "dbhooks/redis/backup dbhooks/redis/restore internal/nativebackup/ docs/redis-backups " +
			"test/e2e/redis_backups"},
	{name: "NDB backups", seconds: 120, suite: e2eAsNobody, tests: "NDBBackups", needs: "ndb",
		covers: "dbhooks/ndb/backup test/e2e/ndb_backups"},
	{name: "PostgreSQL figures of backups on hosts", seconds: 90, suite: postgresHosts, tests: "FiguresOfBackups",
		needs: "s3", covers: "test/lab/postgres_backup_figures"},
	{name: "backup stores", seconds: 40, suite: suite{packages: "./internal/backupstore"}, needs: "s3",
		covers: "internal/backupstore/ internal/s3test/"},
	{name: "NDB demo", seconds: 340, command: "scripts/lab/demo ndb", needs: "ndb", covers: "internal/sandbox/ndb"},
	{name: "NDB initial restart", seconds: 260, suite: e2eAsNobody, tests: "NDBInitialRestart", needs: "ndb",
		covers: "dbhooks/ndb/datafiles test/e2e/ndb_test"},
	{name: "NDB second management node", seconds: 160, suite: e2eAsNobody, tests: "NDBSecondManagementNode",
		needs: "ndb", covers: "dbhooks/ndb/management test/e2e/ndb_test"},
	{name: "NDB protocol", seconds: 35, suite: suite{packages: "./dbhooks/ndb/internal/mgm"},
		needs: "ndb", covers: "dbhooks/ndb/internal/ scripts/ndb-releases"},
	{name: "dashboard", seconds: 180, suite: browser, skip: "RealCluster AgentsOfTheRelease GrafanaQueries",
		covers: dashboardCode},
	{name: "dashboard of real clusters", seconds: 140, suite: browser, tests: "RealCluster AgentsOfTheRelease",
		needs: "release=cb26b98", covers: dashboardCode + "internal/sandbox/ agent/reconcile/report"},
	{name: "Grafana queries", seconds: 20, suite: suite{packages: "./test/dashboard", tag: "e2e"},
		tests: "GrafanaQueries", needs: "apt=prometheus",
		covers: "configs/ferryman-grafana agent/telemetry/ apiserver/metrics test/dashboard/"},
	{name: "NDB engine restarts", seconds: 310, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealRestarts", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "NDB engine repairs", seconds: 330, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealRepairs", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "NDB engine replacements", seconds: 380, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealReplacements", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "NDB engine new node group", seconds: 360, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealNewGroup", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "NDB engine adoption", seconds: 140, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealAdoption", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "NDB engine arbitration", seconds: 120, tests: "RealTwoHosts RealSplitBrain", needs: "ndb",
		suite:  suite{packages: "./dbhooks/ndb", setup: "root", wrappers: []string{"own-network"}},
		covers: "dbhooks/ndb/"},
	{name: "NDB engine TLS", seconds: 100, suite: suite{packages: "./dbhooks/ndb"},
		tests: "RealTLS", needs: "ndb", covers: "dbhooks/ndb/"},
	{name: "alert rules", seconds: 10, suite: suite{packages: "./agent/telemetry ./apiserver"},
		tests: "Promtool", needs: "apt=prometheus", covers: "agent/telemetry/ apiserver/ configs/"},
	{name: "packages", seconds: 60, suite: suite{packages: "./packaging"},
		skip: ".*Host .*Clones", needs: "packages", covers: "packaging/ configs/agent.yaml"},
	{name: "packages on a host", seconds: 90, suite: insideHost("./packaging"),
		tests: ".*Host", skip: "Dnf.* Removal.*", needs: "packages", covers: "packaging/ agent/setup/"},
	{name: "members on hosts", seconds: 180, suite: hosts(5), tests: "MembersOnHosts", needs: "release=ee89409",
		covers: memberCode + "agent/internal/recovery/ agent/internal/dupcheck/ test/lab/members"},
	{name: "packages as releases", seconds: 280, suite: hosts(3), tests: "ReleasesThatArePackages",
		covers: installCode + "test/lab/packages test/lab/releases test/lab/refused"},
	{name: "network cuts of Redis", seconds: 80, suite: e2eIsolated, tests: "NetworkCutsOfRedis",
		needs: "redis-releases", covers: redisCode + failoverCode + "test/e2e/cuts"},
	// The skipped test needs a real disk, and runs in the unit stage.
	{name: "a host with systemd", seconds: 25, suite: insideHost("./systemd"),
		skip: "StopWaitsForWhatIsWritten", covers: "systemd/"},
	{name: "control groups", seconds: 5, suite: suite{packages: "./systemd"},
		tests: ".*Cgroup.*", needs: "root", covers: "systemd/"},
	{name: "the journal of a host", seconds: 10, suite: insideHost("./agent/telemetry"),
		tests: "TheJournalOfAHost", covers: "agent/telemetry/journal"},
	{name: "the lab itself", seconds: 60, suite: suite{packages: "./scripts/lab"},
		needs: "image", env: "FERRYMAN_LAB_ITSELF=1", covers: "scripts/lab/"},

	// These versions need a newer pgBackRest than Debian 12's.
	{name: "PostgreSQL 18", seconds: 520, suite: postgresEngine, skip: "ManagedBackup.*",
		needs: "postgresql=18 pgbackrest=18", covers: postgresCode},
	{name: "PostgreSQL 17", seconds: 520, suite: postgresEngine, skip: "ManagedBackup.*",
		needs: "postgresql=17 pgbackrest=17", covers: postgresCode},
	{name: "Redis 8.0", seconds: 70, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer=redis-8.0", covers: redisCode},
	{name: "Valkey 8.1", seconds: 70, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer=valkey-8.1", covers: redisCode},
	{name: "Redis with race detector", seconds: 90, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases", flags: "-race", env: "CGO_ENABLED=1", covers: redisCode},
	{name: "PostgreSQL backup faults on hosts", seconds: 200, suite: postgresHosts,
		tests: "PostgreSQLBackupFaultsOnHosts", needs: "s3", covers: pgBackupCode + "test/lab/postgres_backups"},
	{name: "PostgreSQL disaster recovery on hosts", seconds: 110, suite: postgresHosts,
		tests: "PostgreSQLDisasterRecoveryOnHosts", needs: "s3", covers: pgBackupCode + "test/lab/postgres_backups"},
	{name: "PostgreSQL backups survive kills", seconds: 220, suite: e2ePostgres,
		tests: "PostgreSQLBackupsSurviveKills", covers: pgBackupCode + "agent/runner/backups test/e2e/backups"},
	{name: "PostgreSQL restore loses an agent", seconds: 250, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesAgent", covers: restoreCode},
	{name: "PostgreSQL restore loses the leader", seconds: 250, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesLeader", covers: restoreCode},
	{name: "PostgreSQL restore loses a host", seconds: 300, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesHost", covers: restoreCode},
	{name: "Redis backups and restores survive kills", seconds: 150, suite: e2eAsNobody, needs: "redis",
		tests:  "RedisBackupsSurviveKills RedisRestoreSurvivesKills",
		covers: "dbhooks/redis/backup dbhooks/redis/restore internal/nativebackup/ test/e2e/backups"},
	{name: "Redis backups on hosts", seconds: 120, suite: hosts(3), tests: "RedisBackupsOnHosts", needs: "s3",
		covers: "dbhooks/redis/backup internal/nativebackup/ agent/setup/backup test/lab/redis_backups"},
	{name: "PostgreSQL standby clusters", seconds: 300, suite: e2eAsNobody, needs: "postgresql",
		tests: "StandbyClusterWith.*", covers: standbyCode + "test/e2e/standby"},
	{name: "PostgreSQL standby cluster on hosts", seconds: 190, suite: postgresSites,
		tests: "PostgreSQLStandbyClusterOnHosts", covers: standbyCode + "docs/standby test/lab/postgres_standby"},
	{name: "PostgreSQL backups with the newest pgBackRest", seconds: 70, suite: postgresEngine,
		tests: "ManagedBackupOnReplica ManagedBackupAcrossMajorUpgrade", needs: "postgresql=17 pgbackrest=18",
		covers: pgBackupCode + "scripts/postgres-newer"},
	{name: "PostgreSQL 18 backups", seconds: 170, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade", needs: "postgresql=18 pgbackrest=18", covers: pgBackupCode},
	{name: "PostgreSQL 17 backups", seconds: 170, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade", needs: "postgresql=17 pgbackrest=17", covers: pgBackupCode},
	{name: "NDB guide on hosts", seconds: 400, suite: ndbHosts(4), tests: "NDBGuide",
		covers: ndbCode + "docs/ndb.md packaging/systemd/ferryman-ndb"},
	{name: "NDB failures on hosts", seconds: 300, suite: ndbHosts(4), tests: "NDBFailures", covers: ndbCode},
	{name: "NDB upgrade with failures on hosts", seconds: 400, suite: ndbHosts(4),
		tests: "NDBUpgradeWithNodesKilled", covers: ndbCode},
	{name: "NDB bad input and rollback on hosts", seconds: 330, suite: ndbHosts(4), tests: "NDBBadInput",
		covers: ndbCode},
	{name: "NDB replacement on hosts", seconds: 400, suite: ndbHosts(6), tests: "NDBReplacement", covers: ndbCode},
	{name: "NDB growth on hosts", seconds: 330, suite: ndbHosts(6), tests: "NDBGrowth", covers: ndbCode},
	{name: "NDB random on hosts", seconds: 300, suite: ndbHosts(4), tests: "NDBRandom", covers: ndbCode},
	{name: "NDB adoption on hosts", seconds: 280, suite: ndbHosts(3), tests: "NDBAdoption", covers: ndbCode},
	{name: "NDB engine restore", seconds: 310, suite: suite{packages: "./dbhooks/ndb"}, tests: "RealRestore",
		needs: "ndb-restore", covers: "dbhooks/ndb/"},
	{name: "NDB restore on hosts", seconds: 420, suite: ndbHosts(4), tests: "NDBRestore",
		needs: "ndb-restore s3", covers: ndbCode + "docs/ndb-backups"},
	{name: "NDB benchmark on hosts", seconds: 400, suite: ndbHosts(6), tests: "NDBRollingRestartBenchmark",
		covers: "test/lab/ndb_benchmark"},
	{name: "PostgreSQL layouts on hosts", seconds: 120, suite: postgresHosts, tests: "PostgreSQLLayoutsOnHosts",
		covers: "dbhooks/postgres/layout dbhooks/postgres/volumes dbhooks/postgres/hostsetup " +
			"agent/setup/ test/lab/postgres_layout"},
	{name: "PostgreSQL hooks on hosts", seconds: 90, suite: postgresHosts, tests: "HooksOnHosts",
		covers: "agent/hooks/ agent/internal/hooknotify/ configs/ test/lab/hooks"},
	{name: "units of PostgreSQL", seconds: 80, suite: postgresHosts, tests: "UnitsOfPostgreSQL",
		covers: hostCode + "dbhooks/exec/ test/lab/postgresql"},
	{name: "units on hosts", seconds: 120, suite: hosts(3), tests: "UnitsOnHosts",
		covers: hostCode + "test/lab/units test/lab/redis_faults"},
	{name: "hosts that are seen", seconds: 90, suite: hosts(3), tests: "HostsThatAreSeen", needs: "apt=prometheus",
		covers: "agent/telemetry agent/internal/liveness/ test/lab/seen"},
	{name: "hosts on bad networks", seconds: 150, suite: hosts(3), tests: "HostsOnBadNetworks",
		covers: "agent/lease/ agent/internal/leasing/ agent/cluster/ agent/rpc/ test/lab/networks"},
	{name: "network cuts", seconds: 180, suite: e2eIsolated, tests: "NetworkCuts",
		covers: failoverCode + "test/e2e/cuts test/e2e/lan"},
	{name: "faults in all pairs", seconds: 240, suite: e2eIsolated, env: long,
		tests:  "FaultsInPairs ReadsAndWritesAreThoseOfOneRegister",
		covers: failoverCode + "test/e2e/pairs test/e2e/linear"},
	{name: "agents on hosts", seconds: 240, suite: hosts(3), tests: "AgentsOnHosts",
		covers: launchCode + "test/lab/agents"},
	{name: "agents of an older format", seconds: 90, suite: hosts(3), tests: "AgentsOfAnOlderFormat",
		covers: launchCode + "agent/state/command test/lab/agents"},
	{name: "a newer package on hosts", seconds: 90, suite: hosts(3), tests: "ANewerPackageOnHosts",
		needs: "deb=next", covers: launchCode + "packaging/ test/lab/newer"},
	{name: "archives as releases", seconds: 240, suite: hosts(3), tests: "ReleasesThatAreArchives",
		needs: "redis-releases", covers: installCode + "test/lab/archives"},
	{name: "external CA on hosts", seconds: 90, suite: hosts(3), tests: "AnAuthorityOfTheCompanyOnHosts",
		covers: memberCode + "test/lab/authority"},
	{name: "removal of a member", seconds: 70, suite: insideHost("./packaging"), tests: "RemovalOnAHost",
		needs: "packages", covers: "packaging/"},
	{name: "packages of dnf", seconds: 150, suite: insideHost("./packaging"), tests: "DnfOnAHost",
		needs: "packages image=dnf", covers: installCode + "packaging/"},
	{name: "packages of two clones", seconds: 150, suite: suite{packages: "./packaging"},
		tests: "PackagesOfTwoClones", needs: "clones", covers: "packaging/build packaging/nfpm"},
	{name: "write gaps of cuts", seconds: 120, suite: e2eIsolated, tests: "WriteGapsOfCuts",
		needs: "redis", covers: "test/e2e/cuts"},
	{name: "PostgreSQL figures on hosts", seconds: 150, suite: postgresHosts, tests: "FiguresOfFerryman",
		covers: "test/lab/figures"},
	{name: "PostgreSQL figures of Patroni on hosts", seconds: 270, suite: postgresHosts,
		tests: "FiguresOfPatroni", needs: "patroni", covers: "test/lab/figures"},
	{name: "agents and power cuts", seconds: 780, suite: hosts(3), tests: "AgentsAndPowerCuts",
		covers: launchCode + "test/lab/cuts"},
	{name: "PostgreSQL all scenarios on hosts", seconds: 780, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long, covers: postgresCode + "test/lab/postgres_"},

	{name: "fuzz", tier: manual, seconds: 420, command: "scripts/fuzz"},
	{name: "simulation with new seeds", tier: manual, seconds: 1200, suite: simulation, tests: "World",
		flags: fmt.Sprint("-world.seeds=20000 -world.from=", time.Now().Unix())},
	{name: "PostgreSQL all random actions on hosts", tier: manual, seconds: 600, suite: postgresHosts,
		tests: "PostgreSQLRandom", env: "FERRYMAN_ACTIONS=all"},
	// The failover tests are left out: their leases are too short for the race detector.
	{name: "clusters with race detector", tier: manual, seconds: 600, suite: e2e,
		tests: rolloutTests, flags: "-race", env: "CGO_ENABLED=1"},
	{name: "repeated failovers", tier: manual, seconds: 900, suite: e2eIsolated, env: long,
		tests: "PrimariesInARow RedisKeepsItsPromises", needs: "redis-releases"},
	{name: "clients beside Redis Sentinel", tier: manual, seconds: 120, suite: e2eIsolated, env: long,
		tests: "ClientsFindThePrimary", needs: "redis redis-clients"},
	{name: "five hosts: systemd", tier: manual, seconds: 200, suite: hosts(5), tests: "HostsWithSystemd"},
	{name: "five hosts: agents", tier: manual, seconds: 360, suite: hosts(5), tests: "AgentsOnHosts"},
	{name: "five hosts: packages", tier: manual, seconds: 240, suite: hosts(5), tests: "ReleasesThatArePackages"},
	{name: "five hosts: a newer package", tier: manual, seconds: 150, suite: hosts(5),
		tests: "ANewerPackageOnHosts", needs: "deb=next"},
}
