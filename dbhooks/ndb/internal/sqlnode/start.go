package sqlnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Starter prepares the start of mysqld.
type Starter struct {
	*Server
	Copier *Copier
	TLS    *ClientTLS
}

// keepsOwnOptions reports whether this is an adopted server that still reads its my.cnf. Clients
// rely on the addresses and ports that follow from that file and from mysqld's defaults.
func (s *Starter) keepsOwnOptions() bool {
	return s.DataDir() == s.Cfg.Dir && s.Cfg.Extra[option.KeyConfigFile] != ""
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
func (s *Starter) options(t *model.Topology, parameters map[string]string) []byte {
	defaults := "[mysqld]\nloose-ndb-wait-connected=10\n" // it would wait two minutes for a data node
	if !s.keepsOwnOptions() {
		defaults += "loose-mysqlx=OFF\n" + // it would listen on all addresses
			"secure-file-priv=NULL\n" // the default directory may not exist
	}
	if t != nil && t.ReplicatesByDefault {
		defaults += "default-storage-engine=ndbcluster\n"
	}
	defaults += s.TLS.options(t)
	if id := workdir.ReadNumber(s.Path(serverIDFile)); id != 0 {
		defaults += fmt.Sprintf("server-id=%d\n", id)
	}
	return append([]byte(defaults), s.FormatOptions(option.ServerOptions(parameters))...)
}

func (s *Starter) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	v, err := s.StartSnapshot()
	if err != nil {
		return dbhooks.Command{}, err
	}
	if !v.Running() {
		if err := s.prepareStart(ctx, v, home); err != nil {
			return dbhooks.Command{}, err
		}
	}
	host, port := cluster.SplitAddress(s.Cfg.Bind())
	// The management node gives a slot only to a client that connects from the slot's host.
	connect := "bind-address=" + cluster.HostOf(s.Cfg.Address) + "," + v.ConnectString()
	args := append(baseArgs(s.Path(workdir.OptionFile)),
		"--datadir="+s.DataDir(), "--socket="+s.Socket(), "--pid-file="+s.Path("mysqld.pid"), "--port="+strconv.Itoa(port),
		"--ndbcluster", "--ndb-connectstring="+connect)
	ids, err := s.nodeIDArgs(ctx, v, home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	args = append(args, ids...)
	if s.Cfg.Listen != "" || !s.keepsOwnOptions() {
		args = append(args, "--bind-address="+cmp.Or(host, "*"))
	}
	if workdir.Exists(s.Path(NewNodeFile)) && s.Copier.CanHide() {
		args = append(args, "--skip-networking")
	}
	return s.LaunchCommand(ctx, v, home, args...)
}

// prepareStart writes the files that a stopped server needs.
func (s *Starter) prepareStart(ctx context.Context, v local.Snapshot, home string) error {
	if err := s.TLS.require(v); err != nil {
		return err
	}
	isNew := !workdir.Exists(s.DataDir())
	if isNew {
		if err := errors.Join(s.Copier.MarkIfNew(v), s.chooseServerID(v.Self.ID), s.WriteRecord(LocalTablesFile, "")); err != nil {
			return err
		}
	} else if s.Copier.AwaitsRestart() {
		if err := workdir.RemoveIfExists(s.Path(NewNodeFile)); err != nil {
			return err
		}
	}
	err := errors.Join(s.WriteFile(workdir.OptionFile, s.options(v.Topology, v.Stored.Parameters)),
		workdir.RemoveIfExists(s.Path(DrainedFile)), s.removeSocketLock())
	if err != nil || !isNew {
		return err
	}
	return s.initialize(ctx, home)
}

// removeSocketLock removes the lock that a server has left in a power failure. mysqld would refuse
// to start if any process had the PID in it. An adopted server's socket can be in a directory that
// is read-only for the agent.
func (s *Starter) removeSocketLock() error {
	if err := workdir.RemoveIfExists(s.Socket() + ".lock"); !errors.Is(err, syscall.EROFS) && !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return nil
}

// PreserveFiles moves a stopped server's datadir aside, so that it starts as a new SQL node. It
// refuses an adopted datadir, which also holds the agent's files and may be named in my.cnf.
func (s *Starter) PreserveFiles() (model.Result, error) {
	switch v, err := s.StoppedSnapshot(); {
	case s.DataDir() == s.Cfg.Dir:
		return model.Result{}, s.Unsupported(model.OpClone)
	case err != nil || !workdir.Exists(s.DataDir()):
		return model.Result{}, err
	case s.WhyCannotClone(v) != "":
		return model.Result{}, local.Blocked(s.WhyCannotClone(v))
	}
	return workdir.Preserve(s.DataDir())
}

// WhyCannotClone returns why the host has no room for a new datadir, or "".
func (s *Starter) WhyCannotClone(v local.Snapshot) string {
	const tablespaces = 128 << 20 // and the other files of a new datadir, except for the redo log
	options := configini.Params{}
	for name, value := range option.ServerOptions(v.Stored.Parameters) {
		options[option.PlainOption(name)] = value
	}
	if err := workdir.CheckFreeSpace(s.Cfg.Dir, tablespaces+option.SizeParameter(options, "innodb-redo-log-capacity", 100<<20)); err != nil {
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
func (s *Starter) chooseServerID(nodeID int) error {
	const nodeIDs = 10_000
	return s.WriteFile(serverIDFile, fmt.Appendln(nil, (1+rand.IntN(200_000))*nodeIDs+nodeID))
}

// initialize creates mysqld's own data directory. Its only accounts are local and have the password
// of password_file. The directory appears only when it is complete.
func (s *Starter) initialize(ctx context.Context, home string) error {
	const script = "ferryman-init.sql"
	program, err := s.Programs.Server(home)
	if err != nil {
		return err
	}
	password := s.Cfg.CurrentPassword()
	if password == "" {
		return fmt.Errorf("%w: an SQL node needs password_file", model.ErrInvalid)
	}
	// Each attempt has a directory of its own, because the mysqld of an interrupted one may still
	// run.
	leftovers, _ := hostfs.Glob(s.Cfg.Dir, "initializing-*")
	for _, dir := range leftovers {
		_ = os.RemoveAll(dir)
	}
	dir, err := os.MkdirTemp(s.Cfg.Dir, "initializing-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := s.WriteFile(script, []byte(accountStatements(s.Username(), password))); err != nil {
		return err
	}
	defer os.Remove(s.Path(script))
	// The script sets the password. Plain --initialize would print a temporary one.
	_, err = binaries.Run(ctx, program, append(baseArgs(s.Path(workdir.OptionFile)),
		"--initialize-insecure", "--datadir="+dir, "--init-file="+s.Path(script), "--skip-ndbcluster",
		"--default-storage-engine=InnoDB")...)
	if err != nil {
		// The output can quote the script.
		return errors.New("cannot initialize mysqld's data directory: " + redact(err.Error(), password))
	}
	if err := atomicfile.SyncTree(dir); err != nil { // mysqld does not sync its keys, for example
		return err
	}
	return atomicfile.Rename(dir, s.DataDir())
}

func accountStatements(user, password string) string {
	identified := " IDENTIFIED BY " + option.QuoteString(password) + ";\n"
	text := "SET SESSION sql_mode = '';\nALTER USER 'root'@'localhost'" + identified
	if user != "root" {
		account := option.QuoteString(user) + "@'localhost'"
		text += "CREATE USER " + account + identified + "GRANT ALL ON *.* TO " + account + " WITH GRANT OPTION;\n"
	}
	return text
}

func redact(text, password string) string {
	quoted := option.QuoteString(password)
	return strings.NewReplacer(quoted[1:len(quoted)-1], "***", password, "***").Replace(text)
}

// CheckOptions has the release's mysqld check the options.
func (s *Starter) CheckOptions(ctx context.Context, v local.Snapshot, home string, parameters map[string]string) error {
	const name = "ferryman.check.cnf"
	if err := option.CheckPool(v.Topology, parameters); err != nil {
		return err
	}
	program, err := s.Programs.Server(home)
	if err == nil {
		err = s.WriteFile(name, s.options(v.Topology, parameters))
	}
	if err != nil {
		return err
	}
	defer os.Remove(s.Path(name))
	_, err = binaries.Run(ctx, program, append(baseArgs(s.Path(name)), "--validate-config", "--datadir="+s.DataDir())...)
	return err
}

// PlanHandBack implements handback.Engine.
func (s *Starter) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	v, err := s.PlanStart(ctx, p, s.Command)
	if err != nil || p.Unused {
		return err
	}
	s.PlanOptions(p, s.options(v.Topology, v.Stored.Parameters))
	s.TLS.planHandBack(v, p)
	// Save the password: it may exist only in password_file, which purging Ferryman deletes.
	p.Write(s.Path(local.StandaloneClient), fmt.Appendf(nil, "[client]\nuser=%s\npassword=%s\nsocket=%s\n",
		option.QuoteOption(s.Username()), option.QuoteOption(s.Cfg.CurrentPassword()), option.QuoteOption(s.Socket())),
		0o600, "the password of the account "+s.Username())
	return nil
}

// nodeIDArgs returns the arguments that give mysqld its node IDs.
func (s *Starter) nodeIDArgs(ctx context.Context, v local.Snapshot, home string) ([]string, error) {
	own := strconv.Itoa(v.Self.ID)
	if ids := v.Stored.PoolIDs(v.Self.ID); len(ids) > 0 {
		return []string{"--ndb-nodeid=" + own, fmt.Sprintf("--%s=%d", option.PoolParameter, len(ids)),
			"--" + option.PoolParameter + "-nodeids=" + mgm.NodeList(ids, ",")}, nil
	}
	// With a pool, --ndb-nodeid must be the pool's first ID, but the ID that mysqld reported as its
	// own can be any of them.
	pool, err := s.ownPoolIDs(ctx, home)
	if slices.Contains(pool, own) {
		own = pool[0]
	}
	return []string{"--ndb-nodeid=" + own}, err
}

// ownPoolIDs returns the node IDs of the pool that config_file sets up, if any.
func (s *Starter) ownPoolIDs(ctx context.Context, home string) ([]string, error) {
	all := poolOption.FindAllStringSubmatch(s.OwnOptions(ctx, home), -1)
	if len(all) == 0 {
		return nil, ctx.Err()
	}
	return strings.Fields(strings.ReplaceAll(all[len(all)-1][1], ",", " ")), nil
}

var poolOption = regexp.MustCompile(`--(?:loose[-_])?ndb[-_]cluster[-_]connection[-_]pool[-_]nodeids=([\d, ]*)`)

// AwaitPool waits until all connections of the pool are up. Status uses only one of them.
func (s *Starter) AwaitPool(ctx context.Context) error {
	v, err := s.PlacedSnapshot()
	ids := v.Launch.PoolIDs(v.Launch.ID)
	for n := 1; err == nil && n < len(ids); {
		id := ids[n]
		if status, _ := s.Cluster.Status(ctx, v.ManagementAddrs(), id); cluster.HasContact(status, id) {
			n++
		} else if wait.Sleep(ctx, 200*time.Millisecond); ctx.Err() != nil {
			err = fmt.Errorf("node ID %d of mysqld's connection pool is not connected to the cluster; see "+
				"mysqld's error log: %w", id, ctx.Err())
		}
	}
	return err
}
