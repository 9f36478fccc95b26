// Package guard implements the fencing watchdog: a process, separate from the agent, that fences
// the database when the primary's lease expires, even if the agent is dead or hung.
//
// The agent arms the guard with a deadline and extends it with each renewal. Shortly before the
// deadline, the guard tries a graceful ("in place") fence through the engine. If that is not
// confirmed in time, it kills the database, marks it as fenced, and kills it again. Deadlines use
// CLOCK_BOOTTIME, which is unaffected by clock changes and includes time in suspend. They are saved
// in a file so that a restarted guard keeps them. A reboot discards them, since it also stops the
// database.
//
// Without a service manager to restart it, the guard runs as a pair. The active guard holds a file
// lock and starts a standby. The standby tracks the same deadline, waits for the lock, and kills
// the active guard if it hangs.
//
// The guard also serves the health checks and the Sentinel protocol, so that they survive agent
// restarts.
package guard
