// Package exec turns any program into an engine, by mapping the dbhooks contract to a command line.
//
// The program's only argument is traits, status, command, or an operation listed in its traits. It
// reads model.Args as JSON from standard input, and writes model.Traits, model.Instance,
// dbhooks.Command or model.Result as JSON to standard output. No output means an empty Result.
// Unknown fields are rejected. After a failure, the last 4 KiB of standard error are shown to the
// operator.
//
// Exit codes:
//
//	0   success: the effect is visible
//	1   failure, as is any code not listed here
//	2   this operation is not supported
//	4   the epoch was refused, or the instance is fenced: final for this epoch
//	5   the data have diverged; a clone is required
//	75  temporary failure (EX_TEMPFAIL); from status, a hung server
//	124 the same; timeout(1) exits with it
//
// The environment has PATH, LANG and the following, so that a shell script need not parse JSON:
//
//	from the agent's configuration:
//	    FERRYMAN_ADDRESS, FERRYMAN_LISTEN, FERRYMAN_DIR, FERRYMAN_PROGRAM, FERRYMAN_USERNAME,
//	    FERRYMAN_PASSWORD, and FERRYMAN_EXTRA_<NAME>, the name in capitals
//	from the arguments, if given:
//	    FERRYMAN_EPOCH, FERRYMAN_FROM, FERRYMAN_HISTORY, FERRYMAN_POSITION, FERRYMAN_VERSION,
//	    FERRYMAN_ALONE, FERRYMAN_FORCE, FERRYMAN_UPKEEP (the ID of an upkeep task)
//	for command, and for operations that concern a release:
//	    FERRYMAN_HOME, the release directory, or empty
//
// The program runs in its own process group, which is killed when the program exits or times out.
// Its output is limited to 64 KiB.
//
// An operation must stay with one server process (see dbhooks.Engine). A script that runs a client
// several times could promote a server that restarted between two of those calls. The call that
// enables writes must therefore check the epoch and the fence inside the database.
//
// A program whose traits include "snapshots": true supports backups. It is also called with
// create-snapshot, check-snapshot and install-snapshot, which are the methods of
// dbhooks.Snapshotter for the directory FERRYMAN_SNAPSHOT_DIR. See docs/development/exec-engine.md.
//
// See configs/exec for an example. `ferryman engine check` runs the conformance tests against a
// program.
package exec
