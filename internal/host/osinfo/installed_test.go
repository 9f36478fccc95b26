package osinfo

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestInstalledAt(t *testing.T) {
	for name, tt := range map[string]struct{ born, modified, changed, want int64 }{
		"from a package":       {20, 10, 20, 20},
		"linked or relabelled": {20, 10, 30, 20},
		"overwritten":          {20, 30, 30, 30},
		"dated in the future":  {20, 99, 20, 20},
		"without a birth time": {0, 10, 30, 30},
	} {
		var file unix.Statx_t
		if file.Btime.Sec, file.Mtime.Sec, file.Ctime.Sec = tt.born, tt.modified, tt.changed; tt.born != 0 {
			file.Mask = unix.STATX_BTIME
		}
		if got := installedAt(file).Unix(); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}
