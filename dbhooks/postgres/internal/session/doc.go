// Package session logs in to the cluster's servers and queries them.
package session
