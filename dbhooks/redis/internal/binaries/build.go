package binaries

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"ferryman/model"
)

const (
	productRedis  = "Redis"
	productValkey = "Valkey"
)

// OldestRelease is the oldest supported Redis release.
const OldestRelease = "7.0"

// Build identifies a server program. An empty field is unknown.
type Build struct{ Product, Version string }

// String returns the release series: "Redis 7.0".
func (b Build) String() string { return strings.TrimSpace(b.Product + " " + series(b.Version)) }

// NewBuild takes both versions because Valkey may also report the Redis version that it imitates.
func NewBuild(redisVersion, valkeyVersion string) Build {
	if valkeyVersion != "" {
		return Build{productValkey, valkeyVersion}
	}
	return Build{productRedis, redisVersion}
}

// canLoad reports whether b can load data that writer has saved, or true if that is unknown. The
// RDB format, which a full resync also uses, is only backward compatible. Redis 7.2 and Valkey 7.2
// to 8.1 share one format, and neither product reads the other's later ones.
func (b Build) canLoad(writer Build) bool {
	switch {
	case b.Product == productValkey && writer.Product == productRedis:
		return IsOlder(writer.Version, "7.4")
	case b.Product == productRedis && writer.Product == productValkey:
		return IsOlder(writer.Version, "9.0") && !IsOlder(b.Version, "7.2")
	}
	return !IsOlder(b.Version, writer.Version)
}

// CheckFormats adds to a preflight's result whether next can load the data of current, and whether
// that change could be rolled back.
func CheckFormats(result *model.Result, current, next Build) {
	next.Product = cmp.Or(next.Product, current.Product)
	// Any other series may write a new RDB format, or commands that the current one lacks.
	result.NoReturn = next.String() != current.String()
	if !next.canLoad(current) {
		result.Blockers = append(result.Blockers, fmt.Sprintf("%s cannot load the RDB format of %s; specify "+
			"%[2]s or newer in the desired state, or migrate the data manually to a new cluster", next, current))
	}
}

// series is major.minor of a version.
func series(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// IsOlder reports whether a's major.minor is older than b's. It returns false if either is not a
// version number, as with a custom release name.
func IsOlder(a, b string) bool {
	var old, now [2]int
	if n, _ := fmt.Sscanf(a, "%d.%d", &old[0], &old[1]); n < 2 {
		return false
	}
	n, _ := fmt.Sscanf(b, "%d.%d", &now[0], &now[1])
	return n == 2 && slices.Compare(old[:], now[:]) < 0
}
