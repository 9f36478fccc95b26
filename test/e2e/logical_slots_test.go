//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// slotsTest is a cluster whose numbered rows go to a subscription and to pg_recvlogical. Neither
// has an option for failovers.
type slotsTest struct {
	*localCluster
	lan
	bin, conninfo string
	subscriber    string // its address
	received      string // the file that pg_recvlogical writes
	stopReceiver  func()
	log           *os.File // of both consumers
}

var slotNames = []string{"recv", "sub"}

// Consumers with default slots get every row through planned work. After a power loss, they do or
// an event names their slot.
func TestPostgreSQLLogicalSlotsSurvive(t *testing.T) {
	c := newSlotsTest(t)
	const enabled = "select subenabled from pg_subscription"
	if got := c.onSubscriber(t, enabled); got != "t" {
		t.Fatalf("protecting the slots has disabled the subscription: %s is %s", enabled, got)
	}
	c.setDisableOnError(t, false) // a switchover is an error too
	gapless := func(name string, action func(*testing.T)) scenario {
		return scenario{name, func(t *testing.T) {
			before := c.awaitCopies(t)
			c.whileWriting(t, func() { action(t) })
			c.checkConsumers(t, before, false)
		}}
	}
	runScenarios(t, []scenario{
		gapless("switchovers", func(t *testing.T) {
			for range 3 {
				c.switchOver(t)
			}
		}),
		gapless("a restart of each host", c.restartHosts),
		gapless("a minor upgrade", func(t *testing.T) {
			epoch := c.awaitCopies(t).State.Primary.Epoch
			_, c.Doc.Database.Version, _ = c.Cluster.Engine.Versions()
			c.publish(t)
			if r := c.awaitRollout(t, model.PartComplete, c.Doc.Database.Version); !slices.ContainsFunc(r.State.Steps,
				func(st model.Step) bool { return st.Op == model.OpFence && st.Args.Epoch == epoch }) {
				t.Errorf("the primary was restarted without a switchover\n%s", harness.EventLog(r))
			}
		}),
		gapless("reinit", func(t *testing.T) {
			node := harness.Replicas(c.awaitCopies(t))[0]
			c.submit(t, model.Request{Kind: model.RequestReinit, Node: node, By: "a test"})
			c.awaitWith(t, longWait, "the clone ends", harness.Holds(func(r model.Report) bool { return len(r.State.NodeRequests) == 0 }))
			c.switchOverTo(t, node)
		}),
		{"power loss", func(t *testing.T) {
			var before model.Report
			c.whileWriting(t, func() {
				before = c.awaitBarrier(t)
				c.losePrimary(t, before)
			})
			c.checkConsumers(t, before, !c.holdsConsumersBack())
		}},
		{"a stopped consumer", c.failOverWithStoppedConsumer},
		{"a replica loses power", c.loseReplica},
		{"a dropped slot", c.dropSlot},
		{"a slot without a copy", c.loseSlot},
	}...)
}

func newSlotsTest(t *testing.T) *slotsTest {
	c := &slotsTest{localCluster: newCluster(t, realPostgreSQL(t), keepLostHosts), lan: newLAN(t)}
	c.Cluster.Network, c.Cluster.Address = c.lan, c.address(apiServer)+":8000"
	c.serve(t)
	c.Doc.Database.Failover = harness.AutomaticFailover(model.DefaultLeaseTTL.Std())
	c.Doc.Rollout.MinHealthy, c.Doc.Rollout.StepDeadline = model.Duration(100*time.Millisecond), 0
	c.Doc.Database.Durability = model.DurabilityRequired
	c.bin = filepath.Dir(c.Cluster.Engine.(sandbox.PostgresEngine).Program)
	if !strings.HasPrefix(c.Doc.Database.Version, "19") { // whose slots raise the level themselves
		c.Doc.Database.Parameters = map[string]string{"wal_level": "logical"}
	}
	c.publish(t)
	r := c.awaitFailoverReady(t)
	var hosts, ports []string
	for id := range r.State.Members {
		host, port, _ := net.SplitHostPort(serviceAddress(r, id))
		hosts, ports = append(hosts, host), append(ports, port)
	}
	c.conninfo = fmt.Sprintf("host=%s port=%s user=postgres password=%s dbname=postgres target_session_attrs=read-write "+
		"connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=1 keepalives_interval=1",
		strings.Join(hosts, ","), strings.Join(ports, ","), sandbox.PostgresPassword)
	const table = "create table numbers (n bigserial primary key)"
	queryPrimary(t, r, table+"; create publication numbers for table numbers")
	queryPrimary(t, r, "select pg_create_logical_replication_slot('recv', 'test_decoding')")
	c.received = filepath.Join(t.TempDir(), "received")
	var err error
	if c.log, err = os.Create(c.received + ".log"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.log.Close(); t.Failed() {
			t.Logf("the consumers have logged:\n%s", harness.ReadFile(t, c.log.Name()))
		}
	})
	c.startReceiver(t)
	t.Cleanup(func() { c.stopReceiver() })
	c.startSubscriber(t)
	c.onSubscriber(t, table)
	c.onSubscriber(t, "create subscription sub connection '"+c.conninfo+"' publication numbers")
	c.setDisableOnError(t, true)
	c.whileWriting(t, func() { c.awaitCopies(t) })
	return c
}

// start runs one of PostgreSQL's programs until the returned function is called.
func (c *slotsTest) start(t *testing.T, name string, args ...string) (stop func()) {
	cmd := exec.Command(filepath.Join(c.bin, name), args...)
	cmd.Stderr = c.log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGINT) // it may have exited
		_ = cmd.Wait()
	})
}

func (c *slotsTest) startReceiver(t *testing.T) {
	c.stopReceiver = c.start(t, "pg_recvlogical", "--dbname", c.conninfo, "--slot", "recv", "--start", "--file", c.received,
		"--fsync-interval=1", "--status-interval=1")
}

func (c *slotsTest) startSubscriber(t *testing.T) {
	data := filepath.Join(t.TempDir(), "subscriber")
	if out, err := exec.Command(filepath.Join(c.bin, "initdb"), "-U", "postgres", "-A", "trust", "--no-sync", data).CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	c.subscriber = "127.0.0.1:5499" // the test has its own network
	t.Cleanup(c.start(t, "postgres", "-D", data, "-p", "5499", "-k", "", "-c", "wal_retrieve_retry_interval=1s"))
	harness.Fast.Until(t, "the subscriber starts", func() error {
		_, err := querySQL(t, c.subscriber, "postgres", "select 1")
		return err
	})
}

func (c *slotsTest) onSubscriber(t *testing.T, sql string) string {
	t.Helper()
	value, err := querySQL(t, c.subscriber, "postgres", sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return value
}

// setDisableOnError sets that option of the subscription, which exists from PostgreSQL 15 on.
func (c *slotsTest) setDisableOnError(t *testing.T, on bool) {
	if c.onSubscriber(t, "select current_setting('server_version_num')::int >= 150000") == "t" {
		c.onSubscriber(t, fmt.Sprintf("alter subscription sub set (disable_on_error = %t)", on))
	}
}

// whileWriting inserts rows during action. Some of them follow a change of the catalog and its
// vacuum, which removes the rows that a slot without protection would need.
func (c *slotsTest) whileWriting(t *testing.T, action func()) {
	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		for wait.Sleep(ctx, 200*time.Millisecond) {
			// A failure leaves a gap in the numbers; the consumers are compared with the primary.
			_ = exec.CommandContext(ctx, filepath.Join(c.bin, "psql"), c.conninfo,
				"-c", "insert into numbers select from generate_series(1, 10)",
				"-c", "alter table numbers alter n set statistics 10",
				"-c", "vacuum pg_attribute", "-c", "insert into numbers default values").Run()
		}
	})
	action()
}

func primarySlots(r model.Report) model.LogicalSlots {
	if r.State.Slots == nil || r.State.Slots.Epoch != r.State.Primary.Epoch {
		return model.LogicalSlots{}
	}
	return r.State.Slots.Slots
}

// awaitCopies waits until every replica could take over with both slots.
func (c *slotsTest) awaitCopies(t *testing.T) model.Report {
	t.Helper()
	ready := c.failoverReady()
	return c.awaitWith(t, longWait, "all replicas have copies", func(r model.Report) error {
		err, recorded := errors.Join(c.confirmFailover(t, r), ready(r)), primarySlots(r)
		for id, n := range r.View.Nodes {
			svc, _ := n.Status.Service(r.State.Primary.Slot)
			for _, name := range slotNames {
				if !svc.Instance.Slots.Find(name).Usable || !recorded.Find(name).Usable || len(svc.Instance.Upkeep) > 0 {
					err = errors.Join(err, fmt.Errorf("%s has %+v and the tasks %v", harness.NameOf(r, id), svc.Instance.Slots, svc.Instance.Upkeep))
				}
			}
		}
		return err
	})
}

func (c *slotsTest) holdsConsumersBack() bool { return c.Doc.Database.Version >= "17" }

// awaitBarrier is awaitCopies that, from PostgreSQL 17 on, also waits until both consumers are kept
// behind both replicas.
func (c *slotsTest) awaitBarrier(t *testing.T) model.Report {
	t.Helper()
	c.awaitCopies(t)
	c.await(t, "the consumers are held back", harness.Holds(func(r model.Report) bool {
		slots := primarySlots(r)
		return !c.holdsConsumersBack() || len(slots.Ahead) == 2 && slots.Find("recv").HeldBack && slots.Find("sub").HeldBack
	}))
	return c.awaitCopies(t)
}

func (c *slotsTest) switchOver(t *testing.T) {
	c.switchOverTo(t, harness.Replicas(c.await(t, "a report", harness.AnyReport))[0])
}

// switchOverTo repeats the request for as long as it is refused or aborted, so only the leader's
// own check protects the slots.
func (c *slotsTest) switchOverTo(t *testing.T, node string) {
	c.awaitWith(t, longWait, "a switchover to "+node, func(r model.Report) error {
		switch {
		case r.State.Switchover != nil:
			return errors.New("it is in progress")
		case harness.PrimaryHost(r) == node:
			return nil
		}
		return errors.Join(errors.New("it has not begun"),
			c.Cluster.Request(t.Context(), model.Request{Kind: model.RequestSwitchover, Node: node, By: "a test"}))
	})
}

// restartHosts follows the order of a host pass. Real turns need hosts, because of their lock.
func (c *slotsTest) restartHosts(t *testing.T) {
	r := c.awaitCopies(t)
	for _, host := range append(harness.Replicas(r), harness.PrimaryHost(r)) {
		if host == harness.PrimaryHost(r) {
			c.switchOver(t)
		}
		c.killHost(t, host)
		c.startHost(t, host)
		c.await(t, host+" is back", harness.Holds(func(now model.Report) bool {
			return harness.StatusOf(t, now, host).BootID != harness.StatusOf(t, r, host).BootID
		}))
		c.awaitFailoverReady(t)
	}
}

// losePrimary cuts the primary's power, and restores it after the failover.
func (c *slotsTest) losePrimary(t *testing.T, before model.Report) {
	host := harness.PrimaryHost(before)
	c.plug(t, host, false)
	c.killHost(t, host)
	c.awaitWith(t, longWait, "the new primary's slots are recorded", func(r model.Report) error {
		if err := c.confirmFailover(t, r); err != nil || r.State.Slots.Epoch <= before.State.Primary.Epoch {
			return errors.Join(err, errors.New("the record is that of the old primary"))
		}
		return nil
	})
	c.plug(t, host, true)
	c.startHost(t, host)
}

var receivedRow = regexp.MustCompile(`table public.numbers: INSERT: n\[bigint\]:(\d+)`)

// checkConsumers waits until both consumers have a new last row, and compares their rows since
// before with the primary's. Only with reported may, and must, an event name their slots.
func (c *slotsTest) checkConsumers(t *testing.T, before model.Report, reported bool) {
	t.Helper()
	r := c.awaitFailoverReady(t)
	if gaps := gapsSince(before, r); reported && !slices.Equal(gaps, slotNames) || !reported && len(gaps) > 0 {
		t.Fatalf("got gaps for %q; expected: %t\n%s", gaps, reported, harness.EventLog(r))
	}
	if reported { // a row that the failover has discarded could conflict with a new one
		c.onSubscriber(t, "alter table numbers drop constraint if exists numbers_pkey")
	}
	last := queryPrimary(t, r, "insert into numbers default values returning n")
	const all = "select string_agg(n::text, ' ') from numbers"
	rows := map[string]func() []string{
		"sub": func() []string { return strings.Fields(c.onSubscriber(t, all)) },
		"recv": func() (numbers []string) {
			text, _ := os.ReadFile(c.received) // it may not exist yet
			for _, m := range receivedRow.FindAllSubmatch(text, -1) {
				numbers = append(numbers, string(m[1]))
			}
			return numbers
		},
	}
	for _, name := range slotNames {
		harness.Slow.Until(t, "the consumer of "+name+" gets row "+last, func() error {
			if !slices.Contains(rows[name](), last) {
				return errors.New("it has not")
			}
			return nil
		})
		got := rows[name]()
		slices.Sort(got)
		missed := slices.DeleteFunc(strings.Fields(queryPrimary(t, r, all)), func(n string) bool {
			_, found := slices.BinarySearch(got, n)
			return found
		})
		switch {
		case len(missed) == 0:
		case reported:
			t.Logf("the consumer of %s has missed rows %v, as reported", name, missed)
			queryPrimary(t, r, "truncate numbers")
		default:
			t.Fatalf("the consumer of %s has missed rows %v\n%s", name, missed, harness.EventLog(r))
		}
	}
}

// gapsSince returns the slots that events have named between two reports.
func gapsSince(before, after model.Report) (names []string) {
	for _, e := range after.State.Events {
		if e.Code == model.EventSlotGap && e.Seq > before.State.LastEvent {
			names = append(names, strings.Fields(strings.TrimPrefix(e.Text, "logical replication slot "))[0])
			if _, others, merged := strings.Cut(e.Text, " more: "); merged {
				names = append(names, strings.Split(others, ", ")...)
			}
		}
	}
	slices.Sort(names)
	return names
}

// A stopped consumer's unread changes survive a switchover and then the loss of the new primary.
func (c *slotsTest) failOverWithStoppedConsumer(t *testing.T) {
	var before model.Report
	c.whileWriting(t, func() { before = c.awaitBarrier(t) })
	c.stopReceiver()
	c.whileWriting(t, func() { c.switchOver(t) })
	switched := c.awaitWith(t, longWait, "a replica has a copy", func(r model.Report) error {
		for id, n := range r.View.Nodes {
			svc, _ := n.Status.Service(r.State.Primary.Slot)
			if slots := svc.Instance.Slots; id != r.State.Primary.Node && slots.Find("recv").Usable && slots.Find("sub").Usable &&
				len(primarySlots(r).All) > 0 && len(primarySlots(r).Ahead) == len(primarySlots(before).Ahead) {
				return c.failoverReady()(r)
			}
		}
		return errors.New("none has")
	})
	if c.holdsConsumersBack() {
		c.awaitNoCopyAhead(t, switched, "recv")
	}
	c.losePrimary(t, switched)
	c.startReceiver(t)
	c.checkConsumers(t, before, !c.holdsConsumersBack())
}

// awaitNoCopyAhead waits until PostgreSQL can synchronize a slot, and so the others, on each node.
func (c *slotsTest) awaitNoCopyAhead(t *testing.T, r model.Report, slot string) {
	from := " from pg_replication_slots where slot_name = '" + slot + "'"
	longWait.Until(t, "no copy is ahead of its original", func() error {
		ahead := "select count(*)" + from + " and synced and confirmed_flush_lsn > '" + queryPrimary(t, r, "select confirmed_flush_lsn"+from) + "'"
		for id := range r.State.Members {
			if n, err := querySQL(t, serviceAddress(r, id), "postgres", ahead); err != nil || n != "0" {
				return errors.Join(err, fmt.Errorf("that of %s is", harness.NameOf(r, id)))
			}
		}
		return nil
	})
}

// Consumers stop waiting for a silent replica long before its connection times out.
func (c *slotsTest) loseReplica(t *testing.T) {
	var before model.Report
	c.whileWriting(t, func() { before = c.awaitBarrier(t) })
	host := harness.Replicas(before)[0]
	member, _ := before.State.Member(host)
	c.plug(t, host, false)
	c.killHost(t, host)
	last := queryPrimary(t, before, "insert into numbers default values returning n")
	longWait.Until(t, "the subscriber gets the row", func() error {
		if c.onSubscriber(t, "select count(*) from numbers where n = "+last) == "0" {
			return errors.New("it has not")
		}
		return nil
	})
	if queryPrimary(t, before, "select count(*) from pg_stat_replication where application_name = '"+
		serviceAddress(before, member.ID)+"'") == "0" {
		t.Error("the subscriber has waited until the replica's connection timed out")
	}
	c.plug(t, host, true)
	c.startHost(t, host)
	c.checkConsumers(t, before, false)
}

// A slot that its user has dropped does not come back with a switchover.
func (c *slotsTest) dropSlot(t *testing.T) {
	var before model.Report
	c.whileWriting(t, func() { before = c.awaitCopies(t) })
	c.onSubscriber(t, "drop subscription sub")
	c.switchOver(t)
	r := c.awaitFailoverReady(t)
	const names = "select string_agg(slot_name, ' ') from pg_replication_slots where slot_type = 'logical' and not temporary"
	if got := queryPrimary(t, r, names); got != "recv" || len(gapsSince(before, r)) > 0 {
		t.Errorf("the new primary has the slots %q, want only recv and no gap\n%s", got, harness.EventLog(r))
	}
}

// A failover does not wait for a slot that cannot be copied, and reports its loss.
func (c *slotsTest) loseSlot(t *testing.T) {
	c.Doc.Database.ProtectLogicalSlots = new(false)
	c.publish(t)
	queryPrimary(t, c.awaitFailoverReady(t), "select pg_create_logical_replication_slot('lost', 'pgoutput')")
	before := c.await(t, "the slot is recorded", harness.Holds(func(r model.Report) bool { return r.State.Slots.Slots.Find("lost").Usable }))
	c.cut(t, between(harness.PrimaryHost(before), harness.Replicas(before)...))
	queryPrimary(t, before, "select pg_create_logical_replication_slot('unseen', 'pgoutput')")
	c.losePrimary(t, before)
	c.heal(t)
	c.await(t, "the loss is reported", harness.EventContains("logical replication slot lost was lost"))
	c.awaitWith(t, longWait, "so is that of a slot that only the old primary knows",
		harness.EventContains("logical replication slot unseen was lost"))
}
