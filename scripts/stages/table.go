package main

import (
	"fmt"
	"time"
)

// The suites that several stages share.
var (
	everything = suite{packages: "./...", typicalLoad: 1.6}
	search     = suite{packages: "./test/search", typicalLoad: 2}
	simulation = suite{packages: "./agent/reconcile", typicalLoad: 2}

	// Files are in memory, so that one stage's writes cannot stall another's fsync.
	asRoot   = []string{"in-memory", "own-network"}
	asNobody = []string{"in-memory", "own-network", "as-nobody"}

	redisEngine    = suite{packages: "./dbhooks/redis", setup: "root redis", wrappers: asRoot, typicalLoad: 0.6}
	postgresEngine = suite{packages: "./dbhooks/postgres", setup: "root postgresql", wrappers: asNobody,
		typicalLoad: 1.5}
	postgresBench = suite{packages: "./dbhooks/postgres", tag: "bench", setup: "root postgresql", wrappers: asNobody,
		typicalLoad: 2}
	ndbEngine = suite{packages: "./dbhooks/ndb", setup: "root", wrappers: asRoot, typicalLoad: 0.25}

	e2e         = suite{packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: asRoot, typicalLoad: 0.75}
	e2eAsNobody = suite{packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: asNobody, typicalLoad: 0.75}
	e2ePostgres = suite{packages: "./test/e2e", tag: "e2e", setup: "root postgresql", wrappers: asNobody, typicalLoad: 0.75}
	// PostgreSQL does not run as root, but the test has to create and cut the hosts' network.
	e2ePostgresNetwork = suite{packages: "./test/e2e", tag: "e2e", setup: "root",
		wrappers: []string{"in-memory", "own-network", "as-nobody --manage-network"}, typicalLoad: 0.75}

	browser = suite{packages: "./test/dashboard", tag: "e2e", setup: "chromium"}

	ansibleHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=python deb apt=ansible-core",
		wrappers: []string{"lab run 4"}}

	// The hosts' disks are in memory, and PostgreSQL's data does not fit in the default limit.
	postgresHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 3"}, memory: "2G", typicalLoad: 0.7}
	majorHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=major deb",
		wrappers: []string{"lab run 3"}, memory: "2G", typicalLoad: 1.2}
	postgresSites = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 4"}, memory: "2G", typicalLoad: 0.7}
)

// hosts returns the suite that drives a lab of n hosts.
func hosts(n int) suite {
	return suite{packages: "./test/lab", tag: "lab", setup: "image deb",
		wrappers: []string{fmt.Sprint("lab run ", n)}, typicalLoad: 0.5}
}

// ndbHosts is like hosts, with NDB's releases and enough memory for its processes and files.
func ndbHosts(n int) suite {
	s := hosts(n)
	s.setup, s.memory, s.typicalLoad = s.setup+" ndb", "3G", 0.125*float64(n)
	return s
}

// insideHost returns the suite that runs a package's tests inside a host with systemd.
func insideHost(pkg string) suite {
	return suite{packages: pkg, setup: "image", wrappers: []string{"host"}}
}

const (
	long = "FERRYMAN_LONG=1"

	// Each fault of a host once, on the primary or on one of NDB's data hosts.
	hostFaults = "FERRYMAN_ACTIONS=copy-host,slow-dns,dns-outage,move-agent,move-host,move-all,full-disk,read-only-disk"

	// The scenarios that every run of CI covers on real servers of each engine.
	lifecycle = "upgrade rollback failover partition backup restore"

	// The end-to-end tests that need nothing but Go.
	rolloutTests = "AgentsComeAndGo HostsComeAndGo ALeaderThatDiesAtAnyStepIsSucceeded " +
		"AMinimalAPIServerIsEnough QuorumIsPermanentlyLost DataOfTheRelease " +
		"KeysOutliveTheirAgents AgentsComeAndGoBesideThePrimary "
	failoverTests = "PrimariesInARow FaultsInPairs WithoutA.* " +
		"ReadsAndWritesAreThoseOfOneRegister TheRegisterModelFindsStaleReads "
	agentUpgradeTests = "AgentsUpgradeThemselves TheFormatRisesWithTheLastAgent "
)

// table lists every stage. Core stages start in this order, as far as they fit beside each other.
var table = []stage{
	// Core stages.
	{name: "lint", tier: core, seconds: 150, background: true, script: "scripts/lint"},
	{name: "apidiff", tier: core, seconds: 30, cpu: 47, background: true, script: "scripts/apidiff"},
	{name: "dashboard types", tier: core, seconds: 5, background: true, script: "scripts/dashboard check",
		needs: "npm"},
	{name: "simulation cases", tier: core, seconds: 30, background: true, suite: simulation, tests: "World.+"},
	{name: "search", tier: core, seconds: 55, background: true, suite: search, flags: "-search.bound=2"},
	{name: "simulation", tier: core, seconds: 160, background: true, suite: simulation, tests: "World",
		flags: "-world.seeds=3000"},
	{name: "NDB lifecycle on hosts", tier: core, seconds: 400, cpu: 213, suite: ndbHosts(4),
		tests: "NDBLifecycle", needs: "ndb-restore s3", scenarios: lifecycle},
	{name: "PostgreSQL on hosts", tier: core, seconds: 190, cpu: 125, suite: postgresHosts,
		tests: "PostgreSQLOnHosts"},
	{name: "upgrade from the last release", tier: core, seconds: 100, cpu: 48, suite: e2e,
		tests: "UpgradeFromReleaseDuringRollout", needs: "release redis-releases"},
	{name: "Redis lifecycle", tier: core, seconds: 40, cpu: 16, suite: e2e, tests: "RedisLifecycle",
		needs: "redis-releases", scenarios: lifecycle},
	{name: "PostgreSQL 18 lifecycle", tier: core, seconds: 85, cpu: 57, suite: e2ePostgresNetwork,
		tests: "PostgreSQLLifecycle", needs: "postgresql=18 pgbackrest=18", scenarios: lifecycle},
	{name: "PostgreSQL lifecycle", tier: core, seconds: 90, cpu: 74, suite: e2ePostgresNetwork,
		tests: "PostgreSQLLifecycle", needs: "postgresql", scenarios: lifecycle},
	{name: "PostgreSQL from the release on hosts", tier: core, seconds: 90, cpu: 45, suite: postgresHosts,
		tests: "PostgreSQLFromReleaseOnHosts", needs: "release"},
	{name: "Redis", tier: core, seconds: 130, cpu: 68, suite: redisEngine,
		needs: "redis-releases redis-newer"},
	{name: "beside release 8d1e1a8", tier: core, seconds: 35, cpu: 32, suite: e2e,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=8d1e1a8"},
	{name: "beside release 26a5bfc", tier: core, seconds: 35, cpu: 32, suite: e2e,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=26a5bfc"},
	{name: "beside release cb26b98", tier: core, seconds: 35, cpu: 35, suite: e2e,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=cb26b98"},
	{name: "beside release ee89409", tier: core, seconds: 35, cpu: 33, suite: e2e,
		tests: "AgentsOfTheReleaseBesideOurs", needs: "release=ee89409"},
	{name: "as another user", tier: core, seconds: 15, needs: "root",
		suite: suite{packages: "./agent/cluster ./agent/identity", wrappers: []string{"as-nobody"}}},
	{name: "as root", tier: core, seconds: 10, needs: "root",
		suite: suite{packages: "./agent/hooks ./agent/installer ./agent/rpc ./agent/setup"}},
	{name: "clusters", tier: core, seconds: 160, cpu: 201, suite: e2e,
		tests: "ClusterLifecycle " + rolloutTests + failoverTests + agentUpgradeTests},
	// Each simulation runs in one goroutine, so it has no races to find.
	{name: "race", tier: core, seconds: 650, suite: everything, maySkip: true,
		skip: "World.* Search.* ClusterLifecycle", flags: "-race", env: "CGO_ENABLED=1 SLOW_TESTS=1"},

	// Share 1, Monday.
	{name: "agents on hosts", share: 1, seconds: 400, cpu: 460, suite: hosts(3), tests: "AgentsOnHosts"},
	{name: "removal of a member", share: 1, seconds: 70, cpu: 39, suite: insideHost("./packaging"),
		tests: "RemovalOnAHost", needs: "packages"},
	{name: "PostgreSQL rollouts with slots", share: 1, seconds: 90, cpu: 100, suite: e2ePostgres,
		tests: "PostgreSQLRolloutsKeepUnreplicatedState PostgreSQLRollsBackBeforeItFailsOver"},
	{name: "Grafana queries", share: 1, seconds: 20, cpu: 1, suite: suite{packages: "./test/dashboard", tag: "e2e"},
		tests: "GrafanaQueries", needs: "apt=prometheus"},
	{name: "NDB adoption on hosts", share: 1, seconds: 310, cpu: 157, suite: ndbHosts(3), tests: "NDBAdoption"},
	{name: "NDB host faults on hosts", share: 1, seconds: 420, suite: ndbHosts(4), tests: "NDBRandom",
		needs: "ndb-restore s3", env: "FERRYMAN_ACTIONS=dns-outage,move-host,full-disk:2,read-only-disk"},
	{name: "NDB backups", share: 1, seconds: 30, cpu: 10, suite: e2eAsNobody, tests: "NDBBackups", needs: "ndb"},
	{name: "NDB engine adoption", share: 1, seconds: 80, cpu: 6, suite: ndbEngine, tests: "RealAdoption",
		needs: "ndb"},
	{name: "NDB engine replacements", share: 1, seconds: 140, cpu: 24, suite: ndbEngine, tests: "RealReplacements",
		needs: "ndb"},
	{name: "packages", share: 1, seconds: 40, cpu: 26, suite: suite{packages: "./packaging"}, skip: ".*Host .*Clones",
		needs: "packages"},
	{name: "PostgreSQL all scenarios on hosts", share: 1, seconds: 1240, cpu: 1194, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long},

	// Share 2, Tuesday.
	{name: "two clusters handed back on hosts", share: 2, seconds: 85, suite: postgresHosts,
		tests: "TwoClustersAreHandedBack"},
	{name: "interrupted hand-back on hosts", share: 2, seconds: 90, suite: postgresHosts,
		tests: "HandBackIsInterrupted"},
	{name: "NDB guide on hosts", share: 2, seconds: 420, suite: ndbHosts(4), tests: "NDBGuide"},
	{name: "PostgreSQL layouts on hosts", share: 2, seconds: 120, suite: postgresHosts,
		tests: "PostgreSQLLayoutsOnHosts"},
	{name: "PostgreSQL backups on hosts", share: 2, seconds: 160, suite: postgresHosts,
		tests: "PostgreSQLBackupsOnHosts", needs: "s3"},
	{name: "a newer package on hosts", share: 2, seconds: 110, cpu: 100, suite: hosts(3), tests: "ANewerPackageOnHosts",
		needs: "deb=next"},
	{name: "backup stores", share: 2, seconds: 40, cpu: 7, suite: suite{packages: "./internal/backupstore"},
		needs: "s3"},
	{name: "external CA on hosts", share: 2, seconds: 100, cpu: 57, suite: hosts(3),
		tests: "AnAuthorityOfTheCompanyOnHosts"},
	{name: "hosts that are seen", share: 2, seconds: 100, cpu: 75, suite: hosts(3), tests: "HostsThatAreSeen",
		needs: "apt=prometheus"},
	{name: "NDB random on hosts", share: 2, seconds: 380, cpu: 250, suite: ndbHosts(4), tests: "NDBRandom",
		needs: "ndb-restore s3", env: "FERRYMAN_ACTIONS=restart-by-hand,ddl,partition:11,password:1,stop-by-hand:1," +
			"single-user,stop-management-by-hand,backup,host-returns:3,ddl-while-sql-node-starts"},
	{name: "NDB upgrade with failures on hosts", share: 2, seconds: 400, cpu: 246, suite: ndbHosts(4),
		tests: "NDBUpgradeWithNodesKilled"},
	{name: "PostgreSQL 18", share: 2, seconds: 380, cpu: 580, suite: postgresEngine, skip: "ManagedBackup.*",
		needs: "postgresql=18 pgbackrest=18"},
	{name: "Redis backups and restores survive kills", share: 2, seconds: 150, suite: e2eAsNobody,
		needs: "redis", tests: "RedisBackupsSurviveKills RedisRestoreSurvivesKills"},
	{name: "PostgreSQL guide on hosts", share: 2, seconds: 140, cpu: 130, suite: postgresHosts, tests: "PostgreSQLGuide"},
	{name: "quick start adopts PostgreSQL", share: 2, seconds: 30, suite: postgresHosts, tests: "QuickStartAdoptsPostgreSQL"},
	{name: "quick start adopts Redis", share: 2, seconds: 25, suite: hosts(3), tests: "QuickStartAdoptsRedis"},
	{name: "Redis backups on hosts", share: 2, seconds: 85, cpu: 45, suite: hosts(3), tests: "RedisBackupsOnHosts",
		needs: "s3"},

	// Share 3, Wednesday.
	{name: "PostgreSQL restore loses the leader", share: 3, seconds: 170, cpu: 142, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesLeader"},
	{name: "agents and power cuts", share: 3, seconds: 780, suite: hosts(3), tests: "AgentsAndPowerCuts"},
	{name: "backups and restores", share: 3, seconds: 310, suite: e2e,
		tests: "BackupsSurviveKills RestoreSurvivesKills BootstrapFromBackups DrillDoesNotTake.* SecondRepositoryOwner"},
	{name: "control groups", share: 3, seconds: 5, suite: suite{packages: "./systemd"}, tests: ".*Cgroup.*",
		needs: "root"},
	{name: "hosts on bad networks", share: 3, seconds: 150, suite: hosts(3), tests: "HostsOnBadNetworks"},
	{name: "hosts with systemd", share: 3, seconds: 130, suite: hosts(3), tests: "HostsWithSystemd",
		needs: "apt=prometheus"},
	{name: "members on hosts", share: 3, seconds: 180, suite: hosts(5), tests: "MembersOnHosts",
		needs: "release=ee89409"},
	{name: "NDB bad input on hosts", share: 3, seconds: 330, suite: ndbHosts(4), tests: "NDBBadInput"},
	{name: "NDB engine repairs", share: 3, seconds: 330, suite: ndbEngine, tests: "RealRepairs", needs: "ndb"},
	{name: "NDB failures on hosts", share: 3, seconds: 300, suite: ndbHosts(4), tests: "NDBFailures"},
	{name: "NDB protocol", share: 3, seconds: 35, suite: suite{packages: "./dbhooks/ndb/internal/mgm"},
		needs: "ndb"},
	{name: "PostgreSQL 18 backups", share: 3, seconds: 330, cpu: 500, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade", needs: "postgresql=18 pgbackrest=18"},
	{name: "PostgreSQL backups with the newest pgBackRest", share: 3, seconds: 70, suite: postgresEngine,
		tests: "ManagedBackupOnReplica ManagedBackupAcrossMajorUpgrade", needs: "postgresql=17 pgbackrest=18"},
	{name: "PostgreSQL made by hand on hosts", share: 3, seconds: 60, suite: postgresHosts,
		tests: "AClusterMadeByHandIsAdoptedOnHosts"},
	{name: "PostgreSQL restore loses an agent", share: 3, seconds: 250, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesAgent"},
	{name: "units of PostgreSQL", share: 3, seconds: 80, suite: postgresHosts, tests: "UnitsOfPostgreSQL"},

	// Share 4, Thursday.
	{name: "PostgreSQL mixed restores", share: 4, seconds: 130, cpu: 94, suite: e2ePostgres, needs: "agent",
		tests: "PostgreSQLSeededRestores",
		env:   "FERRYMAN_ACTIONS=change,drop-database:1,restore:1,drill:1,expire:2,outage:9"},
	{name: "network cuts", share: 4, seconds: 200, cpu: 170, suite: e2e, tests: "NetworkCuts"},
	// The skipped test needs a real disk, and runs in the unit stage.
	{name: "a host with systemd", share: 4, seconds: 25, suite: insideHost("./systemd"),
		skip: "StopWaitsForWhatIsWritten"},
	{name: "Ansible refusals", share: 4, seconds: 180, suite: ansibleHosts,
		tests: "AnsibleCreatesNoClusterByMistake"},
	{name: "NDB engine drain", share: 4, seconds: 90, suite: ndbEngine, tests: "RealDrain",
		needs: "ndb apt=haproxy"},
	{name: "NDB engine new node group", share: 4, seconds: 360, suite: ndbEngine, tests: "RealNewGroup",
		needs: "ndb"},
	{name: "NDB engine SQL nodes", share: 4, seconds: 380, cpu: 84, suite: ndbEngine,
		tests: "RealSQLNodeState RealFullTable", needs: "ndb"},
	{name: "NDB growth on hosts", share: 4, seconds: 280, cpu: 190, suite: ndbHosts(6), tests: "NDBGrowth"},
	{name: "NDB initial restart", share: 4, seconds: 260, suite: e2eAsNobody, tests: "NDBInitialRestart",
		needs: "ndb"},
	{name: "NDB second management node", share: 4, seconds: 160, suite: e2eAsNobody,
		tests: "NDBSecondManagementNode", needs: "ndb"},
	{name: "packages on a host", share: 4, seconds: 90, suite: insideHost("./packaging"), tests: ".*Host",
		skip: "Dnf.* Removal.*", needs: "packages"},
	{name: "PostgreSQL 17", share: 4, seconds: 380, suite: postgresEngine, skip: "ManagedBackup.*",
		needs: "postgresql=17 pgbackrest=17"},
	{name: "PostgreSQL backup faults on hosts", share: 4, seconds: 220, cpu: 116, suite: postgresHosts,
		tests: "PostgreSQLBackupFaultsOnHosts", needs: "s3"},
	{name: "PostgreSQL disaster recovery on hosts", share: 4, seconds: 110, suite: postgresHosts,
		tests: "PostgreSQLDisasterRecoveryOnHosts", needs: "s3"},
	{name: "PostgreSQL hooks on hosts", share: 4, seconds: 90, suite: postgresHosts, tests: "HooksOnHosts"},
	{name: "PostgreSQL standby cluster on hosts", share: 4, seconds: 190, suite: postgresSites,
		tests: "PostgreSQLStandbyClusterOnHosts"},
	{name: "Redis 8.0", share: 4, seconds: 70, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer=redis-8.0"},
	{name: "the journal of a host", share: 4, seconds: 10, suite: insideHost("./agent/telemetry"),
		tests: "TheJournalOfAHost"},
	{name: "units on hosts", share: 4, seconds: 120, suite: hosts(3), tests: "UnitsOnHosts"},

	// Share 5, Friday.
	{name: "Redis host faults on hosts", share: 5, seconds: 275, cpu: 142, suite: hosts(3), tests: "RedisRandom",
		env: hostFaults},
	{name: "agents of an older format", share: 5, seconds: 90, suite: hosts(3),
		tests: "AgentsOfAnOlderFormat"},
	{name: "alert rules", share: 5, seconds: 10, suite: suite{packages: "./agent/telemetry ./apiserver"},
		tests: "Promtool", needs: "apt=prometheus"},
	{name: "archives as releases", share: 5, seconds: 240, suite: hosts(3), tests: "ReleasesThatAreArchives",
		needs: "redis-releases"},
	{name: "clients find the primary", share: 5, seconds: 40, suite: e2e, tests: "ClientsFindThePrimary",
		needs: "redis redis-clients"},
	{name: "dashboard", share: 5, seconds: 180, suite: browser,
		skip: "RealCluster AgentsOfTheRelease GrafanaQueries"},
	{name: "demo", share: 5, seconds: 110, script: "scripts/lab/demo demodb redis", needs: "redis-releases"},
	{name: "NDB demo", share: 5, seconds: 340, script: "scripts/lab/demo ndb", needs: "ndb"},
	{name: "NDB engine arbitration", share: 5, seconds: 180, suite: ndbEngine, needs: "ndb",
		tests: "RealTwoHosts RealSplitBrain RealLoserOfArbitrationWaits"},
	{name: "NDB restore on hosts", share: 5, seconds: 420, suite: ndbHosts(4), tests: "NDBRestore",
		needs: "ndb-restore s3"},
	{name: "packages as releases", share: 5, seconds: 280, cpu: 246, suite: hosts(3),
		tests: "ReleasesThatArePackages"},
	{name: "packages of two clones", share: 5, seconds: 150, suite: suite{packages: "./packaging"},
		tests: "PackagesOfTwoClones", needs: "clones"},
	{name: "PostgreSQL 17 backups", share: 5, seconds: 220, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade .*AtStandbySite.+ .*Drill .*ManyTables .*SecondRepository", needs: "postgresql=17 pgbackrest=17"},
	{name: "PostgreSQL standby clusters", share: 5, seconds: 300, suite: e2eAsNobody, needs: "postgresql",
		tests: "StandbyClusterWith.*"},
	{name: "Redis second repository", share: 5, seconds: 40, cpu: 25, suite: e2e, tests: "RedisSecondRepository", needs: "redis"},
	{name: "Redis backups", share: 5, seconds: 60, suite: e2e, tests: "RedisBackupsIn.*",
		needs: "redis s3 apt=age apt=zstd"},
	{name: "the lab itself", share: 5, seconds: 60, suite: suite{packages: "./scripts/lab"}, needs: "image",
		env: "FERRYMAN_LAB_ITSELF=1 LAB_CGROUP="},

	// Share 6, Saturday.
	{name: "PostgreSQL backups survive kills", share: 6, seconds: 220, cpu: 184, suite: e2ePostgres,
		tests: "PostgreSQLBackupsSurviveKills"},
	{name: "dashboard of real clusters", share: 6, seconds: 140, suite: browser,
		tests: "RealCluster AgentsOfTheRelease", needs: "release=cb26b98"},
	{name: "faults in all pairs", share: 6, seconds: 240, suite: e2e, env: long,
		tests: "FaultsInPairs ReadsAndWritesAreThoseOfOneRegister"},
	{name: "fleet with Ansible", share: 6, seconds: 240, suite: ansibleHosts, tests: "FleetWithAnsible",
		needs: "release=cb26b98"},
	{name: "NDB engine partial start", share: 6, seconds: 200, suite: ndbEngine, tests: "RealPartialStart",
		needs: "ndb"},
	{name: "NDB engine returning host", share: 6, seconds: 130, suite: ndbEngine, needs: "ndb",
		tests: "RealReplacedManagementNodeReturns"},
	{name: "NDB engine restore", share: 6, seconds: 310, suite: ndbEngine, tests: "RealRestore",
		needs: "ndb-restore"},
	{name: "NDB replacement on hosts", share: 6, seconds: 400, suite: ndbHosts(6), tests: "NDBReplacement"},
	{name: "network cuts of Redis", share: 6, seconds: 80, suite: e2e, tests: "NetworkCutsOfRedis",
		needs: "redis-releases"},
	{name: "packages of dnf", share: 6, seconds: 150, suite: insideHost("./packaging"), tests: "DnfOnAHost",
		needs: "packages image=dnf"},
	{name: "PostgreSQL adopted on hosts", share: 6, seconds: 60, suite: postgresHosts,
		tests: "PostgreSQLIsAdoptedOnHosts"},
	{name: "PostgreSQL backups", share: 6, seconds: 330, cpu: 500, suite: postgresEngine,
		tests: "ManagedBackup.*", skip: ".*MajorUpgrade"},
	{name: "PostgreSQL random on hosts", share: 6, seconds: 300, suite: postgresHosts,
		tests: "PostgreSQLRandom"},
	{name: "Redis with race detector", share: 6, seconds: 90, suite: redisEngine,
		skip: ".*BetweenBuilds .*AcrossReleases", needs: "redis-releases", flags: "-race", env: "CGO_ENABLED=1"},
	{name: "Valkey 8.1", share: 6, seconds: 70, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer=valkey-8.1"},

	// Share 7, Sunday.
	{name: "PostgreSQL recovery from the second repository", share: 7, seconds: 95, cpu: 69, suite: e2ePostgres,
		tests: "PostgreSQLSecondRepository"},
	{name: "a restarted primary", share: 7, seconds: 80, cpu: 87, suite: e2ePostgres,
		tests: "PostgreSQLPrimaryRestoredFromSnapshot PrimaryOfTwoRestartsAlone"},
	{name: "adoption on hosts", share: 7, seconds: 170, cpu: 161, suite: hosts(3), tests: "Adoption"},
	{name: "clusters of PostgreSQL", share: 7, seconds: 130, cpu: 140, suite: e2eAsNobody,
		tests: "ClientsOfPostgreSQL DurabilityOfPostgreSQL PostgreSQLPrimaryRestartsEmpty",
		needs: "postgresql apt=haproxy apt=pgbouncer"},
	{name: "NDB repairs of each role", share: 7, seconds: 360, cpu: 170, suite: e2eAsNobody,
		tests: "NDBRepairsOfEachRole", needs: "ndb"},
	{name: "NDB engine restarts", share: 7, seconds: 90, cpu: 13, suite: ndbEngine, tests: "RealRestarts",
		needs: "ndb"},
	{name: "NDB engine TLS", share: 7, seconds: 65, cpu: 8, suite: ndbEngine, needs: "ndb",
		tests: "RealTLS RealRollbackOfManagementParameter"},
	{name: "operator commands", share: 7, seconds: 30, cpu: 14, suite: e2e, tests: "OperatorCommands",
		needs: "redis"},
	{name: "pause and failsafe", share: 7, seconds: 45, cpu: 33, suite: e2eAsNobody, needs: "postgresql redis",
		tests: "PauseAndFailsafeWithPostgreSQL PauseAndFailsafeWithRedis"},
	{name: "PostgreSQL", share: 7, seconds: 380, cpu: 568, suite: postgresEngine, skip: "ManagedBackup.*"},
	{name: "PostgreSQL moves from Patroni on hosts", share: 7, seconds: 260, cpu: 274, suite: postgresHosts,
		tests: "MovingFromPatroni", needs: "patroni"},
	{name: "PostgreSQL restore loses a host", share: 7, seconds: 250, cpu: 181, suite: e2ePostgres,
		tests: "PostgreSQLRestoreLosesHost"},
	{name: "PostgreSQL upgrades on hosts", share: 7, seconds: 95, cpu: 63, suite: postgresHosts,
		tests: "PostgreSQLUpgradesOnHosts"},
	{name: "Redis 8.8", share: 7, seconds: 110, suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer redis-conda=redis-8.8.0"},
	{name: "Redis comes back", share: 7, seconds: 30, cpu: 26, suite: e2e, needs: "redis",
		tests: "RedisComesBackFromNothing RedisPrimaryRestartsBehindItsReplicas RedisDataOfTheRelease " +
			"AFullDiskMovesThePrimary"},
	{name: "Redis guide on hosts", share: 7, seconds: 90, suite: hosts(3), tests: "RedisGuide"},
	{name: "Redis loses its primary", share: 7, seconds: 30, cpu: 28, suite: e2e, needs: "redis-releases",
		tests: "RedisKeepsItsPromises TheClientFindsASecondPrimary ParametersOfRedis"},
	{name: "Redis operator actions", share: 7, seconds: 25, cpu: 18, suite: e2e, needs: "redis redis-newer",
		tests: "RedisManualFailover RedisUserOnThePrimaryOnly RedisBootstrapWithSmallerMaxmemory " +
			"RedisRollbackAcrossFormats RedisPrerequisites"},
	{name: "unit", share: 7, seconds: 160, suite: everything, maySkip: true},
	{name: "Valkey 9.1", share: 7, seconds: 110, cpu: 82, suite: redisEngine,
		skip: ".*BetweenBuilds .*AcrossReleases", needs: "redis-releases redis-newer redis-conda=valkey-9.1.0"},

	// Major upgrades.
	{name: "PostgreSQL major upgrade on hosts", share: 8, seconds: 330, suite: majorHosts, tests: "MajorUpgradeGuide"},
	{name: "PostgreSQL major upgrade loses hosts", share: 8, seconds: 420, suite: majorHosts,
		tests: "MajorUpgradeSurvivesKillsOnHosts"},
	{name: "PostgreSQL major upgrade", share: 8, seconds: 330, cpu: 380, suite: e2eAsNobody, needs: "postgresql=17 pgbackrest=17 agent",
		tests: "MajorUpgrade MajorUpgradeOfAStandbyCluster"},
	{name: "PostgreSQL major upgrade to 18", share: 8, seconds: 170, cpu: 200, suite: e2eAsNobody, needs: "postgresql=18",
		tests: "MajorUpgradeOfOtherSizes"},
	{name: "PostgreSQL major undo", share: 8, seconds: 330, suite: e2eAsNobody,
		tests: "MajorUndoKeepsWrites MajorUndoReportsLosses MajorReserveRelease", needs: "postgresql=17 pgbackrest=17 agent"},
	{name: "PostgreSQL major undo from 18", share: 8, seconds: 100, suite: e2eAsNobody, tests: "MajorUndoReportsLosses",
		needs: "postgresql=18 pgbackrest=18"},
	{name: "PostgreSQL major upgrade commands", share: 8, seconds: 200, cpu: 158, suite: e2eAsNobody, tests: "MajorCommands",
		needs: "postgresql=17 pgbackrest=17 agent"},

	// Benchmarks, soak tests and longer variants.
	{name: "fuzz", tier: manual, seconds: 420, script: "scripts/fuzz"},
	{name: "large search", tier: manual, seconds: 650, cpu: 1190, suite: search, flags: "-search.bound=3"},
	{name: "simulation with new seeds", tier: manual, seconds: 1200, suite: simulation, tests: "World",
		flags: fmt.Sprint("-world.seeds=20000 -world.from=", time.Now().Unix())},
	{name: "PostgreSQL all random actions on hosts", tier: manual, seconds: 600, suite: postgresHosts,
		tests: "PostgreSQLRandom", env: "FERRYMAN_ACTIONS=all"},
	{name: "PostgreSQL host faults on hosts", tier: manual, seconds: 460, cpu: 307, suite: postgresHosts,
		tests: "PostgreSQLRandom", env: hostFaults},
	{name: "NDB all host faults on hosts", tier: manual, seconds: 740, cpu: 452, suite: ndbHosts(4), tests: "NDBRandom",
		needs: "ndb-restore s3", env: hostFaults + ",full-disk:2,read-only-disk:2"},
	{name: "Redis random on hosts", tier: manual, seconds: 660, suite: hosts(3), tests: "RedisRandom"},
	{name: "PostgreSQL seeded restores", tier: manual, seconds: 3600, suite: e2ePostgres, needs: "agent",
		tests: "PostgreSQLSeededRestores"},
	// The failover tests are left out: their leases are too short for the race detector.
	{name: "clusters with race detector", tier: manual, seconds: 600, suite: e2e, tests: rolloutTests,
		flags: "-race", env: "CGO_ENABLED=1"},
	{name: "repeated failovers", tier: manual, seconds: 900, suite: e2e, env: long,
		tests: "PrimariesInARow RedisKeepsItsPromises", needs: "redis-releases"},
	{name: "clients beside Redis Sentinel", tier: manual, seconds: 120, suite: e2e, env: long,
		tests: "ClientsFindThePrimary", needs: "redis redis-clients"},
	{name: "five hosts: systemd", tier: manual, seconds: 200, suite: hosts(5), tests: "HostsWithSystemd",
		needs: "apt=prometheus"},
	{name: "five hosts: agents", tier: manual, seconds: 360, suite: hosts(5), tests: "AgentsOnHosts"},
	{name: "five hosts: packages", tier: manual, seconds: 240, suite: hosts(5),
		tests: "ReleasesThatArePackages"},
	{name: "five hosts: a newer package", tier: manual, seconds: 150, suite: hosts(5),
		tests: "ANewerPackageOnHosts", needs: "deb=next"},
	{name: "PostgreSQL figures of backups on hosts", tier: manual, seconds: 90, suite: postgresHosts,
		tests: "FiguresOfBackups", needs: "s3"},
	{name: "PostgreSQL archiving benchmark", tier: manual, seconds: 80, suite: postgresBench,
		tests: "ArchivingBenchmark", needs: "s3"},
	{name: "NDB random with replacements on hosts", tier: manual, seconds: 3900, suite: ndbHosts(6),
		tests: "NDBRandom", needs: "ndb-restore s3"},
	{name: "NDB benchmark on hosts", tier: manual, seconds: 500, suite: ndbHosts(6),
		tests: "NDBRollingRestartBenchmark"},
	{name: "major upgrade benchmark", tier: manual, seconds: 900, tests: "MajorBenchmark", needs: "postgresql=17",
		suite: suite{packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: []string{"own-network", "as-nobody"}}},
	{name: "large archive benchmark", tier: manual, seconds: 170, tests: "LargeArchiveBenchmark",
		suite: suite{packages: "./dbhooks/postgres", tag: "bench", setup: "root postgresql", wrappers: asNobody}},
	{name: "write gaps of cuts", tier: manual, seconds: 120, suite: e2e, tests: "WriteGapsOfCuts",
		needs: "redis"},
	{name: "PostgreSQL figures on hosts", tier: manual, seconds: 150, suite: postgresHosts,
		tests: "FiguresOfFerryman"},
	{name: "PostgreSQL figures of Patroni on hosts", tier: manual, seconds: 270, suite: postgresHosts,
		tests: "FiguresOfPatroni", needs: "patroni"},
}
