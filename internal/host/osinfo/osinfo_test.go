package osinfo

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func newRoot(t *testing.T, files map[string]string) Root {
	t.Helper()
	root := Root(t.TempDir())
	for name, content := range files {
		if err := os.MkdirAll(filepath.Dir(root.path(name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(root.path(name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestWhyReboot(t *testing.T) {
	bootedIn := func(d time.Duration) string { return fmt.Sprintf("btime %d\n", time.Now().Add(d).Unix()) }
	mapping := func(path string) string { return "7f00-7f10 r-xp 00000000 fe:00 1234    " + path + "\n" }
	for _, tt := range []struct {
		name  string
		files map[string]string
		want  string
	}{
		{"nothing to do", map[string]string{"proc/7/maps": mapping("/usr/lib/libc.so.6")}, ""},
		{"a marker", map[string]string{"run/reboot-required": ""}, "/run/reboot-required"},
		{"a marker with packages", map[string]string{"run/reboot-required": "", "run/reboot-required.pkgs": "dbus\nlibc6\ndbus\n"}, ": dbus, libc6"},
		{"a kernel from before the boot", map[string]string{"boot/vmlinuz-6.1.0-9": "", "proc/stat": bootedIn(time.Hour)}, ""},
		{"a new kernel", map[string]string{"boot/vmlinuz-6.1.0-9": "", "proc/stat": bootedIn(-time.Hour)}, "kernel 6.1.0-9 "},
		{"a library that dpkg replaced", map[string]string{"proc/7/maps": mapping("/usr/lib/libssl.so.3 (deleted)")}, ": libssl.so.3"},
		{"a library that rpm replaced", map[string]string{"proc/7/maps": mapping("/usr/lib64/libc.so.6;65a1b2c3 (deleted)")}, ": libc.so.6"},
		{"shared memory and temporary libraries", map[string]string{
			"proc/7/maps": mapping("/dev/zero (deleted)") + mapping("/SYSV0052e2c1 (deleted)") + mapping("/tmp/jni.so (deleted)"),
		}, ""},
	} {
		if got := newRoot(t, tt.files).WhyReboot(); !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestParsePackagesKeepsWhatADatabaseDependsOn(t *testing.T) {
	got := parsePackages("installed libc6 2.36-9\ninstalled vim 9.0\nconfig-files postgresql-14 14.9\n" +
		"installed postgresql17-server 17.2-1PGDG\n")
	if want := map[string]string{"libc6": "2.36-9", "postgresql17-server": "17.2-1PGDG"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
