package redis

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/model"
)

func TestPreflightComparesFormats(t *testing.T) {
	t.Parallel()
	redis := func(version string) info { return info{"redis_version": version} }
	valkey := func(version string) info { return info{"redis_version": "7.2.4", "valkey_version": version} }
	archive := func(name, version string) model.Args {
		return model.Args{Version: version, Release: &model.Release{Archive: &model.Archive{URL: "https://artefacts.example.com/" + name + "-" + version + ".tar.gz"}}}
	}
	debian := func(name, version string) model.Args {
		return model.Args{Version: "stable", Release: &model.Release{Package: &model.Package{Name: name, Version: version}}}
	}
	for _, test := range []struct {
		in       info
		args     model.Args
		noReturn bool
		blocker  string
	}{
		{redis("7.0.14"), debian("redis-server", "5:7.0.15-1"), false, ""},
		{redis("7.0.15"), archive("redis", "8.0.2"), true, ""},
		{redis("7.4.1"), archive("redis", "7.2.4"), true, "Redis 7.2 cannot load the RDB format of Redis 7.4"},
		{redis("7.2.4"), archive("valkey", "8.1.1"), true, ""},
		{redis("7.4.0"), archive("valkey", "8.0.1"), true, "Valkey 8.0 cannot load"},
		{redis("8.0.2"), debian("valkey-server", "8.1.1+dfsg1-3"), true, "Valkey 8.1 cannot load"},
		{redis("8.0.2"), model.Args{Version: "8.1.1"}, true, ""},
		{redis("8.0.2"), model.Args{Version: "stable"}, true, ""},
		{valkey("8.0.1"), archive("build", "8.0.2"), false, ""},
		{valkey("8.0.1"), archive("redis", "8.0.2"), true, ""},
		{valkey("8.1.1"), archive("redis", "7.0.15"), true, "Redis 7.0 cannot load"},
		{valkey("8.1.1"), archive("valkey", "9.1.0"), true, ""},
		{valkey("9.1.0"), archive("valkey", "8.1.1"), true, "Valkey 8.1 cannot load"},
		{valkey("9.1.0"), archive("redis", "10.0.0"), true, "Redis 10.0 cannot load"},
	} {
		var running model.Result
		writer := test.in.build()
		checkFormats(&running, writer, namedBuild(test.args))
		results := map[string]model.Result{"running": running}

		field := strings.ToLower(writer.product) + "-ver"
		rdb := fmt.Sprintf("REDIS0011\xfa%c%s%c%s\xff", len(field), field, len(writer.version), writer.version)
		for name, files := range map[string]map[string]string{
			"snapshot": {snapshotName: rdb},
			"AOF":      {logName + "/" + manifestName: "file a.rdb seq 1 type b\n", logName + "/a.rdb": rdb},
		} {
			var err error
			if results[name], err = engineWithFiles(t, files).preflightStopped(t.Context(), test.args); err != nil {
				t.Fatal(err)
			}
		}
		for name, r := range results {
			got := strings.Join(r.Blockers, "; ")
			if r.NoReturn != test.noReturn || !strings.HasPrefix(got, test.blocker) || (got == "") != (test.blocker == "") {
				t.Errorf("%s to %s, %s: got NoReturn %t, blockers %q", writer, namedBuild(test.args), name, r.NoReturn, got)
			}
		}
	}
}
