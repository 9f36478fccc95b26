package postgres

import (
	"ferryman/dbhooks/postgres/internal/option"
)

// ConfigFile is the key in dbhooks.Config.Extra for the path of the host's own postgresql.conf.
const ConfigFile = option.ConfigFile

// PGData is the key in dbhooks.Config.Extra for the path of the data directory.
const PGData = option.PGData

// Keys in dbhooks.Config.Extra that configure connections to the servers.
const (
	Connect       = option.Connect       // host:port or socket directory of the local server
	TLSCA         = option.TLSCA         // CA certificates; without them, servers are not verified
	TLSCert       = option.TLSCert       // client certificate
	TLSKey        = option.TLSKey        // client key
	TLSServerName = option.TLSServerName // name in the servers' certificates, if not their host
)

// Keys in dbhooks.Config.Extra that are passed to initdb. They have no effect on an existing
// database.
const (
	Locale    = option.Locale    // C.UTF-8 when empty
	Encoding  = option.Encoding  // UTF8 when empty
	Checksums = option.Checksums // on, unless "off"
)

// CloneCommand is the key in dbhooks.Config.Extra for a shell command that restores the latest
// backup into $PGDATA, and each tablespace as given by the words OID=DIRECTORY in $TABLESPACES.
const CloneCommand = option.CloneCommand

// CloneFrom is the key in dbhooks.Config.Extra that selects the source of a base backup: "primary",
// "replica" if one is suitable, or, if empty, a replica for large databases only.
const CloneFrom = option.CloneFrom
