//go:build bench

package bench

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// The network that scripts/bench-interleaved creates: a namespace for each host, with routes that
// send every packet between two hosts through a TUN device. Clients reach the hosts directly.
const (
	wireEnv  = "FERRYMAN_BENCH_WIRE" // the device's name
	wireFile = 3                     // inherited descriptor of /dev/net/tun, which may need root to open
)

var hostNames = []string{"n1", "n2", "n3"}

// slowNetwork is a sandbox.Network whose hosts are roundTrip apart.
type slowNetwork struct{ ports int }

// connectHosts starts to forward packets, until the process exits. Not every kernel has netem.
var connectHosts = sync.OnceValues(func() (*slowNetwork, error) {
	request, err := unix.NewIfreq(os.Getenv(wireEnv))
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := errors.Join(unix.IoctlIfreq(wireFile, unix.TUNSETIFF, request), unix.SetNonblock(wireFile, true)); err != nil {
		return nil, fmt.Errorf("cannot attach to the device in %s: %w", wireEnv, err)
	}
	unix.CloseOnExec(wireFile)
	wire := os.NewFile(wireFile, request.Name())
	type packet struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan packet, 4096)
	go func() {
		for buffer := make([]byte, 1<<16); ; {
			n, err := wire.Read(buffer)
			if err != nil {
				panic(err)
			}
			inFlight <- packet{slices.Clone(buffer[:n]), time.Now().Add(roundTrip / 2)}
		}
	}()
	go func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.due))
			if _, err := wire.Write(p.data); err != nil {
				panic(err)
			}
		}
	}()
	return &slowNetwork{ports: 7000}, nil
})

// address returns an unused address on the numbered host. Host 0 is the clients' network.
func (n *slowNetwork) address(host int) string {
	n.ports++
	return fmt.Sprintf("10.78.%d.2:%d", host, n.ports)
}

func (n *slowNetwork) Add(name string) (agent, database string, err error) {
	host := slices.Index(hostNames, name) + 1
	if host == 0 {
		return "", "", fmt.Errorf("the network has no host %s", name)
	}
	return n.address(host), n.address(host), nil
}

func (*slowNetwork) Enter(name string) []string {
	return []string{"nsenter", "--net=/run/netns/" + name, "--"}
}
