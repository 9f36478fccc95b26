// Package subprocess finds and runs PostgreSQL's programs, so that they never outlive the agent.
package subprocess
