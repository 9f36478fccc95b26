package random

import (
	"cmp"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	maxSettings = 4  // in effect at one time
	choices     = 12 // divisible by any number of replicas up to four
)

// Options selects the steps of a run. The package comment describes the values.
type Options struct {
	Seed     uint64
	Duration time.Duration
	Actions  string
}

func (o Options) override(getenv func(string) string) (_ Options, err error) {
	if seed := getenv("FERRYMAN_SEED"); seed == "fresh" {
		o.Seed = uint64(rand.Uint32())
	} else if seed != "" {
		if o.Seed, err = strconv.ParseUint(seed, 10, 64); err != nil {
			return o, fmt.Errorf(`FERRYMAN_SEED is %q; use a number or "fresh"`, seed)
		}
	}
	if duration := getenv("FERRYMAN_DURATION"); duration != "" {
		if o.Duration, err = time.ParseDuration(duration); err != nil || o.Duration <= 0 {
			return o, fmt.Errorf("FERRYMAN_DURATION is %q; use a duration such as 10m", duration)
		}
	}
	o.Actions = cmp.Or(getenv("FERRYMAN_ACTIONS"), o.Actions)
	return o, nil
}

type step struct {
	Action
	choice int
	revert bool
}

func (s step) String() string {
	if s.revert {
		return "-" + s.Name
	}
	return fmt.Sprintf("%s:%d", s.Name, s.choice)
}

// steps returns the steps that o selects. They are drawn in rounds that contain every action once,
// so that a long run leaves none out.
func (o Options) steps(actions []Action) (iter.Seq[step], error) {
	for _, action := range actions {
		for _, name := range action.Conflicts {
			if _, err := find(actions, name); err != nil {
				return nil, fmt.Errorf("conflicts of %s: %w", action.Name, err)
			}
		}
	}
	rng := rand.New(rand.NewPCG(o.Seed, 0))
	var active settings
	if o.Actions == "all" {
		return slices.Values(active.round(rng, actions)), nil
	}
	if o.Actions != "" {
		steps, err := parseSteps(o.Actions, actions)
		return slices.Values(steps), err
	}
	return func(yield func(step) bool) {
		for began := time.Now(); ; {
			for _, s := range active.round(rng, actions) {
				if time.Since(began) >= o.Duration || !yield(s) {
					return
				}
			}
		}
	}, nil
}

// settings lists the settings in effect, oldest first.
type settings []Action

func (active *settings) round(rng *rand.Rand, actions []Action) (steps []step) {
	for _, i := range rng.Perm(len(actions)) {
		next := actions[i]
		full := next.Kind == Setting && len(*active) == maxSettings
		var kept settings
		for age, setting := range *active {
			if full && age == 0 || conflict(next, setting) {
				steps = append(steps, step{Action: setting, revert: true})
			} else {
				kept = append(kept, setting)
			}
		}
		if next.Kind == Setting {
			kept = append(kept, next)
		}
		*active = kept
		steps = append(steps, step{Action: next, choice: rng.IntN(choices)})
	}
	return steps
}

func conflict(a, b Action) bool {
	return a.Name == b.Name ||
		slices.Contains(a.Conflicts, b.Name) || slices.Contains(b.Conflicts, a.Name)
}

func parseSteps(list string, actions []Action) (steps []step, err error) {
	active := map[string]bool{}
	for word := range strings.SplitSeq(list, ",") {
		var s step
		name, choice, _ := strings.Cut(strings.TrimSpace(word), ":")
		name, s.revert = strings.CutPrefix(name, "-")
		if s.Action, err = find(actions, name); err != nil {
			return nil, err
		}
		if s.choice, err = strconv.Atoi(cmp.Or(choice, "0")); err != nil || s.choice < 0 {
			return nil, fmt.Errorf("step %q: the choice must be a non-negative number", word)
		}
		if s.revert != active[name] {
			return nil, fmt.Errorf("step %q: a setting must be applied and reverted in turn", word)
		}
		active[name] = s.Kind == Setting && !s.revert
		steps = append(steps, s)
	}
	return steps, nil
}

func find(actions []Action, name string) (Action, error) {
	var names []string
	for _, action := range actions {
		if action.Name == name {
			return action, nil
		}
		names = append(names, action.Name)
	}
	return Action{}, fmt.Errorf("unknown action %q; use one of %s", name, strings.Join(names, ", "))
}
