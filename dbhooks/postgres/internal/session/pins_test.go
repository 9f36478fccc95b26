package session

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"ferryman/dbhooks"
)

func TestPinnedAddressesApplyToConninfoAndListenAddresses(t *testing.T) {
	d := NewDialer(dbhooks.Config{Dir: t.TempDir(), Address: "n2:5432"}, nil)
	ips := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	for _, c := range []struct {
		host           string
		ips            []netip.Addr
		source, listen string
	}{
		{"n1", ips, "host='n1,n1,n1' hostaddr='192.0.2.1,2001:db8::1,' port", "localhost,192.0.2.1,2001:db8::1"},
		{"n3", ips, "host='n1' port", "localhost, n1"},
		{"n1", nil, "host='n1' port", "localhost, n1"},
	} {
		d.pin(sourcePinName, c.host, c.ips)
		d.pin(listenPinName, c.host, c.ips)
		if got := d.Conninfo("n1:5432"); !strings.HasPrefix(got, c.source) {
			t.Errorf("%s at %v: got conninfo %s, want %s", c.host, c.ips, got, c.source)
		}
		if got := d.WithListenPin("localhost, n1"); got != c.listen {
			t.Errorf("%s at %v: got listen_addresses %s, want %s", c.host, c.ips, got, c.listen)
		}
	}
}

func TestDNSTimeoutIsNotReportedAsALockWait(t *testing.T) {
	err := fmt.Errorf("connect: %w", &net.DNSError{Name: "n1", IsTimeout: true, UnwrapErr: context.DeadlineExceeded})
	if got := DescribeFailure(err); !strings.HasPrefix(got, "DNS cannot resolve n1") || timedOut(err) {
		t.Errorf("got %q, timed out: %t", got, timedOut(err))
	}
}
