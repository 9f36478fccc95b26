package serverconf

import (
	"testing"
)

func TestListenAddressesIncludeTheNode(t *testing.T) {
	t.Parallel()
	for own, want := range map[string]string{
		"": "n1", "n1": "n1", "*": "*", "localhost": "localhost,n1", "localhost, n1": "localhost, n1", "10.0.0.9 , localhost": "10.0.0.9,localhost,n1",
	} {
		if got := addresses(own, "n1"); got != want {
			t.Errorf("%q: got %q, want %q", own, got, want)
		}
	}
	if got := addresses("localhost", "0.0.0.0"); got != "0.0.0.0,localhost" {
		t.Errorf("all addresses beside one: got %q, want all first", got)
	}
}
