package conf

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Value is the current value of a setting as pg_settings shows it, in the setting's base unit.
type Value struct {
	Setting string `json:"setting"`
	Unit    string `json:"unit"` // "8kB", "ms"
	Kind    string `json:"kind"` // bool, integer, real, enum, string
	// Applied is the text in the configuration file from which the value came. The server
	// normalizes many values and computes others.
	Applied *string `json:"applied"`
}

func (v Value) String() string {
	if v.Unit != "" {
		return v.Setting + " × " + v.Unit
	}
	return strconv.Quote(v.Setting)
}

var units = map[string]float64{
	"B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40,
	"us": 1e-3, "ms": 1, "s": 1e3, "min": 6e4, "h": 36e5, "d": 864e5,
}

// Equals reports whether text, as written in a configuration file, denotes this value.
func (v Value) Equals(text string) bool {
	if text == v.Setting || v.Applied != nil && text == *v.Applied {
		return true
	}
	text = strings.TrimSpace(text)
	switch v.Kind {
	case "bool":
		return (v.Setting == "on") == IsTrue(text)
	case "enum":
		return strings.EqualFold(v.Setting, text) || v.Setting == "on" && IsTrue(text)
	case "integer", "real":
		own, ok := parseNumber(v.Setting, v.Unit)
		meant, also := parseNumber(text, v.Unit)
		scale, _ := parseNumber("1", v.Unit)
		if v.Kind == "real" {
			scale = math.Abs(own) * 1e-5 // pg_settings shows six significant digits
		}
		return ok && also && math.Abs(own-meant) <= scale/2 // the server rounds to the unit
	}
	return v.Setting == text
}

// IsTrue reports whether PostgreSQL reads text as the Boolean true.
func IsTrue(text string) bool {
	return slices.Contains([]string{"on", "1", "true", "tru", "tr", "t", "yes", "ye", "y"}, strings.ToLower(text))
}

// IsShorterThan reports whether the value of a setting in milliseconds is between zero and d.
func IsShorterThan(text string, d time.Duration) bool {
	ms, ok := parseNumber(text, "ms")
	return ok && ms > 0 && ms < float64(d.Milliseconds())
}

// Parameter returns the value that the parameters give to a setting, or "".
func Parameter(parameters map[string]string, name string) string {
	for key, value := range parameters {
		if strings.EqualFold(key, name) {
			return value
		}
	}
	return ""
}

// parseNumber parses a number and converts it to bytes or milliseconds. A number without a unit of
// its own is in the setting's unit, such as 8kB.
func parseNumber(text, unit string) (float64, bool) {
	digits := strings.TrimRight(text, "kMGTBminsuhd")
	n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	if err != nil {
		return 0, false
	}
	if own := text[len(digits):]; own != "" {
		scale, ok := units[own]
		return n * scale, ok
	}
	if unit == "" {
		return n, true
	}
	if unit[0] > '9' {
		unit = "1" + unit
	}
	scale, ok := parseNumber(unit, "")
	return n * scale, ok
}
