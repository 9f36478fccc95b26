//go:build e2e

package e2e

import (
	"math/rand/v2"
	"testing"
	"time"

	"ferryman/test/internal/random"
)

// seededActions are the steps of one round, with the number of times that each occurs in it.
var seededActions = []struct {
	name  string
	times int
	do    func(seededStep)
}{
	{"change", 4, seededStep.makeManyChanges},
	{"drop-database", 1, seededStep.dropDatabase},
	{"idle", 1, seededStep.idle},
	{"backup", 2, seededStep.backUpDuringChanges},
	{"verify", 1, seededStep.verify},
	{"expire", 1, seededStep.expire},
	{"switchover", 1, seededStep.switchOver},
	{"kill-primary", 1, seededStep.killPrimary},
	{"restore", 2, seededStep.restoreCluster},
	{"clone", 1, seededStep.clone},
	{"drill", 1, seededStep.drill},
	{"damage-backup", 1, seededStep.damageBackup},
	{"damage-wal", 1, seededStep.damageWAL},
	{"outage", 1, seededStep.outage},
	{"emptied", 1, seededStep.emptyRepository},
	{"named-target", 2, seededStep.restoreNamedTarget},
	{"second", 1, seededStep.addSecondRepository},
}

// TestPostgreSQLSeededRestores does random things to a cluster and its repository. After each step,
//
//   - every node has the content that package sqlmodel predicts,
//   - a restore of something that the status lists succeeds, and has the content of that time, and
//   - often, every commit is listed, except those from before an expiry or damage.
//
// While damage is unnoticed or the repository is away, a restore may fail, but never has other
// content. There are no tablespaces, because all nodes share one file system.
//
// Package random describes the environment variables. A seed determines the steps, but the times
// that are restored also depend on the servers' speed.
func TestPostgreSQLSeededRestores(t *testing.T) {
	tools, actions := newSeededTools(t), map[string]func(seededStep){}
	series := random.Series{
		Rounds: 2, Defaults: random.Options{Seed: 1, Duration: time.Hour},
		Command: `scripts/lab/test -v "PostgreSQL seeded restores"`,
		Begin: func(t *testing.T) func(*testing.T, string, int, *rand.Rand) {
			p := newProduction(t, tools)
			return func(t *testing.T, name string, choice int, rng *rand.Rand) {
				s := seededStep{production: p, t: t, choice: choice, rng: rng}
				if s.second = rng.IntN(3) == 0 && p.Doc.Backups.Second != nil; s.second {
					t.Log("this step uses the second repository")
				}
				actions[name](s)
				s.check()
			}
		},
	}
	for _, a := range seededActions {
		actions[a.name] = a.do
		for range a.times {
			series.Names = append(series.Names, a.name)
		}
	}
	series.Run(t)
}

// seededStep is one action on the production cluster. choice selects its variant.
type seededStep struct {
	*production
	t      *testing.T
	choice int
	rng    *rand.Rand
	second bool // the step concerns the second repository
}
