package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
)

func TestUnmounted(t *testing.T) {
	disk := t.TempDir()
	if err := os.Symlink(disk, disk+"/link"); err != nil {
		t.Fatal(err)
	}
	mounts := `20 1 8:1 /@ / ro - btrfs /dev/a rw
21 20 8:2 / /pg\040data rw - xfs /dev/b rw
22 21 8:2 / /pg\040data rw - xfs /dev/b rw
23 20 8:1 /@/writable /writable rw - btrfs /dev/a rw
24 20 8:1 /subvolume /subvolume rw - btrfs /dev/a rw
25 22 8:2 /ts /pg\040data/ts rw - xfs /dev/b rw
26 20 8:3 / ` + disk + " rw - xfs /dev/c rw\n"
	for fstab, want := range map[string][]string{
		"":                                     nil,
		"/dev/d /writable xfs":                 {"/writable"},
		"/dev/d /pg\\040data/ts xfs":           {"/pg data/ts"},
		"/writable /writable none bind,nosuid": nil,
		"/dev/a /subvolume btrfs":              nil,
		"#/dev/d /wal xfs\n # /old\n/dev/e none swap": nil,
		"UUID=1\t/pg\\040data/ xfs defaults":          nil,
		"/dev/c " + disk + "/link xfs":                nil,
		"/dev/d /pg\\040data/pg_wal xfs nofail\r\n":   {"/pg data/pg_wal"},
	} {
		if got := unmounted(fstab, mounts); !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", fstab, got, want)
		}
	}
}

// plant creates small files below root.
func plant(t *testing.T, root string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("15\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

const firstSegment = "000000010000000000000001"

func TestMissingDisk(t *testing.T) {
	root := t.TempDir()
	disk := root + "/disk"
	plant(t, root, "disk/empty/archive_status/x", "disk/used/"+firstSegment, "other/x")
	if err := os.Symlink(disk+"/absent", root+"/link"); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{"disk": disk, "disk/empty": disk, "link": disk, "disk/used": "", "other": ""} {
		if got := (Volume{Dir: filepath.Join(root, dir)}).missingDisk([]string{disk}); got != want {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
}

func TestUnreadableMountinfoMattersOnlyForAnEmptyVolume(t *testing.T) {
	root := t.TempDir()
	plant(t, root, "data/PG_VERSION", "data/pg_wal/"+firstSegment, "ts/.keep")
	vs, fstab := Volumes{{Dir: root + "/data"}, {"pg_tblspc/7", root + "/ts"}}, "/dev/d "+root+" xfs"
	if err := vs[:1].checkMounted(fstab, root+"/absent"); err != nil {
		t.Errorf("volumes with files: %v", err)
	}
	if err := vs.checkMounted(fstab, root+"/absent"); runtime.GOOS == "linux" && !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an empty volume: got %v, want the error from mountinfo", err)
	}
}

func TestCloneCheck(t *testing.T) {
	root := t.TempDir()
	data, impossible := root+"/data", root+"/file/ts" // not even root can create that
	plant(t, root, "data/PG_VERSION", "data/pg_tblspc/.keep", "ts/PG_15_1/1", "file")
	if err := errors.Join(os.Symlink(root+"/ts", data+"/pg_tblspc/7"), os.Symlink(root+"/gone", data+"/pg_tblspc/8")); err != nil {
		t.Fatal(err)
	}
	var check CloneCheck
	for v, fails := range map[Volume]bool{
		{"pg_tblspc/9", root + "/new dir/ts"}: false,
		{"pg_tblspc/7", impossible}:           false, // it has another location on this host
		{"pg_tblspc/8", impossible}:           true,
		{"pg_tblspc/9", impossible}:           true,
	} {
		needs := Volumes{{Dir: "/data"}, v}.ListTablespaces()
		check.Require(needs)
		check.Run(data, time.Now())
		if checked, got := check.Result(); checked != needs || (got != "") != fails || fails && !strings.Contains(got, impossible) {
			t.Errorf("%v: got %q for %q", v, got, checked)
		}
	}
	if err := os.Symlink(root+"/gone", data+"/pg_wal"); err != nil {
		t.Fatal(err)
	}
	if got := whyCloneWouldFail(data, ""); !strings.Contains(got, "pg_wal") {
		t.Errorf("without the WAL's directory: got %q", got)
	}
}

func TestMoveAsideLeavesOnlyLinksAndKeys(t *testing.T) {
	root := t.TempDir()
	data := root + "/data"
	plant(t, root, "wal/"+firstSegment, "data/PG_VERSION", "data/global/pg_control", "data/pg_hba.conf", "data/server.key")
	if err := os.Symlink(root+"/wal", data+"/pg_wal"); err != nil {
		t.Fatal(err)
	}
	if _, err := MoveAside(data, ".old"); err != nil {
		t.Fatal(err)
	}
	if left := slices.Sorted(slices.Values(fsutil.Entries(data))); !slices.Equal(left, []string{"pg_wal", "server.key"}) {
		t.Errorf("the data directory still has %q", left)
	}
	for _, name := range []string{"pg_hba.conf", "global/pg_control", "pg_wal/" + firstSegment} {
		if !fsutil.HasAny(data+".old", name) || fsutil.HasAny(data, name) {
			t.Errorf("%s was not moved", name)
		}
	}
}

func TestWhyUnmovable(t *testing.T) {
	data := t.TempDir()
	plant(t, data, "global/pg_control", "pg_tblspc/.keep", "ts/PG_15_1/1")
	check := func(want string) {
		t.Helper()
		if got := WhyUnmovable(data); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	check("interrupted")
	plant(t, data, "PG_VERSION")
	check("")
	if err := os.Symlink(data+"/ts", data+"/pg_tblspc/7"); err != nil {
		t.Fatal(err)
	}
	check("inside its data directory")
}
