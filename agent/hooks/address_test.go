package hooks

import (
	"testing"

	"ferryman/model"
)

func TestVirtualIPMustBeInTheCertificate(t *testing.T) {
	for _, tt := range []struct {
		run, name      string
		managed, warns bool
	}{
		{"/hooks/address 192.0.2.10/24 eth0", "db.example.com", true, true},
		{"/hooks/address 192.0.2.10 eth0", "192.0.2.1", true, true},
		{"/hooks/address 192.0.2.10/24 eth0", "192.0.2.10", true, false},
		{"/hooks/address 2001:db8::1/64 eth0", "2001:DB8:0::1", true, false},
		{"/hooks/address 192.0.2.10/24 eth0", "", false, false},
		{"/hooks/notify 192.0.2.10", "", true, false},
		{"/hooks/address", "", true, false},
	} {
		got := DescribeUncertifiedAddress([]Hook{{Run: tt.run}}, model.TLSPolicy{Managed: tt.managed, Names: []string{tt.name}})
		if (got != "") != tt.warns {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}
