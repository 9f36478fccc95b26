package pgbackrest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"ferryman"
)

func TestPushScriptDiscardsWALOnlyAtItsLimits(t *testing.T) {
	const segmentSize, gibibyte = 100 << 20, 1 << 30
	const archived, retried, discarded = "archived", "retried", "discarded"
	const works, fails = `echo '"cluster": ""'`, "echo unreachable >&2; exit 49"
	for name, tt := range map[string]struct {
		tool    string
		backlog Backlog
		waiting int
		free    int // of 100 GiB
		want    string
	}{
		"outage with free space":   {fails, DiskBacklog, 3, 5 * gibibyte, retried},
		"outage on a low disk":     {fails, DiskBacklog, 2, 3 * gibibyte, discarded},
		"nothing else is waiting":  {fails, DiskBacklog, 1, 3 * gibibyte, retried},
		"outage above the limit":   {fails, 2 * segmentSize, 3, 5 * gibibyte, discarded},
		"unlimited":                {fails, UnlimitedBacklog, 3, 0, retried},
		"slow, above the limit":    {works, 2 * segmentSize, 3, 5 * gibibyte, archived},
		"slow, and fills the disk": {works, DiskBacklog, 3, 3 * gibibyte, discarded},
		"keeps up on a low disk":   {works, DiskBacklog, 1, 3 * gibibyte, archived},
	} {
		t.Run(name, func(t *testing.T) {
			stat, err := exec.LookPath("stat")
			dir := t.TempDir()
			write := func(name, text string) {
				err = errors.Join(err, os.MkdirAll(filepath.Dir(dir+"/"+name), 0o700),
					os.WriteFile(dir+"/"+name, []byte(text), 0o700))
			}
			write("bin/pgbackrest", "#!/bin/sh\n"+tt.tool)
			write("bin/stat", fmt.Sprintf("#!/bin/sh\n[ $1 = -f ] || exec %s \"$@\"\necho %d %d 1", stat, tt.free,
				100*gibibyte))
			const segment = "000000010000000000000001"
			write("pg_wal/"+segment, "")
			for i := range tt.waiting {
				write(fmt.Sprintf("pg_wal/archive_status/%024X.ready", i), "")
			}
			t.Setenv("PATH", dir+"/bin:"+os.Getenv("PATH"))
			tool := Tool{Dir: dir + "/tool"}
			tool.Repository.Repository = ferryman.Repository{Name: "shop"}
			err = errors.Join(err, os.Truncate(dir+"/pg_wal/"+segment, segmentSize), tool.WriteScripts(tt.backlog))
			if err != nil {
				t.Fatal(err)
			}
			push := exec.Command("/bin/sh", filepath.Join(tool.Dir, pushName), "pg_wal/"+segment, segment)
			push.Dir = dir
			output, err := push.CombinedOutput()
			got := archived
			if err != nil {
				got = retried
			} else if !LastDrop(tool.Dir).IsZero() {
				got = discarded
			}
			if got != tt.want || (LastFailure(tool.Dir) == "unreachable") != (tt.tool == fails) {
				t.Errorf("the segment was %s, want %s; failure %q, output %q", got, tt.want, LastFailure(tool.Dir), output)
			}
		})
	}
}
