package random

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"testing"
	"time"
)

// Series is a random test that makes its own checks. Each seed runs a few rounds on a new system
// under test, which limits accumulated state and keeps replays short. Seeds are consecutive.
type Series struct {
	// Names lists the actions of a round. An action that is listed twice runs twice as often.
	Names  []string
	Rounds int
	// Last, if set, names an action that ends every seed.
	Last string
	// Defaults apply where the environment selects nothing.
	Defaults Options
	// Command is the shell command that runs the test.
	Command string
	// Begin creates the system under test, and returns a function that runs and checks one step.
	Begin func(t *testing.T) func(t *testing.T, name string, choice int, rng *rand.Rand)
}

// Run runs seeds as subtests until the duration is over or one fails. A list of steps runs once.
func (s Series) Run(t *testing.T) {
	options, err := s.Defaults.override(os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(options.Duration); ; options.Seed++ {
		passed := t.Run(fmt.Sprint("seed ", options.Seed), func(t *testing.T) { s.runSeed(t, options) })
		if options.Duration = time.Until(end); !passed || options.Actions != "" || options.Duration <= 0 {
			return
		}
	}
}

func (s Series) runSeed(t *testing.T, options Options) {
	var actions []Action
	for _, name := range s.Names {
		actions = append(actions, Action{Name: name})
	}
	steps, err := options.steps(actions)
	if err != nil {
		t.Fatal(err)
	}
	do := s.Begin(t)
	var done []string
	run := func(step step) {
		replay := strings.Join(done, ",")
		done = append(done, step.String())
		rng := rand.New(rand.NewPCG(options.Seed, uint64(len(done))))
		if !t.Run(step.String(), func(t *testing.T) { do(t, step.Name, step.choice, rng) }) {
			if step.Name != s.Last {
				replay = strings.Join(done, ",")
			}
			t.Fatalf("step %d failed; to replay:\nFERRYMAN_SEED=%d FERRYMAN_ACTIONS=%s %s",
				len(done), options.Seed, replay, s.Command)
		}
	}
	for step := range steps {
		if run(step); options.Actions == "" && len(done) == s.Rounds*len(actions) {
			break
		}
	}
	if s.Last != "" {
		run(step{Name: s.Last})
	}
}

// SeedOf returns the seed of the test that Series.Begin is given.
func SeedOf(t *testing.T) (seed uint64) {
	if _, err := fmt.Sscanf(path.Base(t.Name()), "seed_%d", &seed); err != nil {
		t.Fatalf("%s is not the test of a seed: %v", t.Name(), err)
	}
	return seed
}
