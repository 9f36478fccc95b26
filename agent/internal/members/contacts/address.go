package contacts

import (
	"context"
	"fmt"
	"net"
	"strings"

	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// CheckOwnAddress fails if the address of one of self's services names the host of another member,
// as after a configuration file was copied. The agent would observe and control the wrong server.
func (l List) CheckOwnAddress(self model.Member) error { return l.checkAddress(self, canBind) }

func (l List) checkAddress(self model.Member, isLocal func(host string) bool) error {
	for _, service := range self.Services {
		host := hostOf(service.Address)
		if host == "" || host == hostOf(self.Address) {
			continue
		}
		for _, other := range l.Members {
			names := host == hostOf(other.Address) || host == strings.ToLower(other.Name)
			if names && other.Name != self.Name && !isLocal(host) {
				return fmt.Errorf("%w: the database address %s is on the host of node %s; set it to an "+
					"address of this host in the agent's configuration", model.ErrInvalid, service.Address, other.Name)
			}
		}
	}
	return nil
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty if there is none
	return strings.ToLower(host)
}

// canBind reports whether host is a local address, such as one taken over from another member.
func canBind(host string) bool {
	l, err := hostname.Listen(context.Background(), net.JoinHostPort(host, "0"))
	if err == nil {
		l.Close()
	}
	return err == nil
}
