// Package systemd starts, stops and monitors the programs of a node. [Bus] runs them as systemd
// units over D-Bus, and [Supervisor] runs them as child processes on hosts without systemd. Both
// implement [Units]. The package also sends the agent's readiness and watchdog notifications.
package systemd
