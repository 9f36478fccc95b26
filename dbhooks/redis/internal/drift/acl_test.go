package drift

import (
	"strings"
	"testing"
)

func TestChangedUsers(t *testing.T) {
	const app = "user app on #aa ~a:* resetchannels -@all +get +set"
	for _, test := range []struct {
		old, new   string
		sameSeries bool
		want       string
	}{
		{"+get +set", "+set +get", true, ""},
		{"on", "on sanitize-payload", true, ""},
		{"#aa", "#bb #aa", true, `"app" has other passwords`},
		{"#aa", "nopass", true, `"app" has other passwords`},
		{"#aa", "#bb", true, `"app" has other passwords`},
		{"on", "off", true, `"app" is missing or disabled`},
		{"app", "unused", true, `"app" is missing or disabled, "unused" is additional`},
		{"+set", "", true, `"app" has other permissions`},
		{"-@all +get +set", "alldbs -@all +@string", false, ""},
		{"~a:*", "~b:*", false, `"app" has other permissions`},
	} {
		from, _ := parseACL([]string{app, "user unused off"})
		to, err := parseACL([]string{strings.Replace(app, test.old, test.new, 1)})
		if got := changedUsers(from, to, test.sameSeries); got != test.want || err != nil {
			t.Errorf("%+v: got %q, %v", test, got, err)
		}
	}
	if _, err := parseACL([]string{"account app #secret"}); err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("unknown format: got %v", err)
	}
}
