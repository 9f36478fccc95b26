package redis

import (
	"fmt"
	"path"
	"strings"

	"ferryman"
)

// unreadable says why the release that is asked for could not load what the running server has
// written; empty where it can. A snapshot's format, which a full copy has too, only grows from
// release to release. Redis and Valkey share it up to that of Redis 7.2: what 7.4 and newer write,
// Valkey refuses, and a replica of before 9.1 drops its own data first (src/rdb.h of both:
// RDB_VERSION, RDB_FOREIGN_VERSION_MIN).
func unreadable(args ferryman.Args, in info) string {
	switch running := release(in.own()); {
	case isValkey(args) && in["valkey_version"] == "" && !older(in.own(), "7.4"):
		return fmt.Sprintf("Valkey cannot load the RDB format of Redis %s; stay on "+
			"Redis, or migrate the data manually to a new cluster", running)
	case older(numbered(args), in.own()):
		return fmt.Sprintf("an older release cannot load the RDB format of %s; specify %[1]s or newer in "+
			"the desired state, or migrate the data manually to a new cluster", running)
	}
	return ""
}

// isValkey tells whether what is asked for is Valkey, by the name of its package or archive.
func isValkey(args ferryman.Args) bool {
	switch r := args.Release; {
	case r == nil:
		return false
	case r.Package != nil:
		return strings.HasPrefix(r.Package.Name, "valkey")
	}
	return strings.HasPrefix(path.Base(args.Release.Archive.URL), "valkey")
}
