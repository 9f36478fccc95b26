package port

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync/atomic"
)

var wide atomic.Uint32

// OnHost returns an address on the nth of several loopback hosts that belong to this process. Its
// port is unused on all addresses, which a server such as ndb_mgmd checks whatever it binds. The
// ports lie between those of Free and those that the kernel assigns.
func OnHost(n int) string {
	const first, count = 30000, 2768
	pid, port := os.Getpid(), 0
	for range count {
		port = first + (pid*61+int(wide.Add(1)))%count
		if ln, err := net.Listen("tcp", ":"+strconv.Itoa(port)); err == nil {
			_ = ln.Close()
			break
		}
	}
	return fmt.Sprintf("127.%d.%d.%d:%d", 128+n%127, pid>>8&255, pid&255, port)
}
