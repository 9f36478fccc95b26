package files

import "testing"

func TestOrigin(t *testing.T) {
	const root, disk = "1 0 8:1 / / rw - ext4 a rw\n", "2 1 8:2 / /srv rw - ext4 b rw\n"
	for name, tt := range map[string]struct{ mountinfo, want string }{
		"no mounts":           {"", ""},
		"a similar name":      {root + "2 1 8:2 / /sr rw - ext4 b rw", "8:1/srv/ts"},
		"a disk":              {root + disk, "8:2/ts"},
		"a bind onto itself":  {root + disk + "3 2 8:2 /ts /srv/ts rw - ext4 b rw", "8:2/ts"},
		"a hidden bind":       {root + "3 1 8:1 /srv/ts /srv/ts rw - ext4 a rw\n" + disk, "8:2/ts"},
		"an old disk on top":  {root + "3 2 8:3 / /srv rw - ext4 c rw\n" + disk, "8:3/ts"},
		"a bind mount of NFS": {root + "2 1 0:50 / /srv/ts rw - nfs4 nas:/ts rw", "0:50"},
	} {
		if got := Origin(ParseMounts(tt.mountinfo), "/srv/ts"); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
