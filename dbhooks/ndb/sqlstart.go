package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/glob"
	"ferryman/model"
)

func (s *sqlNode) username() string { return cmp.Or(s.cfg.Username, "root") }

// socket returns the path of the server's Unix socket. An adopted server keeps its own.
func (s *sqlNode) socket() string {
	if connect := s.cfg.Extra[keyConnect]; filepath.IsAbs(connect) {
		return connect
	}
	return s.path("mysql.sock")
}

// dataDir returns mysqld's datadir, which for an adopted server is the service's directory itself.
func (s *sqlNode) dataDir() string {
	if exists(s.path("mysql.ibd")) {
		return s.cfg.Dir
	}
	return s.path("data")
}

// keepsOwnOptions reports whether this is an adopted server that still reads its my.cnf. Clients
// rely on the addresses and ports that follow from that file and from mysqld's defaults.
func (s *sqlNode) keepsOwnOptions() bool {
	return s.dataDir() == s.cfg.Dir && s.cfg.Extra[keyConfigFile] != ""
}

func sameDir(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

func serverOptions(parameters map[string]string) map[string]string {
	options := model.ParametersOf(parameters, RoleSQL)
	maps.DeleteFunc(options, func(name, _ string) bool { return !isServerOption(name) })
	return options
}

// baseArgs returns the arguments of every run of mysqld. --defaults-file must come first.
func baseArgs(options string) []string {
	args := []string{"--defaults-file=" + options}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	return args
}

// options returns the content of the option file. The defaults yield to the operator's own file.
func (s *sqlNode) options(parameters map[string]string) []byte {
	defaults := "[mysqld]\nloose-ndb-wait-connected=10\n" // it would wait two minutes for a data node
	if !s.keepsOwnOptions() {
		defaults += "loose-mysqlx=OFF\n" + // it would listen on all addresses
			"secure-file-priv=NULL\n" // the default directory may not exist
	}
	if id := readNumber(s.path(serverIDFile)); id != 0 {
		defaults += fmt.Sprintf("server-id=%d\n", id)
	}
	return append([]byte(defaults), s.formatOptions(serverOptions(parameters))...)
}

func (s *sqlNode) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	v, err := s.startSnapshot()
	if err != nil {
		return dbhooks.Command{}, err
	}
	if !v.running() {
		if err := s.prepareStart(ctx, v, home); err != nil {
			return dbhooks.Command{}, err
		}
	}
	host, port := splitAddress(s.cfg.Bind())
	// The management node gives a slot only to a client that connects from the slot's host.
	connect := "bind-address=" + hostOf(s.cfg.Address) + "," + v.connectString()
	args := append(baseArgs(s.path(optionFile)),
		"--datadir="+s.dataDir(), "--socket="+s.socket(), "--pid-file="+s.path("mysqld.pid"), "--port="+strconv.Itoa(port),
		"--ndbcluster", "--ndb-connectstring="+connect)
	ids, err := s.nodeIDArgs(ctx, v, home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	args = append(args, ids...)
	if s.cfg.Listen != "" || !s.keepsOwnOptions() {
		args = append(args, "--bind-address="+cmp.Or(host, "*"))
	}
	if exists(s.path(newNodeFile)) && s.canHide() {
		args = append(args, "--skip-networking")
	}
	return s.command(ctx, v, home, args...)
}

// prepareStart writes the files that a stopped server needs.
func (s *sqlNode) prepareStart(ctx context.Context, v snapshot, home string) error {
	isNew := !exists(s.dataDir())
	if isNew {
		if err := errors.Join(s.markIfNew(v), s.chooseServerID(v.self.ID)); err != nil {
			return err
		}
	} else if s.awaitsRestart() {
		if err := removeIfExists(s.path(newNodeFile)); err != nil {
			return err
		}
	}
	err := errors.Join(s.writeFile(optionFile, s.options(v.stored.Parameters)), removeIfExists(s.path(drainedFile)))
	if err != nil || !isNew {
		return err
	}
	return s.initialize(ctx, home)
}

// preserveFiles moves a stopped server's datadir aside, so that it starts as a new SQL node. It
// refuses an adopted datadir, which also holds the agent's files and may be named in my.cnf.
func (s *sqlNode) preserveFiles() (model.Result, error) {
	switch v, err := s.stoppedSnapshot(); {
	case s.dataDir() == s.cfg.Dir:
		return model.Result{}, s.unsupported(model.OpClone)
	case err != nil || !exists(s.dataDir()):
		return model.Result{}, err
	case s.whyCannotClone(v) != "":
		return model.Result{}, blocked(s.whyCannotClone(v))
	}
	return preserve(s.dataDir())
}

// whyCannotClone returns why the host has no room for a new datadir, or "".
func (s *sqlNode) whyCannotClone(v snapshot) string {
	const tablespaces = 128 << 20 // and the other files of a new datadir, except for the redo log
	options := configini.Params{}
	for name, value := range serverOptions(v.stored.Parameters) {
		options[plainOption(name)] = value
	}
	if err := checkFreeSpace(s.cfg.Dir, tablespaces+sizeParameter(options, "innodb-redo-log-capacity", 100<<20)); err != nil {
		return "the SQL node's data directory cannot be replaced: " + err.Error()
	}
	return ""
}

// serverIDFile holds the default server_id. A data directory created without this file keeps its
// old server_id, because replicas record their positions under that ID.
const serverIDFile = "ferryman-server-id"

// chooseServerID appends the node ID to a random number, so that the result differs from those of
// the other SQL nodes, and almost certainly from those of a replica cluster with the same node IDs.
// NDB reserves the values from 1<<31.
func (s *sqlNode) chooseServerID(nodeID int) error {
	const nodeIDs = 10_000
	return s.writeFile(serverIDFile, fmt.Appendln(nil, (1+rand.IntN(200_000))*nodeIDs+nodeID))
}

// ownOptions returns the options of config_file and its includes as a command line, or "". mysqld
// itself reports a file that it cannot read.
func (s *sqlNode) ownOptions(ctx context.Context, home string) string {
	program, err := s.server(home)
	if err != nil || s.cfg.Extra[keyConfigFile] == "" {
		return ""
	}
	options, _ := run(ctx, program, "--defaults-file="+s.cfg.Extra[keyConfigFile], "--print-defaults")
	return options
}

// initialize creates mysqld's own data directory. Its only accounts are local and have the password
// of password_file. The directory appears only when it is complete.
func (s *sqlNode) initialize(ctx context.Context, home string) error {
	const script = "ferryman-init.sql"
	program, err := s.server(home)
	if err != nil {
		return err
	}
	password := s.cfg.CurrentPassword()
	if password == "" {
		return fmt.Errorf("%w: an SQL node needs password_file", model.ErrInvalid)
	}
	// Each attempt has a directory of its own, because the mysqld of an interrupted one may still
	// run.
	leftovers, _ := glob.In(s.cfg.Dir, "initializing-*")
	for _, dir := range leftovers {
		_ = os.RemoveAll(dir)
	}
	dir, err := os.MkdirTemp(s.cfg.Dir, "initializing-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := s.writeFile(script, []byte(accountStatements(s.username(), password))); err != nil {
		return err
	}
	defer os.Remove(s.path(script))
	// The script sets the password. Plain --initialize would print a temporary one.
	_, err = run(ctx, program, append(baseArgs(s.path(optionFile)),
		"--initialize-insecure", "--datadir="+dir, "--init-file="+s.path(script), "--skip-ndbcluster")...)
	if err != nil {
		// The output can quote the script.
		return errors.New("cannot initialize mysqld's data directory: " + redact(err.Error(), password))
	}
	return atomicfile.Rename(dir, s.dataDir())
}

func accountStatements(user, password string) string {
	identified := " IDENTIFIED BY " + quoteString(password) + ";\n"
	text := "SET SESSION sql_mode = '';\nALTER USER 'root'@'localhost'" + identified
	if user != "root" {
		account := quoteString(user) + "@'localhost'"
		text += "CREATE USER " + account + identified + "GRANT ALL ON *.* TO " + account + " WITH GRANT OPTION;\n"
	}
	return text
}

func quoteString(text string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(text) + "'"
}

func redact(text, password string) string {
	quoted := quoteString(password)
	return strings.NewReplacer(quoted[1:len(quoted)-1], "***", password, "***").Replace(text)
}

// checkOptions has the release's mysqld check the options.
func (s *sqlNode) checkOptions(ctx context.Context, v snapshot, home string, parameters map[string]string) error {
	const name = "ferryman.check.cnf"
	if err := checkPool(v.topology, parameters); err != nil {
		return err
	}
	program, err := s.server(home)
	if err == nil {
		err = s.writeFile(name, s.options(parameters))
	}
	if err != nil {
		return err
	}
	defer os.Remove(s.path(name))
	_, err = run(ctx, program, append(baseArgs(s.path(name)), "--validate-config", "--datadir="+s.dataDir())...)
	return err
}
