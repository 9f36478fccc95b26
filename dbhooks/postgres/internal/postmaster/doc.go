// Package postmaster inspects and stops a server's processes without a session.
package postmaster
