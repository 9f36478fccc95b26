package redis

import (
	"strings"
	"testing"

	"ferryman"
)

func TestWhatIsUnreadable(t *testing.T) {
	t.Parallel()
	redis := func(version string) info { return info{"redis_version": version} }
	valkey := func(version string) info { return info{"redis_version": "7.2.4", "valkey_version": version} }
	archive := func(name, version string) ferryman.Args {
		return ferryman.Args{Version: version, Release: &ferryman.Release{Archive: &ferryman.Archive{URL: "https://artefacts.example.com/" + name + "-" + version + ".tar.gz"}}}
	}
	debian := func(name, version string) ferryman.Args {
		return ferryman.Args{Version: "stable", Release: &ferryman.Release{Package: &ferryman.Package{Name: name, Version: version}}}
	}
	for _, test := range []struct {
		name string
		args ferryman.Args
		in   info
		want string
	}{
		{"newer Redis", archive("redis", "8.0.2"), redis("7.4.1"), ""},
		{"older Redis", archive("redis", "7.2.4"), redis("7.4.1"), "an older release cannot load the RDB format of 7.4"},
		{"Valkey after Redis 7.2", archive("valkey", "8.1.1"), redis("7.2.4"), ""},
		{"Valkey after Redis 7.4", archive("valkey", "8.0.1"), redis("7.4.0"), "Valkey cannot load the RDB format of Redis 7.4"},
		{"Valkey after Redis 8.0, by its package", debian("valkey-server", "8.1.1+dfsg1-3"), redis("8.0.2"), "Valkey cannot load the RDB format of Redis 8.0"},
		{"newer Valkey", debian("valkey-server", "8.1.1+dfsg1-3"), valkey("8.0.1"), ""},
		{"a version without a release", ferryman.Args{Version: "8.1.1"}, redis("8.0.2"), ""},
	} {
		if got := whyUnloadable(test.args, test.in); !strings.HasPrefix(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}
