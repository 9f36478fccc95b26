//go:build lab

package lab

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/test/internal/harness"
)

// manualTest is a reader of the manual, who works on n1.
type manualTest struct{ minorTest }

// Excerpts that several examples share.
const (
	connectionURL = `^postgresql://`
	nodeTable     = `^NODE +ROLE|^n\d +(primary|replica)`
)

// TestManualOutputs follows the quick start with the default settings, and then the everyday
// commands of the other PostgreSQL guides. It checks every output that the manual generates.
func TestManualOutputs(t *testing.T) {
	s := manualTest{newMinorTest(t)}
	s.logUnitsOnFailure(t)
	s.followQuickStart(t)
	s.run(t, "n1", quickRollouts+" --wait")
	s.followGuides(t)
}

// show runs an example on n1, checks its output, and returns it. The pairs replace parts of the
// commands.
func (s manualTest) show(t *testing.T, e example, pairs ...string) string {
	t.Helper()
	out, err := s.execute(strings.NewReplacer(pairs...).Replace(e.commands(t)))
	if t.Log(out); err != nil {
		t.Fatalf("docs/%s, %q: %v", e.page, e.section, err)
	}
	e.check(t, out)
	return strings.TrimSpace(out)
}

// execute runs commands on n1. Unlike runBlock, it keeps the indentation of the first line.
func (s manualTest) execute(commands string) (string, error) {
	return s.try("n1", "timeout", "600", "sh", "-euc", inSrv+commands)
}

// observe is like show for a command that changes nothing. It repeats the command while the output
// differs from the manual's, because the cluster may be in a transient state.
func (s manualTest) observe(t *testing.T, e example) {
	t.Helper()
	var out string
	harness.Slow.Until(t, "the output is that of docs/"+e.page+", "+e.section, func() (err error) {
		if out, err = s.execute(e.commands(t)); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		} else if !updatesManual() {
			err = e.compare(t, out)
		}
		return err
	})
	t.Log(out)
	e.check(t, out)
}

func (s manualTest) followQuickStart(t *testing.T) {
	step := func(section string, index int, excerpt string) example {
		return example{"start/quick-start.md", section, index, excerpt}
	}
	s.onAll(t, "mkdir -p /shared/backups /mnt/backups; echo /shared/backups /mnt/backups none bind >>/etc/fstab; mount /mnt/backups")
	s.installPackages(t, withoutMetapackage(step("Create the cluster", 0, "").commands(t)))
	words := strings.Fields(s.show(t, step("Create the cluster", 1, `is the primary$|^On each|sudo ferryman|^It asks|^fm1`)))
	tokens, join := words[len(words)-2:], step("Create the cluster", 2, "is a healthy replica")
	join.check(t, s.runBlock(t, "n2", "echo "+tokens[0]+" | "+join.commands(t)))
	s.runBlock(t, "n3", "echo "+tokens[1]+" | "+strings.Replace(join.commands(t), "--zone b", "--zone c", 1))

	s.show(t, step("Turn on backups", 0, `^KEEP|^updated the database|^switchover completed|^backups are on`))
	primary := harness.PrimaryHost(s.awaitHealthy(t))
	s.observe(t, step("Check the cluster", 0, `^(Writes|Primary|Backups) |restorable|`+nodeTable))
	if primary == "n1" {
		t.Fatal("the page says that the primary has left n1")
	}
	s.observe(t, step("Check the cluster", 1, "."))
	s.show(t, step("Connect an application", 0, connectionURL))
	s.show(t, step("Connect an application", 1, "."))

	// The rows are checked here too, so that an update cannot publish a loss.
	expectBothRows := func(out string) {
		t.Helper()
		if !strings.HasSuffix(out, " before the failover\n after the failover\n(2 rows)") {
			t.Fatalf("got these rows:\n%s", out)
		}
	}
	s.lab(t, "kill", primary)
	s.awaitOutput(t, "n1", "status", `(?m)^Writes available on (`+strings.Join(without(labHosts, primary), "|")+")")
	expectBothRows(s.show(t, step("Fail over", 0, ".")))
	s.awaitOutput(t, "n1", "events", "writes are available again")
	s.observe(t, step("Fail over", 1, `old primary .* is fenced|failover from .* chose|writes are available again`))
	s.lab(t, "start", primary)
	s.awaitHealthy(t)

	s.show(t, step("Restore", 0, "."))
	s.show(t, step("Restore", 1, `^(Target|Node) |^restore to .* completed`))
	s.awaitHealthy(t)
	expectBothRows(s.show(t, step("Restore", 2, ".")))
}

func (s manualTest) followGuides(t *testing.T) {
	s.show(t, example{"availability/durability.md", "Preserved data", 0, "."})
	s.onAll(t, "ferryman set-aside remove --older-than 0s")
	s.show(t, example{"availability/clients.md", "PostgreSQL", 0, connectionURL})
	s.show(t, example{"availability/clients.md", "Reading from replicas", 0, connectionURL})
	s.show(t, example{"start/desired-state.md", "Making a change", 0, `^[-+] database|^effect|database complete`})
	s.show(t, example{"availability/durability.md", "Synchronous replication", 0, `^\+ database|is active`})
	s.observe(t, example{"backups/schedules.md", "Schedule", 0, "."})

	const minor = "postgresql/minor-upgrades.md"
	s.show(t, example{minor, "Upgrade", 0, `^effect: version ` + s.newer.number() + `|primary last$|database complete, \d`},
		"15.20", s.newer.number())

	if harness.PrimaryHost(s.awaitHealthy(t)) != "n1" {
		s.ferryman(t, "n1", "switchover n1")
		s.awaitHealthy(t)
	}
	s.show(t, example{"availability/failover.md", "Switchover", 0, `^switching over|is the primary`})
	s.awaitHealthy(t)
	s.observe(t, example{"operations/monitoring.md", "Reading the status", 0, `^(Writes|NODE|n\d) `})
	s.show(t, example{"operations/routine.md", "Rebuild a replica", 0, `^reinit of`})
	s.awaitHealthy(t)
	s.observe(t, example{"backups/restore.md", "Restoring the cluster", 0, `^(Target|Backup|Node|Writes|Data) |they stay in the repository`})
	s.show(t, example{"operations/routine.md", "Manual maintenance", 0, `^Ferryman is`})
	s.awaitHealthy(t)
	s.show(t, example{"operations/hosts.md", "Stopping", 0, `^all databases`})
	s.show(t, example{"operations/hosts.md", "Starting", 0, `^starting the|has ended`})
	s.awaitHealthy(t)
	s.show(t, example{"postgresql/tls.md", "Rotating the CA", 0, "."})
	s.show(t, example{minor, "Roll back", 0, "."})

}
