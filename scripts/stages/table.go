package main

import (
	"fmt"
	"time"
)

// The areas of the code, for stage.covers.
const (
	agentCode     = `^(agent|model|upgrade|internal/(host|wait))/|^go.mod `
	backupCode    = `backup|restore|archiv|/heartbeat `
	commandCode   = `^cmd/|render `
	failoverCode  = `failover|\blease|guard|election|fenc|pause `
	fleetCode     = `apiserver|fleet|render|telemetry|^configs/ `
	hostCode      = `^(packaging|systemd)/|install|setup|quickstart|hand.?back `
	majorCode     = `major|undo|reserve|relocate `
	memberCode    = `member|identity|peers|secrets|^agent/(cluster|rpc)/|^agent/state/(keys|databaseca|remote|retired) `
	ndbCode       = `ndb `
	postgresCode  = `postgres|patroni `
	provisionCode = `provision|unattended|sponsor|ticket|setups|template|quickstart `
	redisCode     = `redis|sentinel `
	turnCode      = `/turns?[/._]|hosts|shutdown|/pass[._]|retired `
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
		wrappers: []string{"lab run 4"}, memory: "2G"}

	// The hosts' disks are in memory, and PostgreSQL's data does not fit in the default limit.
	postgresHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 3"}, memory: "2G", typicalLoad: 0.7}
	majorHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=major deb",
		wrappers: []string{"lab run 3"}, memory: "2G", typicalLoad: 1.2}
	fullDiskHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=major deb disks",
		wrappers: []string{"lab run 3"}, memory: "5G", typicalLoad: 1.5}
	// Each host unpacks a whole release of Debian.
	upgradableHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=upgradable deb",
		wrappers: []string{"lab run 3"}, memory: "3G", typicalLoad: 1}
	trixieHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=trixie deb",
		wrappers: []string{"lab run 4"}, memory: "2G", typicalLoad: 0.7}
	cloudHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=cloud deb",
		wrappers: []string{"lab run 1"}, memory: "2G", typicalLoad: 0.7}
	provisionedMajorHosts = suite{packages: "./test/lab", tag: "lab", setup: "image=major deb",
		wrappers: []string{"lab run 1"}, memory: "2G", typicalLoad: 1}
	postgresSites = suite{packages: "./test/lab", tag: "lab", setup: "image=postgresql deb",
		wrappers: []string{"lab run 4"}, memory: "2G", typicalLoad: 0.7}
)

// The versions of PostgreSQL, as variants.
var (
	postgres14 = [2]string{"14", "postgresql=14"}
	postgres15 = [2]string{"15", "postgresql"}
	postgres17 = [2]string{"17", "postgresql=17 pgbackrest=17"}
	postgres18 = [2]string{"18", "postgresql=18 pgbackrest=18"}
	postgres19 = [2]string{"19", "postgresql=19 pgbackrest=19"}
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

// rondbHosts is like hosts, with the libraries and the least memory that RonDB needs.
func rondbHosts(n int) suite {
	s := hosts(n)
	s.setup, s.memory, s.typicalLoad = s.setup+" apt=libaio1 apt=libnuma1 apt=libncurses6", "5G", 1
	return s
}

// insideHost returns the suite that runs a package's tests inside a host with systemd.
func insideHost(pkg string) suite {
	return suite{packages: pkg, setup: "image", wrappers: []string{"host"}}
}

const (
	long = "FERRYMAN_LONG=1"
	slow = "SLOW_TESTS=1"

	// Each fault of a host once, on the primary or on one of NDB's data hosts.
	hostFaults = "FERRYMAN_ACTIONS=copy-host,slow-dns,dns-outage,move-agent,move-host,move-all,full-disk,read-only-disk"

	// The scenarios that every run of CI covers on real servers of each engine.
	lifecycle = "upgrade rollback failover partition backup restore"

	// The end-to-end tests that need nothing but Go.
	rolloutTests = "AgentRestartsAndRefusedJoins ScalingAndHostLoss RolloutSurvivesLeaderCrashAtEveryStep " +
		"LostPrimaryHostIsKeptUntilReleased " +
		"ClusterWorksWithMinimalAPIServer QuorumIsPermanentlyLost StartsFromOlderReleaseData " +
		"RotatedKeysSurviveAgentCrashes AgentRestartsDoNotInterruptWrites "
	failoverTests = "RepeatedFailoversAndSwitchovers SingleAndDoubleProcessFaults FailoverWithoutAPIServer " +
		"PrimaryIsReadOnlyWithoutQuorum ReadsAndWritesAreLinearizable LinearizabilityModelDetectsStaleReads "
	agentUpgradeTests = "AgentsUpgradeThemselves StateFormatIsRaisedAfterLastAgentUpgrade "

	// The PostgreSQL engine's tests that depend on what differs between major versions: the formats
	// of WAL and pg_control, catalogs, parameters, log messages, and the options of pg_rewind,
	// pg_basebackup and pgBackRest. The other tests run on one version.
	versionSensitiveTests = "Conformance Adoption ManagedAccessRules LocaleEncodingAndChecksums SynchronousReplication " +
		"Rewind RewindCrashedServers CloneFromAStandby TablespacesAreCopied PointInTimeRecovery " +
		"PositionOnDiskIncludesWALAfterTheCheckpoint PositionOfStandbyOnRecycledSegment ReceivedLSNInsideARecord " +
		"PrimaryThatLostWALStartsANewTimeline FailoverArchivesTheBacklog ReplicaBeyondWALRetentionIsRecloned " +
		"MonitoringDetailMatchesTheServers " +
		"CommonParametersAreAccepted UnusableParametersAreRejected LimitsAreLoweredOnThePrimaryFirst " +
		"ParameterPauseIsNotMistakenForTheRecoveryTarget PreflightRefusesTheCurvesThatBreakTheHandshake " +
		"ChangesKeepOutputPluginsUsable LogicalSlots CopySkipsNoChange UnusableCopyIsDroppedBeforeAPromotion " +
		"SlotsOutliveTheirPrimary StrandedSlotsRetainLimitedWAL LostSlotIsDroppedAndItsStandbyNeedsAClone " +
		"SettingsChangeWhereAlterSystemIsForbidden UnusableCopyIsDroppedAfterAPromotionWithoutSessions " +
		"SlotsOfAdoptedServersAreProtected ParametersMustFitTheData BlockedLoginsAreReported ExhaustedConnectionsAreReported " +
		"OnlyFilesThatEverySessionNeedsFailTheServer SessionThatHoldsUpOthersIsNamed LibraryThatKeepsClientsOutIsReported " +
		"SwitchoverWithAHungArchive RewindLeavesTheHostsFiles WaitEventsExist ReadersDoNotBlockPromotion " +
		"ManagedBackupOnReplica ManagedBackupRestoresCluster ManagedBackupRestoreReportsWhatTheWALHasAdded " +
		"ManagedBackupVerificationFindsCorruption ManagedBackupRangeEndsAtDamagedWAL " +
		"ManagedBackupBeforeDropDatabase ManagedBackupFindsRestorePointsAndTransactions " +
		"ManagedBackupArchivesSegmentsThatWereNotQueued"
)

// table lists every stage. Core stages start in this order, as far as they fit beside each other.
var table = []stage{
	// Core stages. They must fit in CI's 70 minutes on a new machine that needs 2.5 times the
	// recorded CPU times.
	{name: "lint", tier: core, background: true, script: "scripts/lint"},
	{name: "dashboard types", tier: core, background: true, script: "scripts/dashboard check", needs: "npm"},
	{name: "unit", tier: core, suite: everything, maySkip: true}, // the README's go test ./...
	{name: "NDB lifecycle on hosts", tier: core, suite: ndbHosts(4), tests: "NDBLifecycle", needs: "ndb-restore s3",
		scenarios: lifecycle},
	{name: "upgrade from the last release", tier: core, suite: e2e, tests: "UpgradeFromReleaseDuringRollout",
		needs: "release redis-releases"},
	{name: "Redis lifecycle", tier: core, suite: e2e, tests: "RedisLifecycle", needs: "redis-releases",
		scenarios: lifecycle},
	{name: "PostgreSQL lifecycle", tier: core, suite: e2ePostgresNetwork, tests: "PostgreSQLLifecycle",
		scenarios: lifecycle, variants: [][2]string{postgres18, postgres15}},
	{name: "PostgreSQL without agents on hosts", tier: core, suite: postgresHosts, tests: "StoppedAgentsLeavePostgreSQLServing"},
	{name: "pooler by quickstart", tier: core, suite: majorHosts, tests: "PoolerQuickStart"},
	{name: "PostgreSQL loses power on hosts", tier: core, suite: postgresHosts, tests: "DefaultsLoseNoRow", needs: "disks"},
	{name: "PostgreSQL histories", tier: core, suite: e2ePostgresNetwork,
		tests: "PostgreSQLIsLinearizableUnderPartitions", variants: [][2]string{postgres15}},
	{name: "beside the last release", tier: core, suite: e2e, tests: "MixedAgentVersions", needs: "release"},
	{name: "data of every release", tier: core, suite: e2e, tests: "OpensDataOfEveryRelease", flags: "-parallel=6"},
	{name: "as another user", tier: core, needs: "root",
		packages: "./agent/cluster ./agent/identity", wrappers: []string{"as-nobody"}},
	{name: "as root", tier: core, needs: "root apt=needrestart apt=systemd",
		packages: "./agent/hooks ./agent/installer ./agent/rpc ./agent/setup"},

	// Regular stages.
	{name: "simulation cases", tier: regular, background: true, suite: simulation, tests: "World.+", flags: "-world.seeds=100"},
	{name: "search", tier: regular, background: true, suite: search, flags: "-search.bound=2"},
	{name: "simulation", tier: regular, background: true, suite: simulation, tests: "World", flags: "-world.seeds=3000"},
	{name: "sample engine", tier: regular, script: "scripts/sample-engine"},
	{name: "PostgreSQL on hosts", tier: regular, suite: postgresHosts, tests: "PostgreSQLOnHosts"},
	{name: "PostgreSQL from the release on hosts", tier: regular, suite: postgresHosts,
		tests: "PostgreSQLFromReleaseOnHosts", needs: "release"},
	{name: "Redis", tier: regular, suite: redisEngine, needs: "redis-releases redis-newer"},
	{name: "PostgreSQL major upgrade on hosts", tier: regular, suite: majorHosts, tests: "MajorUpgradeGuide",
		scenarios: "undo"},
	{name: "beside an older release", tier: regular, suite: e2e, tests: "MixedAgentVersions", needs: "release=a0bf2c3"},
	{name: "clusters", tier: regular, suite: e2e, tests: "ClusterLifecycle " + rolloutTests + failoverTests + agentUpgradeTests},
	// Each simulation runs in one goroutine, so it has no races to find.
	{name: "race", tier: regular, suite: everything, maySkip: true, skip: "World.* Search.* ClusterLifecycle",
		flags: "-race", env: "CGO_ENABLED=1 " + slow},

	// Agents, hosts and packages.
	{name: "agents on hosts", covers: agentCode + hostCode, suite: hosts(3), split: true, needs: "apt=prometheus disks",
		tests: "AgentUpgradesOnHosts Agent.*SurvivesPowerLoss AgentDowngradeToOlderFormatIsRolledBack " +
			"RedisSurvivesHostFailures RedisUnitStartsReadOnly MonitoringReportsFaults " +
			"LossyNetworksAndOneWayPartitions ExternalCARenewsCertificates"},
	{name: "members on hosts", covers: agentCode + memberCode, suite: hosts(5), tests: "MembershipChangesOnHosts",
		needs: "release=ee89409"},
	{name: "releases on hosts", covers: agentCode + hostCode, suite: hosts(3), split: true,
		tests: "RedisUpgradesFrom.* AgentPackageUpgradeAndDowngrade", needs: "redis-releases deb=next disks"},
	{name: "faults", covers: agentCode + failoverCode, suite: e2e, split: true, env: long,
		tests: "SingleAndDoubleProcessFaults ReadsAndWritesAreLinearizable"},
	{name: "network cuts", covers: agentCode + failoverCode, suite: e2e, split: true, tests: "NetworkPartitions.*",
		needs: "redis-releases"},
	{name: "operator commands", covers: agentCode + commandCode, suite: e2e, tests: "OperatorCommands", needs: "redis"},
	{name: "backups and restores", covers: agentCode + backupCode, suite: e2e, split: true,
		tests: "BackupsSurviveKills RestoreSurvivesKills BootstrapFromBackups RestoreDrill.* SecondRepositoryOwner"},
	{name: "shared directories", covers: "backupstore", packages: "./internal/backupstore/shared", setup: "root", wrappers: asRoot},
	{name: "backup stores", covers: backupCode, packages: "./internal/backupstore", needs: "s3"},
	{name: "packages", covers: hostCode, packages: "./packaging", skip: ".*Host .*Clones", needs: "packages"},
	{name: "packages of two clones", covers: hostCode, packages: "./packaging",
		tests: "PackagesOfTwoClones", needs: "clones"},
	{name: "packages on a host", covers: hostCode, suite: insideHost("./packaging"), tests: ".*Host",
		skip: "Dnf.* Removal.*", needs: "packages repository"},
	{name: "removal of a member", covers: hostCode, suite: insideHost("./packaging"), tests: "RemovalOnAHost",
		needs: "packages"},
	{name: "packages of dnf", covers: hostCode, suite: insideHost("./packaging"), tests: "DnfOnAHost",
		needs: "packages", variants: [][2]string{{"4", "image=dnf"}, {"5", "image=dnf5"}}},
	{name: "control groups", covers: hostCode, packages: "./systemd", tests: ".*Cgroup.*", needs: "root"},
	// The skipped test needs a real disk, and runs in the race stage.
	{name: "a host with systemd", covers: hostCode, suite: insideHost("./systemd"), skip: "StopWaitsForWhatIsWritten"},
	{name: "the journal of a host", covers: fleetCode, suite: insideHost("./agent/telemetry"), tests: "EntriesAreSearchableInSystemJournal"},
	{name: "demo", covers: commandCode + "demo|sandbox", script: "scripts/lab/demo demodb redis", needs: "redis-releases"},
	{name: "the lab itself", covers: "^scripts/lab/", packages: "./scripts/lab", needs: "image disks",
		env: "FERRYMAN_LAB_ITSELF=1 LAB_CGROUP="},

	// The API server and monitoring.
	{name: "Ansible", covers: fleetCode + "ansible", suite: ansibleHosts, split: true,
		tests: "AnsibleCreatesNoClusterByMistake FleetWithAnsible PostgreSQLWithAnsible", needs: "release"},
	{name: "dashboard", covers: fleetCode + "dashboard", suite: browser, skip: "RealCluster.* GrafanaQueries"},
	{name: "dashboard of real clusters", covers: fleetCode + "dashboard", suite: browser,
		tests: "RealCluster.*"},
	{name: "queries and alerts", covers: fleetCode, tests: "Promtool GrafanaQueries", needs: "apt=prometheus",
		packages: "./agent/telemetry ./apiserver ./test/dashboard", tag: "e2e"},

	// Redis and Valkey.
	{name: "Redis versions", covers: redisCode + "^dbhooks/", suite: redisEngine, skip: ".*BetweenBuilds .*AcrossReleases",
		needs: "redis-releases redis-newer", variants: [][2]string{
			{"Redis 8.0", "redis-newer=redis-8.0"}, {"Redis 8.8", "redis-conda=redis-8.8.0"},
			{"Valkey 8.1", "redis-newer=valkey-8.1"}, {"Valkey 9.1", "redis-conda=valkey-9.1.0"}}},
	{name: "Redis with race detector", covers: redisCode + "^dbhooks/", suite: redisEngine,
		skip: ".*BetweenBuilds .*AcrossReleases", needs: "redis-releases", flags: "-race", env: "CGO_ENABLED=1"},
	{name: "Redis clusters", covers: redisCode + failoverCode, suite: e2e, split: true, needs: "redis-releases redis-newer",
		tests: "RedisRecoversAfterAllHostsCrash RedisPrimaryRestartsBehindItsReplicas RedisStartsFromOlderReleaseData " +
			"FullDiskCausesFailover RedisDataLossStaysWithinBounds RecorderDetectsSplitBrain RedisParameterChanges " +
			"RedisManualFailover RedisSwitchoverRefusedIfReplicaLacksACLUser RedisBootstrapWithSmallerMaxmemory " +
			"RedisRollbackAcrossFormats RedisDryRunsReportBlockers RedisFailsOverAfterAPlannedStart"},
	{name: "TLS by default", covers: "tls|dbca|secrets|standby|heartbeat", suite: e2ePostgresNetwork, split: true,
		tests: "DefaultTLSOf.*", needs: "postgresql redis"},
	{name: "DNS updates", covers: "dns|nameserver", tests: "RealNameServers", needs: "apt=knot apt=bind9",
		packages: "./agent/internal/notify", setup: "root", wrappers: asNobody, typicalLoad: 0.25},
	{name: "DNS names", covers: "dns|haproxy", suite: e2ePostgresNetwork, split: true,
		tests: "PostgreSQLUnderOneName RedisUnderOneName", needs: "postgresql redis agent apt=knot apt=haproxy"},
	{name: "HAProxy", covers: "haproxy", suite: e2e, tests: "HAProxyConfiguration", variants: [][2]string{
		{"oldest", "haproxy=bullseye"}, {"newest", "haproxy=experimental"}}},
	{name: "drivers", covers: failoverCode + "clients|haproxy|sentinel|pooler|pgbouncer", suite: e2ePostgresNetwork, split: true,
		tests: "PostgreSQLDrivers PooledDrivers RedisClientsFindThePrimary", needs: "postgresql redis agent drivers miniflux pgbouncer=trixie"},
	{name: "drivers with Patroni and Sentinel", covers: "haproxy", suite: e2ePostgresNetwork, split: true, env: long,
		tests: "PatroniBehindHAProxy RedisClientsFindThePrimary", needs: "postgresql redis patroni drivers"},
	{name: "Redis backups", covers: redisCode + backupCode, suite: e2e, split: true,
		tests: "RedisBackupsIn.* RedisSecondRepository", needs: "redis s3 apt=age apt=zstd"},
	{name: "Redis backups with kills", covers: redisCode + backupCode, suite: e2eAsNobody, split: true, needs: "redis",
		tests: "RedisBackupsSurviveKills RedisRestoreSurvivesKills"},
	{name: "Redis on hosts", covers: redisCode + hostCode, suite: hosts(3), split: true, needs: "s3 disks",
		tests: "RedisGuide QuickStartAdoptsRedis RedisAdoptionUnderWrites RedisBackupsOnHosts"},
	{name: "Redis TLS on hosts", covers: redisCode + "dbca|secrets", suite: hosts(3), split: true,
		tests: "RedisTLSGuide RedisGetsTLSWithoutDowntime"},
	{name: "Redis on Debian 13", covers: redisCode + hostCode, suite: trixieHosts, split: true,
		tests: "RedisGuideOnDebian13 ValkeyGuideOnDebian13"},
	{name: "Redis turns on hosts", covers: redisCode + turnCode, suite: hosts(3), tests: "RedisHostsTakeTurns", needs: "disks"},
	{name: "Redis host faults", covers: redisCode + failoverCode, suite: hosts(3), tests: "RedisRandom",
		env: hostFaults + ",lose-packets,force-failover", needs: "disks"},

	// PostgreSQL.
	{name: "PostgreSQL engine", covers: postgresCode + "^dbhooks/", suite: postgresEngine,
		skip: "ManagedBackup.* MajorRehearsal.* PreflightFindsAnotherMajorVersion CopiesRunNoScheduledJob", variants: [][2]string{postgres18}},
	{name: "PostgreSQL copies", covers: "isolation " + backupCode, suite: postgresEngine,
		tests: "CopiesRunNoScheduledJob ManagedBackupCopiesAreIsolated", needs: postgres15[1] + " apt=postgresql-15-cron"},
	{name: "PostgreSQL engine backups", covers: postgresCode + backupCode, suite: postgresEngine, tests: "ManagedBackup.*",
		skip: ".*MajorUpgrade", variants: [][2]string{postgres18}},
	{name: "PostgreSQL versions", covers: postgresCode + "^dbhooks/", suite: postgresEngine,
		tests:    versionSensitiveTests + " StandbyWithAnotherCollationLibraryIsIncompatible SwitchoverLossesAreReportedInAdvance",
		variants: [][2]string{postgres15, postgres17, postgres19}},
	// This build of 14 lacks ICU.
	{name: "PostgreSQL 14 engine", covers: postgresCode + "^dbhooks/", suite: postgresEngine, tests: versionSensitiveTests,
		needs: postgres14[1]},
	{name: "PostgreSQL with the newest pgBackRest", covers: postgresCode + backupCode, suite: postgresEngine,
		tests: "ManagedBackupOnReplica ManagedBackupAcrossMajorUpgrade MajorRehearsal.* PreflightFindsAnotherMajorVersion",
		needs: "postgresql=17 pgbackrest=19"},
	{name: "oldest and newest PostgreSQL", covers: postgresCode + failoverCode, suite: e2ePostgresNetwork,
		tests: "PostgreSQLLifecycle", scenarios: lifecycle, variants: [][2]string{postgres14, postgres19}},
	{name: "PostgreSQL clusters", covers: postgresCode + failoverCode, suite: e2ePostgres, split: true,
		needs: "redis apt=haproxy apt=pgbouncer",
		tests: "PostgreSQLRolloutsKeepUnreplicatedState PostgreSQLRollsBackBeforeItFailsOver " +
			"PostgreSQLPrimaryRestoredFromSnapshot TwoNodePrimaryRestartsWithoutReplica PostgreSQLPrimaryRestartsEmpty " +
			"PostgreSQLDefaultDurability PostgreSQLClientsFindThePrimary PauseAndFailsafe.* StandbyClusterWith.*"},
	{name: "logical slots", covers: "slot|logical", suite: e2ePostgresNetwork, tests: "PostgreSQLLogicalSlotsSurvive",
		needs: "agent", variants: [][2]string{postgres15, postgres17, {"19", "postgresql=19"}}},
	{name: "remote commands", covers: `remote|tunnel|onhost|relay|publish|/cli/`, suite: e2ePostgres,
		tests: "CommandsThroughAPIServer", needs: "agent", env: long},
	{name: "PostgreSQL durability", covers: postgresCode + failoverCode, suite: e2ePostgres, tests: "PostgreSQLDurabilityModes",
		env: long},
	{name: "PostgreSQL network faults", covers: postgresCode + failoverCode, suite: e2ePostgresNetwork,
		tests: "PostgreSQLPartialNetworkFaults", needs: "agent"},
	{name: "PostgreSQL backups", covers: postgresCode + backupCode, suite: e2ePostgres, split: true,
		tests: "PostgreSQLRestoreLoses.* PostgreSQLBackupsSurviveKills PostgreSQLSecondRepository"},
	{name: "PostgreSQL mixed restores", covers: postgresCode + backupCode, suite: e2ePostgres, needs: "agent",
		tests: "PostgreSQLSeededRestores", env: "FERRYMAN_ACTIONS=change,drop-database:1,restore:1,drill:1,expire:2,outage:9"},
	{name: "PostgreSQL setups on hosts", covers: postgresCode + hostCode, suite: postgresHosts, split: true,
		tests: "PostgreSQLGuide QuickStartAdoptsPostgreSQL QuickStartKeepsVolumes AdoptedPostgreSQLGoesToProduction " +
			"PostgreSQLIsAdoptedOnHosts CustomPostgreSQLClusterIsAdopted " +
			"PostgreSQLLayoutsOnHosts PostgreSQLUnitStartsReadOnly HooksOnHosts TwoClustersAreHandedBack HandBackIsInterrupted"},
	{name: "PostgreSQL power failures on hosts", covers: postgresCode + failoverCode + hostCode + "atomicfile",
		suite: postgresHosts, split: true, needs: "disks", tests: "SetUpSurvivesPowerFailures"},
	{name: "PostgreSQL moves from Patroni", covers: postgresCode + "patroni", suite: postgresHosts,
		tests: "MigrationFromPatroniAndBack", needs: "patroni"},
	// All scenarios together would fill a run, so the last letters of their names divide them.
	{name: "PostgreSQL long scenarios 1", covers: postgresCode + agentCode, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long, flags: "-skip=/[a-ms]$", needs: "disks"},
	{name: "PostgreSQL long scenarios 2", covers: postgresCode + agentCode, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long, flags: "-skip=/[^d]$", needs: "disks"},
	{name: "PostgreSQL long scenarios 3", covers: postgresCode + agentCode, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long, flags: "-skip=/([^s]|gs)$", needs: "disks"},
	{name: "PostgreSQL long scenarios 4", covers: postgresCode + agentCode, suite: postgresHosts,
		tests: "PostgreSQLOnHosts", env: long, flags: "-skip=/([^a-ce-ms]|[^g]s)$", needs: "disks"},
	{name: "PostgreSQL upgrades on hosts", covers: postgresCode + hostCode, suite: postgresHosts,
		tests: "PostgreSQLUpgradesOnHosts", env: long},
	{name: "PostgreSQL output plugins on hosts", covers: postgresCode, suite: postgresHosts,
		tests: "OutputPluginSurvivesUpgrade"},
	{name: "PostgreSQL turns on hosts", covers: postgresCode + turnCode, suite: postgresSites, tests: "PostgreSQLHostsTakeTurns",
		needs: "disks"},
	{name: "PostgreSQL planned actions on hosts", covers: turnCode + "disruption", suite: postgresHosts,
		tests: "PostgreSQLPlannedActionsDoNoHarm"},
	{name: "PostgreSQL from Debian 12 to 13", covers: turnCode + "[cC]ollation", suite: upgradableHosts,
		tests: "PostgreSQLMovesToDebian13"},
	{name: "manual", covers: postgresCode + hostCode + "render|^cmd/agent/|^docs/", suite: postgresHosts, tests: "ManualOutputs"},
	{name: "production on Debian 12", covers: postgresCode + hostCode + "dbca|secrets", suite: postgresSites,
		tests: "ProductionGuide", needs: "apt=haproxy"},
	{name: "production on Debian 13", covers: postgresCode + hostCode + "dbca|secrets", suite: trixieHosts,
		tests: "ProductionGuide", needs: "apt=haproxy"},
	{name: "provisioned PostgreSQL", covers: provisionCode, suite: cloudHosts, tests: "ProvisionedPostgreSQL", needs: "apt=knot"},
	{name: "provisioned secrets", covers: provisionCode + "secrets|rotat|invit|dns", suite: cloudHosts, tests: "ProvisionedSecrets",
		needs: "apt=knot s3"},
	{name: "provisioned PostgreSQL loses its quorum", covers: provisionCode + "recover|rollcall|escrow", suite: cloudHosts,
		tests: "ProvisionedQuorumLoss", needs: "apt=knot"},
	{name: "provisioned copy and deletion", covers: provisionCode + "cop(y|ies)|delet", suite: cloudHosts, tests: "ProvisionedCopyAndDeletion",
		needs: "apt=knot apt=postgresql-client-15"},
	{name: "provisioned PostgreSQL fills its disks", covers: provisionCode + "ballast|disks", suite: cloudHosts,
		tests: "FullDisksOfPostgreSQL", needs: "apt=knot"},
	{name: "provisioned verification", covers: provisionCode + "backups_host|temporary", suite: cloudHosts,
		tests: "TemporaryHostVerifiesBackups", needs: "apt=knot", env: "FERRYMAN_LAB_MEMORY=3G"},
	{name: "provisioned Redis fills its disks", covers: provisionCode + "ballast|disks", suite: hosts(1),
		tests: "FullDisksOfRedis", needs: "apt=knot"},
	{name: "provisioned versions", covers: provisionCode, suite: cloudHosts, tests: "ProvisionedVersions", needs: "apt=knot"},
	{name: "pooler alone", covers: "pgbouncer", tests: "PauseInterruptsNoLogin Tenants TenantsShareTheConnections", needs: "postgresql",
		packages: "./internal/pgbouncer", setup: "root", wrappers: asNobody, typicalLoad: 0.25, variants: [][2]string{
			{"1.24", "pgbouncer=trixie"}, {"newest", "pgbouncer=sid"}}},
	{name: "pooler tenants", covers: "pooler|pgbouncer", suite: e2ePostgresNetwork, tests: "PoolerTenants", needs: "postgresql agent",
		variants: [][2]string{{"1.24", "pgbouncer=trixie"}, {"newest", "pgbouncer=sid"}}},
	// No distribution has the oldest PgBouncer that works.
	{name: "given pooler alone", tier: manual, given: "PGBOUNCER_DIR", tests: "PauseInterruptsNoLogin Tenants TenantsShareTheConnections",
		needs: "postgresql pgbouncer=given", packages: "./internal/pgbouncer", setup: "root", wrappers: asNobody},
	{name: "given pooler tenants", tier: manual, given: "PGBOUNCER_DIR", suite: e2ePostgresNetwork, tests: "PoolerTenants",
		needs: "postgresql agent pgbouncer=given"},
	{name: "pooler from the release", covers: "pooler|pgbouncer", suite: majorHosts, tests: "PoolerFromRelease", needs: "release=5b761a4"},
	{name: "provisioned pooler", covers: provisionCode + "pooler|pgbouncer", suite: provisionedMajorHosts, tests: "ProvisionedPooler",
		needs: "postgresql drivers miniflux apt=knot"},
	{name: "provisioned extensions", covers: provisionCode + `packages|install `, tests: "ProvisionedExtensions", needs: "apt=knot",
		suite: provisionedMajorHosts},
	{name: "provisioned Redis", covers: provisionCode, suite: hosts(1), tests: "ProvisionedRedis", needs: "apt=knot opentofu"},
	// The scenarios together would not fit in a run.
	{name: "provisioned NDB loses a host", covers: provisionCode, suite: ndbHosts(1), tests: "ProvisionedNDB",
		needs: "apt=knot ndb-restore", flags: "-skip=/template|/quorum"},
	{name: "provisioned NDB changes its template", covers: provisionCode, suite: ndbHosts(1), tests: "ProvisionedNDB",
		needs: "apt=knot ndb-restore", flags: "-skip=/failure|/quorum"},
	{name: "provisioned NDB loses its quorum", covers: provisionCode + "recover|rollcall", suite: ndbHosts(1), tests: "ProvisionedNDB",
		needs: "apt=knot ndb-restore", flags: "-skip=/failure|/template"},
	{name: "lost API server", covers: provisionCode + "apiserver|reattach", suite: cloudHosts, tests: "ServerLossPostgreSQL", needs: "apt=knot"},
	{name: "lost API server of the last release", covers: provisionCode + "keyring|reattach", suite: hosts(1),
		tests: "ServerLossAfterUpgrade", needs: "apt=knot release"},
	{name: "twelve provisioned hosts", tier: manual, suite: cloudHosts, tests: "ProvisionedPostgreSQL", needs: "apt=knot",
		flags: "-replacements=12"},
	{name: "PostgreSQL random on hosts", covers: postgresCode + failoverCode, suite: postgresHosts, tests: "PostgreSQLRandom",
		needs: "disks"},
	{name: "PostgreSQL on full ext4", covers: postgresCode + backupCode, suite: fullDiskHosts, split: true,
		tests: "PostgreSQLRecoversOnFullDisks PostgreSQLUpgradesOnFullDisks", env: "LAB_DATA=ext4,2G"},
	{name: "PostgreSQL on full XFS", covers: postgresCode + backupCode, suite: fullDiskHosts, split: true,
		tests: "PostgreSQLRecoversOnFullDisks PostgreSQLUpgradesOnFullDisks", env: "LAB_DATA=xfs,2G"},
	{name: "PostgreSQL backups on hosts", covers: postgresCode + backupCode, suite: postgresHosts, split: true, needs: "s3 disks",
		tests: "PostgreSQLBackupsOnHosts PostgreSQLBackupFaultsOnHosts PostgreSQLDisasterRecoveryOnHosts"},
	{name: "PostgreSQL standby cluster on hosts", covers: postgresCode + "standby", suite: postgresSites,
		tests: "PostgreSQLStandbyClusterOnHosts"},
	{name: "major upgrades to 17", covers: postgresCode + majorCode, suite: e2eAsNobody, split: true,
		needs: postgres17[1] + " agent", env: "FERRYMAN_SEED=2 FERRYMAN_ACTIONS=all",
		tests: "MajorUpgrade MajorUpgradeOfAStandbyCluster MajorUndoSeeded MajorReserveRelease MajorCommands"},
	{name: "major upgrades to 18", covers: postgresCode + majorCode, suite: e2eAsNobody, split: true, needs: postgres18[1],
		tests: "MajorUpgradeWithOneTwoAndFiveNodes MajorUndoReportsLosses MajorUndoSeeded",
		env:   "FERRYMAN_SEED=3 FERRYMAN_ACTIONS=all"},
	{name: "major upgrade from 18 to 19", covers: postgresCode + majorCode, suite: e2eAsNobody,
		needs: postgres19[1] + " postgresql-from=18 agent", tests: "MajorUndoKeepsWrites", scenarios: "upgrade undo"},
	{name: "PostgreSQL reserve", covers: majorCode, variants: [][2]string{{"17", "postgresql=17"}, {"18", "postgresql=18"},
		{"18 to 19", "postgresql=19 postgresql-from=18"}},
		packages: "./dbhooks/postgres/internal/reserve", setup: "root", wrappers: asNobody, typicalLoad: 1},
	{name: "pooler on hosts", covers: `pooler|pgbouncer ` + majorCode, suite: majorHosts, split: true, tests: "PoolerGuide PoolerFaults",
		needs: "pgbouncer=trixie postgresql drivers miniflux"},
	{name: "major upgrade loses hosts", covers: postgresCode + majorCode, suite: majorHosts, split: true,
		tests: "MajorUpgradeLoses.*", needs: "disks"},

	// NDB.
	{name: "NDB protocol", covers: ndbCode + "mgm", packages: "./dbhooks/ndb/internal/mgm", needs: "ndb"},
	{name: "NDB engine", covers: ndbCode + "^dbhooks/", suite: ndbEngine, split: true, tests: "Real.*",
		needs: "ndb-restore apt=haproxy"},
	{name: "RonDB", tier: manual, given: "RONDB_HOME", suite: ndbEngine, tests: "GivenRonDB.*", needs: "ndb-restore"},
	{name: "RonDB on hosts", tier: manual, given: "RONDB_TARBALLS", suite: rondbHosts(6), split: true, tests: "RonDB.*", needs: "s3 disks"},
	{name: "NDB clusters", covers: ndbCode + agentCode, suite: e2eAsNobody, split: true, tests: "NDB.*", needs: "ndb apt=knot"},
	{name: "NDB demo", covers: ndbCode + "demo|sandbox", script: "scripts/lab/demo ndb", needs: "ndb"},
	{name: "NDB adoption on hosts", covers: ndbCode + hostCode, suite: ndbHosts(3), tests: "NDBAdoption", needs: "disks"},
	{name: "NDB on four hosts", covers: ndbCode + agentCode, suite: ndbHosts(4), split: true, needs: "ndb-restore s3 disks",
		tests: "NDBBadInput NDBFailures NDBUpgradeWithNodesKilled NDBRestore"},
	{name: "NDB on Debian 13", covers: ndbCode + hostCode, suite: ndbHosts(4), tests: "NDBGuide", needs: "image=trixie ndb-restore s3"},
	{name: "NDB turns on hosts", covers: ndbCode + turnCode, suite: ndbHosts(4), tests: "NDBHostsTakeTurns", needs: "disks"},
	{name: "NDB on six hosts", covers: ndbCode + agentCode, suite: ndbHosts(6), split: true, tests: "NDBGrowth NDBReplacement"},
	{name: "NDB host faults", covers: ndbCode + agentCode, suite: ndbHosts(4), tests: "NDBRandom", needs: "ndb-restore s3",
		env: "FERRYMAN_ACTIONS=dns-outage,move-host,full-disk:2,read-only-disk"},
	{name: "NDB full spaces on hosts", covers: ndbCode + agentCode, suite: ndbHosts(4), tests: "NDBRandom",
		needs: "ndb-restore s3", env: "FERRYMAN_ACTIONS=alter-audited,fill-undo:1,fill-tablespace:3"},
	{name: "NDB random on hosts", covers: ndbCode + agentCode, suite: ndbHosts(4), tests: "NDBRandom", needs: "ndb-restore s3 disks",
		env: "FERRYMAN_ACTIONS=restart-by-hand,ddl,partition:11,password:1,stop-by-hand:1," +
			"single-user,stop-management-by-hand,backup,host-returns:3,ddl-while-sql-node-starts"},

	// Benchmarks, soak tests and longer variants.
	{name: "PostgreSQL engine in full", tier: manual, suite: postgresEngine,
		skip:     "MajorRehearsal.* .*MajorUpgrade PreflightFindsAnotherMajorVersion",
		variants: [][2]string{postgres15, postgres17, postgres19}},
	{name: "fuzz", tier: manual, script: "scripts/fuzz"},
	{name: "large search", tier: manual, suite: search, flags: "-search.bound=3"},
	{name: "simulation with new seeds", tier: manual, suite: simulation, tests: "World",
		flags: fmt.Sprint("-world.seeds=20000 -world.from=", time.Now().Unix())},
	{name: "PostgreSQL all random actions on hosts", tier: manual, suite: postgresHosts,
		tests: "PostgreSQLRandom", env: "FERRYMAN_ACTIONS=all", needs: "disks"},
	{name: "PostgreSQL host faults on hosts", tier: manual, suite: postgresHosts,
		tests: "PostgreSQLRandom", env: hostFaults + ",freeze-disk", needs: "disks"},
	{name: "NDB all host faults on hosts", tier: manual, suite: ndbHosts(4), tests: "NDBRandom",
		needs: "ndb-restore s3 disks", env: hostFaults + ",full-disk:2,read-only-disk:2"},
	{name: "Redis random on hosts", tier: manual, suite: hosts(3), tests: "RedisRandom", needs: "disks"},
	{name: "PostgreSQL seeded restores", tier: manual, suite: e2ePostgres, needs: "agent",
		tests: "PostgreSQLSeededRestores"},
	{name: "seeded undos", tier: manual, suite: e2eAsNobody, needs: postgres17[1], tests: "MajorUndoSeeded"},
	// The failover tests are left out: their leases are too short for the race detector.
	{name: "clusters with race detector", tier: manual, suite: e2e, tests: rolloutTests,
		flags: "-race", env: "CGO_ENABLED=1"},
	{name: "repeated failovers", tier: manual, suite: e2e, env: long,
		tests: "RepeatedFailoversAndSwitchovers RedisDataLossStaysWithinBounds", needs: "redis-releases"},
	{name: "five hosts", tier: manual, suite: hosts(5), split: true, needs: "apt=prometheus deb=next disks",
		tests: "RedisSurvivesHostFailures AgentUpgradesOnHosts RedisUpgradesFromPackages AgentPackageUpgradeAndDowngrade"},
	{name: "recovery benchmark with 1 GB", tier: manual, suite: fullDiskHosts, tests: "LargeRecoveryBenchmark",
		env: "FERRYMAN_BENCH_GB=1 LAB_DATA=xfs,2500M LAB_STORE=/var/tmp"},
	{name: "recovery benchmark with 8 GB", tier: manual, suite: fullDiskHosts, tests: "LargeRecoveryBenchmark",
		env: "FERRYMAN_BENCH_GB=8 LAB_DATA=xfs,11G LAB_STORE=/var/tmp"},
	{name: "PostgreSQL figures of backups on hosts", tier: manual, suite: postgresHosts,
		tests: "BackupAndRestoreBenchmark", needs: "s3"},
	{name: "host replacement benchmark", tier: manual, suite: cloudHosts, tests: "HostReplacementBenchmark", needs: "apt=knot",
		env: "FERRYMAN_BENCH_SCALE=68 FERRYMAN_LAB_MEMORY=5G"}, // 1 GB of data and its WAL, in memory
	{name: "PostgreSQL archiving benchmark", tier: manual, suite: postgresBench,
		tests: "ArchivingBenchmark", needs: "s3"},
	{name: "NDB random with replacements on hosts", tier: manual, suite: ndbHosts(8),
		tests: "NDBRandom", needs: "ndb-restore s3 disks"},
	{name: "NDB benchmark on hosts", tier: manual, suite: ndbHosts(6),
		tests: "NDBRollingRestartBenchmark"},
	{name: "major upgrade benchmark", tier: manual, tests: "MajorBenchmark", needs: "postgresql=17",
		packages: "./test/e2e", tag: "e2e", setup: "root", wrappers: []string{"own-network", "as-nobody"}},
	{name: "pooler throughput", tier: manual, suite: e2ePostgresNetwork, tests: "PoolerThroughputBenchmark", env: long,
		needs: "postgresql agent pgbouncer=sid"},
	{name: "pooler benchmark", tier: manual, suite: e2ePostgresNetwork, tests: "PoolerBenchmark", env: long,
		needs: "postgresql agent drivers patroni pgbouncer=trixie"},
	{name: "command benchmark", tier: manual, tests: "CommandBenchmark", needs: "agent",
		packages: "./test/e2e", tag: "e2e", setup: "root postgresql", wrappers: []string{"own-network", "as-nobody"}},
	{name: "large archive benchmark", tier: manual, tests: "LargeArchiveBenchmark",
		packages: "./dbhooks/postgres", tag: "bench", setup: "root postgresql", wrappers: asNobody},
	{name: "write gaps of cuts", tier: manual, suite: e2e, tests: "LeaseLengthDowntimeBenchmark",
		needs: "redis"},
	{name: "PostgreSQL figures on hosts", tier: manual, suite: postgresHosts,
		tests: "FerrymanDowntimeBenchmark"},
	{name: "PostgreSQL figures of Patroni on hosts", tier: manual, suite: postgresHosts,
		tests: "PatroniDowntimeBenchmark", needs: "patroni"},
}
