//go:build linux

// Command delay forwards frames between two network interfaces, in both directions, after a fixed
// delay. It replaces netem, which not every kernel has.
//
//	delay DURATION INTERFACE INTERFACE
package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "delay:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 3 {
		return errors.New("usage: delay DURATION INTERFACE INTERFACE")
	}
	delay, err := time.ParseDuration(args[0])
	if err != nil {
		return err
	}
	a, err := open(args[1])
	if err != nil {
		return err
	}
	b, err := open(args[2])
	if err != nil {
		return err
	}
	ended := make(chan error)
	for _, way := range [][2]int{{a, b}, {b, a}} {
		frames := make(chan frame, 10000) // the frames that are being delayed
		go func() { ended <- receive(way[0], delay, frames) }()
		go send(way[1], frames)
	}
	return <-ended
}

type frame struct {
	due   time.Time
	bytes []byte
}

// Constants from linux/if_packet.h.
const (
	withHeader     = 15 // PACKET_VNET_HDR: pass on each frame's checksum and segmentation offload header
	ignoreOutgoing = 23 // PACKET_IGNORE_OUTGOING: do not receive the frames that this socket sends
)

// open opens a packet socket on an interface.
func open(name string) (int, error) {
	nic, err := net.InterfaceByName(name)
	if err != nil {
		return 0, err
	}
	all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, syscall.ETH_P_ALL))
	fd, err := syscall.Socket(syscall.AF_PACKET, syscall.SOCK_RAW|syscall.SOCK_CLOEXEC, int(all))
	if err == nil {
		err = syscall.SetsockoptInt(fd, syscall.SOL_PACKET, ignoreOutgoing, 1)
	}
	if err == nil {
		err = syscall.SetsockoptInt(fd, syscall.SOL_PACKET, withHeader, 1)
	}
	if err == nil {
		err = syscall.Bind(fd, &syscall.SockaddrLinklayer{Protocol: all, Ifindex: nic.Index})
	}
	if err != nil {
		return 0, fmt.Errorf("frames of %s: %w", name, err)
	}
	return fd, nil
}

func receive(fd int, delay time.Duration, frames chan<- frame) error {
	buffer := make([]byte, 1<<17)
	for {
		n, _, err := syscall.Recvfrom(fd, buffer, 0)
		switch {
		case errors.Is(err, syscall.EINTR), errors.Is(err, syscall.ENETDOWN): // ENETDOWN: the host is powered off
			time.Sleep(time.Millisecond)
			continue
		case err != nil:
			return err
		}
		select {
		case frames <- frame{time.Now().Add(delay), append([]byte(nil), buffer[:n]...)}:
		default:
		}
	}
}

func send(fd int, frames <-chan frame) {
	for f := range frames {
		time.Sleep(time.Until(f.due))
		_, _ = syscall.Write(fd, f.bytes) // a frame that cannot be sent is lost, as on a real network
	}
}
