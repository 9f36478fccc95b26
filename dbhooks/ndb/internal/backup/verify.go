package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/internal/host/child"
	"ferryman/internal/wait"
	"ferryman/model"
)

// scratchConfig is the cluster in which a backup is verified. Diskless keeps it from writing any
// file, including those at the absolute paths that a backup's tablespaces may have.
const scratchConfig = `[ndb_mgmd]
NodeId=49
HostName=127.0.0.1
PortNumber=%d
[ndbd default]
NoOfReplicas=1
Diskless=1
DataMemory=%dM
DiskPageBufferMemory=4M
RedoBuffer=16M
LongMessageBuffer=16M
TimeBetweenWatchDogCheck=60000
TimeBetweenWatchDogCheckInitial=600000
HeartbeatIntervalDbApi=15000
%s[ndbd]
NodeId=1
HostName=127.0.0.1
[api]
[api]
[api]
`

// rondbScratch overrides the defaults with which RonDB would take the whole host's memory, and lock
// spinning threads to the CPUs of the real data node.
var rondbScratch = configini.Params{
	"automaticmemoryconfig": "false", "automaticthreadconfig": "true", "numcpus": "2", "spinmethod": "StaticSpinning",
	"sharedglobalmemory": "256M", "transactionmemory": "128M", "fragmentlogfilesize": "16M",
}

// AutomaticLimits are RonDB's defaults with automatic memory. Without it, they allow 128 tables.
var AutomaticLimits = configini.Params{
	"maxnooftables": "8000", "maxnoofattributes": "500000", "maxnooforderedindexes": "10000",
	"maxnoofuniquehashindexes": "2300", "maxnooftriggers": "200000",
}

// schemaLimits are the parameters that the scratch cluster takes from the real one.
var schemaLimits = []string{
	"maxnooftables", "maxnoofattributes", "maxnooforderedindexes", "maxnoofuniquehashindexes", "maxnooftriggers",
	"stringmemory", "maxnoofschemaobjects", "schemamemory",
}

// scratchPlan is how the scratch cluster's data node differs between the products.
type scratchPlan struct {
	dataServers []string // in order of preference
	Parameters  configini.Params
	overhead    model.Bytes // the memory that the cluster needs besides DataMemory
}

// withoutTest tells the operator what to do if a backup cannot be verified.
const withoutTest = "set backups.verifyEvery to never, and test the backups in another cluster with backups.bootstrap"

// PlanScratch returns the plan for a cluster whose data nodes have the given parameters.
func PlanScratch(p product.Product, own configini.Params) scratchPlan {
	plan := scratchPlan{
		dataServers: []string{"ndbd", "ndbmtd"}, Parameters: configini.Params{"sharedglobalmemory": "64M"}, overhead: 512 << 20,
	}
	if p.RonDB {
		plan.dataServers, plan.Parameters, plan.overhead = []string{"ndbmtd"}, maps.Clone(rondbScratch), 2<<30
	}
	if p.IsMemoryAutomatic(own) {
		maps.Copy(plan.Parameters, AutomaticLimits)
	}
	for _, name := range schemaLimits {
		if value, set := own.Get(name); set && (!p.RonDB || value != "0") { // 0 is RonDB's default
			plan.Parameters[name] = value
		}
	}
	if p.IsMemoryAutomatic(own) {
		plan.fitSchemaMemory()
	}
	return plan
}

// automaticSchemaMemory is a little more than RonDB computes for AutomaticLimits.
const automaticSchemaMemory = 384 << 20

// fitSchemaMemory raises SchemaMemory in proportion to the limits. Without automatic memory, RonDB
// leaves it at 16 MB, and a data node whose limits need more aborts at its start.
func (plan *scratchPlan) fitSchemaMemory() {
	size := func(of configini.Params, name string) uint64 {
		n, _ := configini.ParseSize(of[name]) // the temporary ndb_mgmd reports an invalid value
		return n
	}
	memory := size(plan.Parameters, "schemamemory")
	for name := range AutomaticLimits {
		memory = max(memory, automaticSchemaMemory*size(plan.Parameters, name)/size(AutomaticLimits, name))
	}
	plan.Parameters["schemamemory"] = fmt.Sprint(memory)
	plan.overhead += model.Bytes(memory - min(memory, automaticSchemaMemory))
}

// CheckSnapshot implements dbhooks.Snapshotter. A verification loads the backup into a scratch
// cluster. A restore skips that, because its target is empty and a failed load loses nothing.
func (d *Restorer) CheckSnapshot(ctx context.Context, job dbhooks.BackupJob) error {
	backup, err := ReadBackup(job.Dir)
	if err != nil || job.Restore != 0 {
		return err
	}
	if _, err := d.Programs.Tool(job.Home, "ndb_restore"); err != nil {
		return fmt.Errorf("%w; or set backups.verifyEvery to never", err)
	}
	own := configini.Params(model.ParametersOf(job.Parameters, product.RoleData))
	s := scratchCluster{Service: d.Service, job: job, scratchPlan: PlanScratch(d.Product, own)}
	memory := max(backup.memoryToLoad(), files.SizeOf(job.Dir)) + 64<<20
	if _, free := d.Memory.HostMemory(os.Getpid()); memory+s.overhead > free*3/4 {
		remedy := withoutTest
		if d.Product.IsMemoryAutomatic(own) {
			remedy = "leave more memory free with TotalMemoryConfig, or " + remedy
		}
		return fmt.Errorf("a test restore needs %s of memory and may use three quarters of the %s that are "+
			"available; %s", (memory + s.overhead).Human(), free.Human(), remedy)
	}

	defer s.servers.Wait()
	ctx, s.stop = context.WithCancelCause(ctx)
	defer s.stop(nil)
	if err = s.start(ctx, memory); err == nil {
		err = s.load(ctx, backup, context.Cause)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && strings.Contains(err.Error(), "not supported when Diskless"):
		return errors.New("a backup with Disk Data tablespaces cannot be verified; " + withoutTest)
	}
	return err
}

// scratchCluster is a management node and a data node on the loopback interface.
type scratchCluster struct {
	loader
	scratchPlan
	servers sync.WaitGroup
	stop    context.CancelCauseFunc
}

func (s *scratchCluster) start(ctx context.Context, memory model.Bytes) error {
	s.job.Report(model.Work{What: "is starting a temporary cluster"})
	dir := filepath.Join(s.job.Dir, "cluster")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	address := listener.Addr().String()
	var parameters strings.Builder
	for name, value := range s.Parameters {
		fmt.Fprintf(&parameters, "%s=%s\n", name, value)
	}
	config := fmt.Appendf(nil, scratchConfig, cluster.PortOf(address), memory>>20, &parameters)
	err = errors.Join(listener.Close(), os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "config.ini"), config, 0o600))
	if err == nil {
		err = s.launch(ctx, dir, []string{"ndb_mgmd"}, "--nodaemon", "--skip-config-cache", "--config-file=config.ini",
			"--ndb-nodeid=49", "--bind-address=127.0.0.1")
	}
	if err == nil {
		err = s.launch(ctx, dir, s.dataServers, "--foreground", "--ndb-nodeid=1",
			"--ndb-connectstring="+address, "--bind-address=127.0.0.1", "--connect-retries=-1", "--connect-retry-delay=1")
	}
	s.connect = connectArgs("--no-defaults", address, 0)
	for client := (&mgm.Client{Addrs: []string{address}}); err == nil; err = ctx.Err() {
		status, _ := client.Status(ctx) // a server that fails cancels ctx
		if n, _ := status.Node(1); n.State == mgm.Started {
			return nil
		}
		wait.Sleep(ctx, 250*time.Millisecond)
	}
	return err
}

// launch starts the first of the named programs that the release has. Its exit stops the cluster.
func (s *scratchCluster) launch(ctx context.Context, dir string, names []string, args ...string) (err error) {
	var program string
	for _, name := range names {
		if program, err = s.Programs.Tool(s.job.Home, name); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}
	out := &child.Tail{}
	cmd := binaries.UtilityCommand(ctx, program, append([]string{"--no-defaults"}, args...)...)
	cmd.Args[0] = "ferryman-verify-" + names[0] // so that isServer does not take it for the real one
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, out
	if err := cmd.StartExpendable(); err != nil {
		return err
	}
	_ = syscall.Setpriority(syscall.PRIO_PROCESS, cmd.Process.Pid, 10) // the real data node comes first
	s.servers.Go(func() {
		err := cmd.Wait()
		s.stop(fmt.Errorf("the temporary %s has exited (%v): %s", names[0], err, binaries.LastLines(out.String(), 3)))
	})
	return nil
}
