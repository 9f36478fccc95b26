package demodb

import (
	"fmt"
	"strconv"

	"ferryman/model"
)

// Faults are defects that can be built into a demodb release, to test that an upgrade detects them.
type Faults struct {
	NoStart     bool           `json:"noStart,omitempty"`     // prints a reason and exits 1
	CrashAfter  model.Duration `json:"crashAfter,omitempty"`  // exits 3 this long after starting
	Hang        bool           `json:"hang,omitempty"`        // accepts connections and never answers
	SlowCatchUp model.Duration `json:"slowCatchUp,omitempty"` // a replica receives nothing for this long after its start
	SlowLoad    model.Duration `json:"slowLoad,omitempty"`    // delay per log entry at startup
	LieHealthy  bool           `json:"lieHealthy,omitempty"`  // a replica receives nothing but reports no problem
}

// set parses one fault, as in --fault crashAfter=2s. A bare name means true.
func (f *Faults) set(name, value string) error {
	var err error
	switch name {
	case "noStart":
		f.NoStart, err = parseBool(value)
	case "hang":
		f.Hang, err = parseBool(value)
	case "lieHealthy":
		f.LieHealthy, err = parseBool(value)
	case "crashAfter":
		err = f.CrashAfter.UnmarshalText([]byte(value))
	case "slowCatchUp":
		err = f.SlowCatchUp.UnmarshalText([]byte(value))
	case "slowLoad":
		err = f.SlowLoad.UnmarshalText([]byte(value))
	default:
		return fmt.Errorf("unknown fault %q; valid faults are noStart, crashAfter, hang, slowCatchUp, "+
			"slowLoad, lieHealthy", name)
	}
	if err != nil {
		return fmt.Errorf("fault %s: %w", name, err)
	}
	return nil
}

func parseBool(s string) (bool, error) {
	if s == "" {
		return true, nil
	}
	return strconv.ParseBool(s)
}
