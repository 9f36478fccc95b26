// Package wal reads WAL segments and timeline history files, and compares positions in them.
package wal
