package ndb

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlnode"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/port"
	"ferryman/model"
)

// testPassword has the characters that need quoting in SQL.
const testPassword = `it's a \secret`

const sqlID = 57

// realCluster runs NDB's own programs through the engine, and plays the planner's part.
type realCluster struct {
	t          *testing.T
	product    product.Product
	dir        string
	releases   []string
	topology   model.Topology
	tls        *dbhooks.ManagedTLS
	restored   time.Time
	parameters map[string]string
	nodes      map[int]*realNode
	hosts      int
	rows       int // acknowledged by write
}

var schedulingNoise = regexp.MustCompile(`.*(Watchdog|is stuck in|timerHandlingLab).*\n`)

type realNode struct {
	dbhooks.Engine
	cfg    dbhooks.Config
	cmd    *exec.Cmd
	exited chan struct{}
}

// newRealCluster starts a cluster with the given node IDs, which also determine the roles.
func newRealCluster(t *testing.T, ids ...int) *realCluster {
	c := newEmptyCluster(t)
	c.bootstrap(ids...)
	return c
}

func (c *realCluster) bootstrap(ids ...int) {
	c.place(model.StageActive, ids...)
	c.startAll(RoleManagement)
	c.startAll(RoleData)
	c.startAll(RoleSQL)
	c.change(func() { c.topology.Created = true })
}

func newEmptyCluster(t *testing.T) *realCluster {
	root := os.Getenv("FERRYMAN_NDB_RELEASES")
	if root == "" {
		t.Skip("needs NDB's programs; run it with scripts/lab/test")
	}
	bins, _ := filepath.Glob(filepath.Join(root, "ndb-*", "bin"))
	if len(bins) != 2 {
		t.Fatalf("%s holds %d releases instead of two", root, len(bins))
	}
	return newClusterOf(t, filepath.Dir(bins[0]), filepath.Dir(bins[1]))
}

// newClusterOf returns a cluster without nodes, which will run the first of the releases.
func newClusterOf(t *testing.T, releases ...string) *realCluster {
	dir, err := os.MkdirTemp("", "ndb") // t.TempDir can be too long for a Unix socket
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	c := &realCluster{
		t: t, product: product.NDB, dir: dir, releases: releases,
		topology: model.Topology{Roles: product.NDB.Roles(), Replicas: 2}, nodes: map[int]*realNode{},
		parameters: map[string]string{
			"data/DataMemory": "40M", "data/SharedGlobalMemory": "20M", "data/DiskPageBufferMemory": "4M",
			"data/RedoBuffer": "4M", "data/NoOfFragmentLogFiles": "3", "data/FragmentLogFileSize": "4M",
			"data/LongMessageBuffer": "4M", "data/TransactionMemory": "8M", "data/MaxNoOfAttributes": "2000",
			"data/MaxNoOfConcurrentOperations": "8192", "data/TotalSendBufferMemory": "8M",
			"data/TimeBetweenWatchDogCheck": "60000", "data/TimeBetweenWatchDogCheckInitial": "60000",
			"data/HeartbeatIntervalDbApi": "10000",
			"sql/innodb_buffer_pool_size": "32M", "sql/innodb_redo_log_capacity": "8M",
			"sql/performance_schema": "OFF", "sql/skip_log_bin": "ON", "sql/ndb_index_stat_enable": "OFF",
		},
	}
	version, err := binaries.Run(t.Context(), filepath.Join(releases[0], "bin/ndb_mgmd"), "--no-defaults", "--version")
	if must(t, err); strings.Contains(version, "RonDB") { // as given to scripts/ndb-check
		c.product, c.topology.Roles = product.RonDB, product.RonDB.Roles()
		maps.Copy(c.parameters, params{
			"data/AutomaticMemoryConfig": "false", "data/NumCPUs": "2", "data/SpinMethod": "StaticSpinning",
			"data/SharedGlobalMemory": "256M", "data/TransactionMemory": "128M", "data/DiskPageBufferMemory": "64M",
			"data/RedoBuffer": "16M", "data/LongMessageBuffer": "32M", "data/TotalSendBufferMemory": "32M",
			"data/NoOfFragmentLogFiles": "4", "data/FragmentLogFileSize": "16M",
			"rest/Security.APIKey.UseHopsworksAPIKeys": "false", "rest/Security.InsecureAllowAll": "true",
		})
	}
	return c
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// change raises the topology's generation, calls f, and publishes the result.
func (c *realCluster) change(f func()) {
	c.topology.Generation++
	f()
	slices.SortFunc(c.topology.Services, func(a, b model.Placement) int { return a.ID - b.ID })
	for id, n := range c.nodes {
		must(c.t, dbhooks.WriteClusterInfo(n.cfg.Dir, dbhooks.ClusterInfo{Topology: &c.topology, ID: id, TLS: c.tls, Restored: c.restored}))
	}
}

// place gives each ID to a new host, with a new address and an empty directory.
func (c *realCluster) place(stage model.PlacementStage, ids ...int) {
	c.change(func() {
		for _, id := range ids {
			c.hosts++
			p := placement(id, port.OnHost(c.hosts))
			if p.Role == RoleData {
				p.Address = cluster.HostOf(p.Address) + ":11860"
			}
			p.Since, p.Stage = c.topology.Generation, stage
			cfg := dbhooks.Config{
				Address: p.Address, Dir: filepath.Join(c.dir, fmt.Sprint("host", c.hosts)),
				Password: testPassword, Extra: map[string]string{option.KeyTier: p.Role},
			}
			if p.Role == RoleData && c.product.RonDB {
				p.Group = fmt.Sprint((id - 1) / product.RondbReplicas)
			} else if p.Role == RoleData {
				cfg.Program = "ndbd" // it needs less memory
			}
			e, err := newEngine(c.product, cfg)
			must(c.t, err)
			c.nodes[id] = &realNode{Engine: e, cfg: cfg}
			c.topology.Services = append(slices.DeleteFunc(c.topology.Services,
				func(old model.Placement) bool { return old.ID == id }), p)
		}
	})
}

func (c *realCluster) remove(id int) {
	c.change(func() {
		c.topology.Services = slices.DeleteFunc(c.topology.Services, func(p model.Placement) bool { return p.ID == id })
	})
}

func (c *realCluster) setStage(stage model.PlacementStage, ids ...int) {
	c.change(func() {
		for i, p := range c.topology.Services {
			if slices.Contains(ids, p.ID) {
				c.topology.Services[i].Stage = stage
			}
		}
	})
}

// placement derives the role from the ID, and puts consecutive pairs of data nodes in a group.
func placement(id int, address string) model.Placement {
	p := model.Placement{ID: id, Address: address}
	for _, role := range product.RonDB.Roles() {
		if role.FirstID <= id && id <= role.LastID {
			p.Role = role.Name
		}
	}
	if p.Role == RoleData {
		p.Group = fmt.Sprint((id - 1) / 2)
	}
	return p
}

func (c *realCluster) do(id int, op model.Op, args model.Args) (model.Result, error) {
	if args.Parameters == nil {
		args.Parameters = maps.Clone(c.parameters)
	}
	return c.nodes[id].Do(c.t.Context(), op, args)
}

// succeed runs an operation, and retries it for as long as it is blocked.
func (c *realCluster) succeed(id int, op model.Op, args model.Args) (result model.Result) {
	c.t.Helper()
	c.untilUnblocked(func() (err error) {
		result, err = c.do(id, op, args)
		return err
	})
	return result
}

func (c *realCluster) untilUnblocked(f func() error) {
	c.t.Helper()
	c.await(func() error {
		err := f()
		if err != nil && !isBlocked(err) && !errors.Is(err, mgm.ErrUnreachable) { // the machine may be busy
			c.t.Fatal(err)
		}
		return err
	})
}

func isBlocked(err error) bool {
	_, ok := errors.AsType[*dbhooks.BlockedError](err)
	return ok
}

// launch starts a node from the older release, as the runner would.
func (c *realCluster) launch(id int) {
	c.t.Helper()
	n := c.nodes[id]
	c.succeed(id, model.OpConfigure, model.Args{Home: c.releases[0]})
	var command dbhooks.Command
	c.untilUnblocked(func() (err error) {
		command, err = n.Command(c.t.Context(), c.releases[0])
		return err
	})
	c.run(id, command)
}

func (c *realCluster) run(id int, command dbhooks.Command) {
	n := c.nodes[id]
	log, err := os.Create(filepath.Join(n.cfg.Dir, "output"))
	must(c.t, err)
	defer log.Close()
	cmd, exited := exec.Command(command.Exec[0], command.Exec[1:]...), make(chan struct{})
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = command.Dir, command.Env, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(c.t, cmd.Start())
	n.cmd, n.exited = cmd, exited
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	c.t.Cleanup(func() {
		select {
		case <-exited:
		default:
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
			<-exited
		}
		if text, _ := os.ReadFile(log.Name()); c.t.Failed() && n.cmd == cmd {
			c.t.Logf("node %d:\n%s", id, strings.ReplaceAll(binaries.LastLines(schedulingNoise.ReplaceAllString(string(text), ""), 8), "; ", "\n"))
		}
	})
}

// start starts nodes together and waits until they are healthy.
func (c *realCluster) start(ids ...int) {
	c.t.Helper()
	for _, id := range ids {
		c.launch(id)
	}
	for _, id := range ids {
		c.awaitHealthy(id)
	}
}

func (c *realCluster) startAll(role string) {
	c.t.Helper()
	var ids []int
	for _, p := range c.topology.OfRole(role) {
		ids = append(ids, p.ID)
	}
	c.start(ids...)
}

// stop stops a node as the runner would, once nothing blocks that.
func (c *realCluster) stop(id int) {
	c.t.Helper()
	n := c.nodes[id]
	c.untilUnblocked(func() error {
		if err := local.Blocked(c.status(id).Blockers...); err != nil {
			return err
		}
		if stopper, ok := n.Engine.(dbhooks.Stopper); ok {
			return stopper.Stop(c.t.Context())
		}
		return nil
	})
	_ = n.cmd.Process.Signal(syscall.SIGTERM)
	<-n.exited
}

func (c *realCluster) restart(id int) {
	c.t.Helper()
	c.stop(id)
	c.start(id)
}

// kill simulates a power loss on the given nodes.
func (c *realCluster) kill(ids ...int) {
	for _, id := range ids {
		must(c.t, syscall.Kill(-c.nodes[id].cmd.Process.Pid, syscall.SIGKILL))
	}
	for _, id := range ids {
		<-c.nodes[id].exited
		c.awaitStatus(id, func(in model.Instance) bool { return !in.Running && in.PID == 0 })
	}
}

func (c *realCluster) status(id int) model.Instance {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	in, err := c.nodes[id].Status(ctx)
	must(c.t, err)
	return in
}

// await polls until f succeeds.
func (c *realCluster) await(f func() error) {
	c.t.Helper()
	ticker := time.NewTicker(250 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(5 * time.Minute); ; <-ticker.C {
		if err := f(); err == nil {
			return
		} else if time.Now().After(deadline) {
			c.t.Fatal(err)
		}
	}
}

func (c *realCluster) awaitStatus(id int, ok func(model.Instance) bool) (in model.Instance) {
	c.t.Helper()
	c.await(func() error {
		if in = c.status(id); !ok(in) {
			return fmt.Errorf("node %d: %+v, %+v", id, in, in.Membership)
		}
		return nil
	})
	return in
}

func (c *realCluster) awaitHealthy(id int) {
	c.t.Helper()
	if workdir.Exists(filepath.Join(c.nodes[id].cfg.Dir, sqlnode.NewNodeFile)) {
		c.awaitCopy(id)
	}
	c.awaitStatus(id, func(in model.Instance) bool {
		select {
		case <-c.nodes[id].exited:
			c.t.Fatalf("node %d has exited (%v): %s", id, c.nodes[id].cmd.ProcessState, in.LastError)
		default:
		}
		return in.Healthy
	})
	if tender, ok := c.nodes[id].Engine.(dbhooks.Tender); ok {
		must(c.t, tender.Tend(c.t.Context()))
	}
}

// tendSQLNodes runs one round of upkeep on every SQL node, as their agents would.
func (c *realCluster) tendSQLNodes() {
	for _, p := range c.topology.OfRole(RoleSQL) {
		must(c.t, c.nodes[p.ID].Engine.(dbhooks.Tender).Tend(c.t.Context()))
	}
}

// expectNeeds checks what the nodes need to run the current topology.
func (c *realCluster) expectNeeds(want model.ConfigAction, ids ...int) {
	c.t.Helper()
	for _, id := range ids {
		m := c.awaitStatus(id, func(in model.Instance) bool { return in.Membership != nil }).Membership
		if m.Needs != want || m.Generation != c.topology.Generation {
			c.t.Fatalf("node %d: %+v, want it to need %q in generation %d", id, m, want, c.topology.Generation)
		}
	}
}

// expectStopBlocked checks that a data node refuses to stop, with a reason that contains want.
func (c *realCluster) expectStopBlocked(id int, want string) {
	c.t.Helper()
	err := c.nodes[id].Engine.(dbhooks.Stopper).Stop(c.t.Context())
	if !isBlocked(err) || !strings.Contains(err.Error(), want) {
		c.t.Fatalf("stopping node %d: %v; want it blocked by %q", id, err, want)
	}
}

func (c *realCluster) db() *sql.DB { return c.dbOf(sqlID) }

func (c *realCluster) dbOf(id int) *sql.DB {
	db, err := c.nodes[id].Engine.(*sqlNode).DB()
	must(c.t, err)
	return db
}

// write adds n rows, and checks that all rows so far can be read.
func (c *realCluster) write(n int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Minute)
	defer cancel()
	addr := c.nodes[sqlID].cfg.Address
	w := NewWriter(func() []string { return []string{addr} }, "root", testPassword)
	defer w.Close()
	for range n {
		_, err := w.Put(ctx, fmt.Sprint("key", c.rows), fmt.Sprint(c.rows))
		must(c.t, err)
		c.rows++
	}
	var rows map[string]string
	c.await(func() (err error) {
		rows, err = Read(ctx, addr, "root", testPassword)
		return err
	})
	for i := range c.rows {
		if rows[fmt.Sprint("key", i)] != fmt.Sprint(i) {
			c.t.Fatalf("row %d of %d is lost", i, c.rows)
		}
	}
}
