//go:build !linux

package rpc

import (
	"net"
	"os"
)

// inspect is a stub for development on systems other than Linux, where only the socket's file mode
// controls access.
func inspect(net.Conn) (process, uint32, error) {
	return process{uid: uint32(os.Geteuid())}, 0, nil
}
