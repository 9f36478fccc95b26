package pgbouncer

import (
	"net/netip"
	"strings"
	"testing"
)

var (
	own     = []netip.Prefix{netip.MustParsePrefix("10.1.2.3/16"), netip.MustParsePrefix("172.17.0.1/16")}
	members = []netip.Addr{netip.MustParseAddr("10.1.2.3"), netip.MustParseAddr("10.1.2.4")}
)

func TestSamenetInSeveralSubnets(t *testing.T) {
	apart := append([]netip.Addr{netip.MustParseAddr("10.2.0.1")}, members...)
	got, err := clientRules("host a all samenet md5\nhost b all samenet reject", "ferryman", own, apart)
	if err != nil || strings.Contains(got, `"a"`) || !strings.Contains(got, `"b" all 0.0.0.0/0 reject`) {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRulesOfAServer(t *testing.T) {
	const lines = "host shop shop 192.0.2.0/24 md5\n\nlocal all all peer\n"
	head := "# a notice\n" + MemberRulesHead + "host all ferryman samehost md5\n\n"
	for file, want := range map[string]string{
		head + AdmitPoolers(lines, []string{"10.0.0.1/32"}): lines, lines: "", head + "host all +staff all reject\n": "",
	} {
		if got := rulesIn(file); got != want {
			t.Errorf("%q: got %q, want %q", file, got, want)
		}
	}
}

func TestClientRules(t *testing.T) {
	const agents = `host all "ferryman","ferryman_pooler" 0.0.0.0/0 reject
host all "ferryman","ferryman_pooler" ::/0 reject
host "ferryman_pooler" all 0.0.0.0/0 reject
host "ferryman_pooler" all ::/0 reject
`
	for line, want := range map[string]string{
		"hostssl shop shop 10.0.0.9/8 scram-sha-256 # the shop":   `hostssl "shop" "shop" 10.0.0.0/8 scram-sha-256`,
		`host "all",sameuser a, "b c#" 10.0.0.0 255.255.0.0 md5`:  `host "all",sameuser "a","b c#" 10.0.0.0/16 md5`,
		"hostnogssenc all,replication all samenet md5":            "host all all 10.1.0.0/16 md5",
		"hostnossl all replication samehost reject":               "hostnossl all \"replication\" 10.1.2.3/32 reject\nhostnossl all \"replication\" 10.1.2.4/32 reject",
		"host all all samehost md5":                               "",
		"host all all all trust":                                  "host all all 0.0.0.0/0 reject\nhost all all ::/0 reject",
		"hostssl all all ::1/128 scram-sha-256 clientcert=verify": "hostssl all all ::1/128 reject",
		"local all +staff peer":                                   "",
		"host replication +staff db.example.com md5":              "",
		"hostgssenc all all all gss":                              "",
		"  # host all all all md5":                                "",
		"host all +staff all reject":                              "cannot match +staff",
		"host @names all all md5":                                 "cannot match @names",
		`host all "/^a" all md5`:                                  `cannot match "/^a"`,
		"host samerole all all md5":                               "cannot match samerole",
		"host all all .example.com md5":                           "cannot match the address",
		"host all all 10.0.0.0 255.0.255.0 md5":                   "cannot match the address",
		"include more.conf":                                       "complete rule",
	} {
		got, err := clientRules(line, "ferryman", own, members)
		if err != nil && (want == "" || !strings.Contains(err.Error(), want)) || err == nil && strings.TrimSpace(got) != strings.TrimSpace(agents+want) {
			t.Errorf("%s: got %q, %v; want %q", line, got, err, want)
		}
	}
}

func TestAdmitPoolers(t *testing.T) {
	const (
		first = "host all all 192.0.2.9/32 reject\nhost shop shop 192.0.2.0/24 md5\nhostssl shop shop 198.51.100.0/24 md5\n" +
			"host all all 127.0.0.1/32 scram-sha-256\nhost all all samehost trust\n"
		last = "host all all all reject\nlocal all all peer\n# the end\n"
	)
	got := AdmitPoolers(first+last, []string{"10.0.0.1/32"})
	if want := first + `hostssl "shop" "shop" 10.0.0.1/32 md5` + poolerMark + last; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if again := AdmitPoolers(got, nil); again != first+last {
		t.Errorf("without poolers: got\n%s", again)
	}
}

// PgBouncer skips a line that it cannot parse, which could be one that rejects.
func FuzzClientRules(f *testing.F) {
	f.Add(`host "a b",c d, e 10.0.0.0 255.0.0.0 md5 # f`)
	f.Fuzz(func(t *testing.T, lines string) {
		once, err := clientRules(lines, "ferryman", own, members)
		if err != nil {
			return
		}
		if twice, err := clientRules(once, "ferryman", own, members); err != nil || !strings.HasSuffix(twice, once) {
			t.Errorf("%q becomes %q, and that %q (%v)", lines, once, twice, err)
		}
	})
}

func TestPoolsFitTheServer(t *testing.T) {
	for _, connections := range []int{47, 97, 997} {
		for poolers := 1; poolers <= 5; poolers++ {
			for pools := 1; pools <= 5; pools++ {
				used := poolers * (pools*divide(connections, poolers, pools).pool + lookupConnections)
				if used > connections*4/5 || used < connections/2 {
					t.Errorf("%d poolers with %d pools take %d of %d connections", poolers, pools, used, connections)
				}
			}
		}
	}
}

func TestCheckLockout(t *testing.T) {
	const shop = "hostssl shop shop 192.0.2.0/24 md5"
	for lines, locks := range map[string]bool{
		"host all all 10.0.0.0/8 reject;" + shop:                                     true,
		"hostssl all all samenet cert;" + shop:                                       true,
		"host sameuser all samehost ident;" + shop:                                   true,
		"host all all 10.1.2.4/32 md5 clientcert=verify-ca;" + shop:                  true,
		shop + ";hostssl all all all cert":                                           true,
		shop + ";host shop all all reject;host wiki wiki all md5":                    true,
		"host all shop samehost md5;host all all samenet reject;" + shop:             true,
		"host all batch samenet cert;host all all all md5":                           true,
		"host all batch samenet cert;host all batch all reject;host all all all md5": false,
		"host all postgres samenet cert;host all all all md5":                        false,
		"host shop shop 10.1.0.0/16 md5;host all all samenet reject;" + shop:         false,
		shop + ";host all all all reject":                                            false,
		"host all all 192.0.0.0/8 reject;host all all 127.0.0.1/32 ident;" + shop:    false,
		"host all all samenet trust;hostnossl all all all reject;" + shop:            false,
		"host all wiki samenet reject;host replication all all cert;" + shop:         false,
		"host all shop all reject;host all all all md5":                              false,
	} {
		if err := CheckLockout(strings.ReplaceAll(lines, ";", "\n"), members); (err != nil) != locks {
			t.Errorf("%s: got %v", lines, err)
		}
	}
}
