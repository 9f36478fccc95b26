package setup

import "testing"

// systemd decodes \x20 in commands, but not in lists of paths.
func TestEscapeListed(t *testing.T) {
	for path, want := range map[string]string{
		"/srv/ts one": `/srv/ts\ one`, `/a"b'100%`: `/a\"b\'100%%`, `/a\x20`: `/a\\x20`, "/a\n[Unit]": `/a\x0a[Unit]`,
	} {
		if got := escapeListed(path); got != want {
			t.Errorf("%q: got %s, want %s", path, got, want)
		}
	}
}
