package mgm_test

import (
	"errors"
	"fmt"
	"testing"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/dbhooks/ndb/internal/mgm/fake"
)

func TestQuotas(t *testing.T) {
	t.Parallel()
	server := fake.New(t, fake.Cluster(2, 2)...)
	client := &mgm.Client{Addrs: []string{server.Addr()}}
	if all, err := client.Quotas(t.Context()); err != nil || all != nil {
		t.Errorf("from a release without quotas: got %v, %v", all, err)
	}
	server.Update(func(s *fake.State) { // as in 25.10, which has none for users
		s.Quotas = []string{"DATABASE QUOTA SET shop --in-memory-size = 20M --on-disk-size = 1G --rate-per-sec = 0",
			"DATABASE QUOTA SET odd --name --in-memory-size = 5"}
	})
	all, err := client.Quotas(t.Context())
	if err != nil || len(all) != 2 || all[1].Name != "odd --name" ||
		fmt.Sprint(all[0].Limits) != "map[in_memory_size:20 on_disk_size:1 rate_per_sec:0]" {
		t.Errorf("got %#v, %v", all, err)
	}
	server.Update(func(s *fake.State) { s.Quotas[1] = "something else" })
	if _, err := client.Quotas(t.Context()); !errors.Is(err, mgm.ErrProtocol) {
		t.Errorf("got %v for an unknown format", err)
	}
}
