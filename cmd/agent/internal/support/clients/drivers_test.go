package clients

import (
	"fmt"
	"slices"
	"testing"
)

// The stage "drivers" runs the URLs of a cluster with managed certificates. These are the others.
func TestDriverURLs(t *testing.T) {
	direct := Login{Hosts: []string{"[2001:db8::1]:5432", "n2:5433"}, Name: "shop"}
	proxied := Login{Hosts: []string{DefaultProxy}, Proxied: true, Name: "shop", Password: "PW", SSLMode: "require"}
	pooled := Login{Hosts: []string{"n2:6432", "n1:6432"}, Pooled: true, Name: "shop"}
	proxiedPool := Login{Hosts: []string{DefaultPoolersProxy}, Pooled: true, Proxied: true, Name: "shop"}
	const findPrimary = "target_session_attrs=read-write&connect_timeout=2"
	const libpq = "host=2001:db8::1,n2&port=5432,5433&" + findPrimary + detectLoss
	for _, c := range []struct {
		driver string
		login  Login
		want   string
	}{
		{"", direct, "postgresql://shop@[2001:db8::1]:5432,n2:5433/shop?" + findPrimary + detectLoss},
		{"pgx-direct", direct, "postgresql://shop@[2001:db8::1]:5432,n2:5433/shop?target_session_attrs=read-write&connect_timeout=2"},
		{"lib/pq", Login{Hosts: proxied.Hosts, Name: "shop"}, "postgresql://shop@127.0.0.1:5000/shop?connect_timeout=2&sslmode=disable"},
		{"pgx", proxiedPool, "postgresql://shop@127.0.0.1:5002/shop"},
		{"libpq", pooled, "postgresql://shop@n2:6432,n1:6432/shop?" + detectLoss[1:]},
		{"psycopg", pooled, "postgresql://shop@n2:6432,n1:6432/shop?load_balance_hosts=random" + detectLoss},
		{"django", direct, "postgresql://shop@/shop?" + libpq},
		{"node-postgres", proxied, "postgresql://shop:PW@127.0.0.1:5000/shop?sslmode=no-verify"},
		{"jdbc", proxied, "jdbc:postgresql://127.0.0.1:5000/shop?user=shop&password=PW&targetServerType=primary&" +
			"hostRecheckSeconds=1&connectTimeout=2&sslmode=require"},
	} {
		all := append([]Driver{DefaultDriver}, Drivers...)
		d := all[slices.IndexFunc(all, func(d Driver) bool { return d.Name == c.driver })]
		if got := d.URL(c.login); got != c.want {
			t.Errorf("driver %q:\n got %s\nwant %s", c.driver, got, c.want)
		}
	}
}

func TestRolesBeginWithDifferentPoolers(t *testing.T) {
	poolers, first := []string{"n1:6432", "n2:6432", "n3:6432"}, map[string]int{}
	for i := range 90 {
		hosts := Login{Name: fmt.Sprint("tenant", i)}.Pooling(poolers).Hosts
		if first[hosts[0]]++; !slices.Equal(slices.Sorted(slices.Values(hosts)), poolers) {
			t.Fatalf("got %v", hosts)
		}
	}
	for _, address := range poolers {
		if first[address] < 20 {
			t.Errorf("the first hosts are %v", first)
		}
	}
}
