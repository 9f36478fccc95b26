package pgbackrest

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
)

func TestInfoOfStandbyBackup(t *testing.T) {
	const times = `"time":"2027-01-15T08:00:00.5Z","began":"2027-01-15T09:00:00Z"}`
	for annotation, want := range map[string]string{
		`{"end":"0/3000148","segment":"000000020000000000000003",` + times: "1799999990 1800000000 0/3000148 000000020000000000000003",
		`{"end":"","segment":"000000020000000000000003",` + times:          "unknown format",
		`{"end":"0/3000148","segment":"000000020000000000000003"}`:         "unknown format",
		`2`: "unknown format",
	} {
		s, err := parseInfo(fmt.Appendf(nil, `[{"backup":[{"timestamp":{"start":1800003605,"stop":1800003610},
			"annotation":{"ferryman-standby":%q}}]}]`, annotation), model.Repository{})
		got := fmt.Sprint(err)
		if err == nil {
			b := s.Backups[0]
			got = fmt.Sprintf("%d %d %s %s", b.Timestamp.Start, b.Timestamp.Stop, b.LSN.Stop, b.Archive.Start)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", annotation, got, want)
		}
	}
}
