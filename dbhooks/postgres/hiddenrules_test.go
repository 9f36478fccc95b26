package postgres

import "testing"

func TestRulesThatTheAgentsWouldHide(t *testing.T) {
	for _, tt := range []struct {
		rule, role string
		refused    bool
	}{
		{"host all postgres 127.0.0.1/32 trust", "postgres", true},
		{"hostssl all shop,all 10.0.0.0 255.0.0.0 ldap ldapserver=dc", "postgres", true},
		{"host all all ::1/128 ident", "ferryman", false},
		{"host all shop ::1/128 trust", "postgres", false},
		{"host all all ::1/128 md5 # was trust", "postgres", false},
		{"local all postgres trust", "postgres", false},
	} {
		if err := checkNotHidden([]string{tt.rule}, tt.role); (err != nil) != tt.refused {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
