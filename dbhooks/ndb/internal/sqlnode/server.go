package sqlnode

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"path/filepath"
	"regexp"
	"sync"

	"github.com/go-sql-driver/mysql"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/sqlobjects"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/hostname"
)

// Server is the agent's access to mysqld: its connections, socket and data directory.
type Server struct {
	*local.Service

	PreservedDirs files.PreservedCache

	poolMu sync.Mutex
	pool   *sql.DB
}

// MySQL error numbers.
const (
	ErOptionPreventsStatement = 1290 // such as super_read_only
	ErServerShutdown          = 1053
)

// DB returns the agent's connections. Each new one reads the password again.
func (s *Server) DB() (*sql.DB, error) {
	s.poolMu.Lock()
	defer s.poolMu.Unlock()
	if s.pool != nil {
		return s.pool, nil
	}
	config := DriverConfig(cmp.Or(s.Cfg.Extra[option.KeyConnect], s.Socket()), s.Username(), "")
	err := config.Apply(mysql.BeforeConnect(func(_ context.Context, c *mysql.Config) error {
		c.Passwd = s.Cfg.CurrentPassword()
		return nil
	}))
	if err != nil {
		return nil, err
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	s.pool = sql.OpenDB(connector)
	return s.pool, nil
}

// DriverConfig returns the settings for a host:port or a Unix socket.
func DriverConfig(address, user, password string) *mysql.Config {
	config := mysql.NewConfig()
	config.Net, config.Addr, config.User, config.Passwd = "tcp", address, user, password
	if address != "" && address[0] == '/' {
		config.Net = "unix"
	} else {
		config.TLSConfig = "preferred" // the server may refuse plaintext
	}
	config.DialFunc = hostname.Dial
	config.Logger = &mysql.NopLogger{} // the errors are returned as well
	config.Params = map[string]string{"autocommit": "1"}
	return config
}

// ClosePool closes the agent's connections.
func (s *Server) ClosePool() error {
	s.poolMu.Lock()
	defer s.poolMu.Unlock()
	if s.pool == nil {
		return nil
	}
	pool := s.pool
	s.pool = nil
	return pool.Close()
}

// GlobalStatus returns the counters that describe the server's connections.
func GlobalStatus(ctx context.Context, db *sql.DB) (map[string]int, error) {
	rows, err := sqlrow.Query(ctx, db, "SHOW GLOBAL STATUS WHERE Variable_name IN "+
		"('Ndb_cluster_node_id', 'Ndb_number_of_ready_data_nodes', 'Ndb_metadata_excluded_count', 'Threads_connected')")
	status := map[string]int{}
	for _, r := range rows {
		status[r["variable_name"]] = max(0, r.Number("value"))
	}
	return status, err
}

var changesSchema = regexp.MustCompile(`(?i)^\s*(ALTER|CREATE|DROP|RENAME|TRUNCATE|OPTIMIZE)\s`)

// CheckSchemaChanges refuses to interrupt a schema change. One on another SQL node counts too,
// because it can wait for two minutes and fail if this server starts in the meantime.
func (s *Server) CheckSchemaChanges(ctx context.Context) error {
	db, err := s.DB()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, DrainTimeout)
	defer cancel()
	// Errors mean no blocker: the server is down or hung.
	if changing, _ := sqlrow.FindStatement(ctx, db, func(s sqlrow.Session) bool {
		return s.Command == "Query" && changesSchema.MatchString(s.Statement)
	}); changing != nil {
		return local.Blocked(fmt.Sprintf("session %d is changing the schema", changing.ID))
	}
	if locked, _ := sqlobjects.IsSchemaLocked(ctx, db); locked {
		return local.Blocked("another SQL node is changing the schema")
	}
	return nil
}

func (s *Server) Username() string { return cmp.Or(s.Cfg.Username, "root") }

// Socket returns the path of the server's Unix socket. An adopted server keeps its own.
func (s *Server) Socket() string {
	if connect := s.Cfg.Extra[option.KeyConnect]; filepath.IsAbs(connect) {
		return connect
	}
	return s.Path("mysql.sock")
}

// DataDir returns mysqld's datadir, which for an adopted server is the service's directory itself.
func (s *Server) DataDir() string {
	if workdir.Exists(s.Path("mysql.ibd")) {
		return s.Cfg.Dir
	}
	return s.Path("data")
}

// OwnOptions returns the options of config_file and its includes as a command line, or "". mysqld
// itself reports a file that it cannot read.
func (s *Server) OwnOptions(ctx context.Context, home string) string {
	program, err := s.Programs.Server(home)
	if err != nil || s.Cfg.Extra[option.KeyConfigFile] == "" {
		return ""
	}
	options, _ := binaries.Run(ctx, program, "--defaults-file="+s.Cfg.Extra[option.KeyConfigFile], "--print-defaults")
	return options
}
