package proc

import (
	"errors"
	"io/fs"
	"net/netip"

	"github.com/prometheus/procfs"
)

// SendQueues returns the number of unacknowledged bytes for each TCP peer that has any, in the
// network namespace of a process. It works for the processes of other users.
func SendQueues(pid int) (map[netip.AddrPort]uint64, error) {
	return read(pid, func(procfs.Proc) (map[netip.AddrPort]uint64, error) {
		dir, err := procfs.NewFS(path(pid))
		if err != nil {
			return nil, err
		}
		//lint:ignore SA1019 netlink cannot query the namespace of another process
		v4, err := dir.NetTCP()
		if err != nil {
			return nil, err
		}
		//lint:ignore SA1019 netlink cannot query the namespace of another process
		v6, err := dir.NetTCP6()
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // IPv6 can be disabled
			return nil, err
		}
		queues := map[netip.AddrPort]uint64{}
		for _, socket := range append(v4, v6...) {
			if ip, ok := netip.AddrFromSlice(socket.RemAddr); ok && socket.TxQueue > 0 {
				queues[netip.AddrPortFrom(ip.Unmap(), uint16(socket.RemPort))] += socket.TxQueue
			}
		}
		return queues, nil
	})
}
