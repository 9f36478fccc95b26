package conf

// Nobody is an address where nothing listens. A replica of it is read-only and has no primary.
const (
	NobodyHost, NobodyPort = "127.0.0.1", "1"
	Nobody                 = NobodyHost + ":" + NobodyPort
)

// OriginSetting is where the engine stores the replication ID and offset from before a promotion.
// Redis keeps this setting for the life of the process, and uses it only in cluster mode.
const OriginSetting = "cluster-announce-ip"

// PrimaryFileName replaces FileName for a primary with TLS that starts during a pause.
const PrimaryFileName = "ferryman-paused-primary.conf"

// Values that Ferryman relies on.
const (
	FileName   = "ferryman.conf" // the generated configuration, in the data directory
	RDBName    = "dump.rdb"
	AOFDir     = "appendonlydir"
	PingPeriod = "10" // seconds, Redis's default
)
