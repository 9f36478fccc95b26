package pgbackrest

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"time"
)

// pgBackRest labels a backup with the local time, and fails unless the label sorts after all
// others. A backup on a host further west, or after the end of summer time, would fail for hours.

const labelTime = "20060102-150405"

var labelTimes = regexp.MustCompile(`\d{8}-\d{6}`)

// labelZone returns the value of TZ for a backup that begins now.
func (t *Tool) labelZone(ctx context.Context) (string, error) {
	var listing bytes.Buffer
	err := t.run(ctx, &listing, "repo-ls", readTimeout, "backup/"+t.Repository.Name)
	return zoneAfter(listing.String(), time.Now()), err
}

// zoneAfter returns UTC or, while one of the labels lies ahead of that, the nearest zone in which
// now is later than all of them. Such a label is from another tool, an older agent or a fast clock.
func zoneAfter(labels string, now time.Time) string {
	var ahead time.Duration
	for _, text := range labelTimes.FindAllString(labels, -1) {
		if at, err := time.Parse(labelTime, text); err == nil {
			ahead = max(ahead, at.Sub(now.Truncate(time.Second)))
		}
	}
	if ahead == 0 {
		return "UTC0"
	}
	seconds := int(min(ahead+time.Second, 24*time.Hour).Seconds()) // POSIX allows no more
	return fmt.Sprintf("UTC-%d:%02d:%02d", seconds/3600, seconds/60%60, seconds%60)
}
