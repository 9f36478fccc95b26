package redis

import (
	"fmt"
	"path"
	"strings"

	"ferryman"
)

// whyUnloadable returns why the requested release cannot load the running server's data, or "". The
// RDB format, which a full resync also uses, is only backward compatible. Redis and Valkey share it
// up to Redis 7.2. Valkey rejects the format of Redis 7.4 and newer, and a replica older than 9.1
// drops its own data first (see RDB_VERSION and RDB_FOREIGN_VERSION_MIN in their src/rdb.h).
func whyUnloadable(args ferryman.Args, in info) string {
	switch running := release(in.reportedVersion()); {
	case isValkey(args) && in["valkey_version"] == "" && !isOlder(in.reportedVersion(), "7.4"):
		return fmt.Sprintf("Valkey cannot load the RDB format of Redis %s; stay on "+
			"Redis, or migrate the data manually to a new cluster", running)
	case isOlder(requestedVersion(args), in.reportedVersion()):
		return fmt.Sprintf("an older release cannot load the RDB format of %s; specify %[1]s or newer in "+
			"the desired state, or migrate the data manually to a new cluster", running)
	}
	return ""
}

// isValkey reports whether the requested package or tarball is Valkey, judging by its name.
func isValkey(args ferryman.Args) bool {
	switch r := args.Release; {
	case r == nil:
		return false
	case r.Package != nil:
		return strings.HasPrefix(r.Package.Name, "valkey")
	}
	return strings.HasPrefix(path.Base(args.Release.Archive.URL), "valkey")
}
