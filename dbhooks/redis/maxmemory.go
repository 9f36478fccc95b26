package redis

import (
	"cmp"
	"fmt"
	"strings"

	"ferryman/dbhooks"
	"ferryman/model"
)

// memorySlack is the share of maxmemory by which the same data can grow when they are loaded again.
// Without it, a full cache could not be restored with its own settings.
const memorySlack = 50

// checkMaxmemory refuses a restore after which the server would evict keys to get below maxmemory.
// need is the memory of a server with the backup's data; expiring reports that keys may have a TTL.
func checkMaxmemory(job dbhooks.BackupJob, lines []directive, need uint64, expiring bool) error {
	setting := func(name string) string {
		d, _ := lastDirective(lines, name)
		return strings.ToLower(d.value())
	}
	limit, policy := memorySize(setting("maxmemory")), cmp.Or(setting("maxmemory-policy"), "noeviction")
	withBacklog := need + memorySize(setting("repl-backlog-size"))
	if job.Restore == 0 || limit == 0 || withBacklog+limit/memorySlack <= limit {
		return nil
	}
	sizes := fmt.Sprintf("the data need %s of memory and maxmemory is %s",
		model.Bytes(need).Human(), model.Bytes(limit).Human())
	switch evicts := strings.HasPrefix(policy, "allkeys-") || strings.HasPrefix(policy, "volatile-") && expiring; {
	case !evicts:
		job.Notef("found that Redis may reject writes after the restore: %s", sizes)
	case need <= limit+limit/memorySlack:
		job.Notef("found that %s may evict keys right after the restore: %s", policy, sizes)
	default:
		return fmt.Errorf("%w: %s, so %s would evict keys; raise maxmemory in database.parameters",
			model.ErrInvalid, sizes, policy)
	}
	return nil
}

// hasExpiringKeys reports whether any key has a TTL.
func (in info) hasExpiringKeys() bool {
	for name, value := range in {
		if strings.HasPrefix(name, "db") && strings.HasPrefix(value, "keys=") && !strings.Contains(value, ",expires=0,") {
			return true
		}
	}
	return false
}
