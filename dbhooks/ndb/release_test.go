package ndb

import (
	"os"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/model"
)

func TestProgramsAreFoundInEveryLayout(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		files []string
		link  bool   // bin is a link to usr/bin, as in a package release
		want  string // the server, or an error
	}{
		"bin":             {files: []string{"home/bin/ndb_mgmd"}, want: "/home/bin/ndb_mgmd"},
		"flat":            {files: []string{"home/ndb_mgmd"}, want: "/home/ndb_mgmd"},
		"vendor":          {files: []string{"home/ndb-9/bin/ndb_mgmd", "home/.complete"}, want: "/home/ndb-9/bin/ndb_mgmd"},
		"vendor, flat":    {files: []string{"home/ndb-9/ndb_mgmd"}, want: "/home/ndb-9/ndb_mgmd"},
		"two releases":    {files: []string{"home/a/bin/ndb_mgmd", "home/b/bin/ndb_mgmd"}, want: "has no program"},
		"package":         {files: []string{"usr/sbin/ndb_mgmd", "usr/bin/ndb_config"}, link: true, want: "/usr/sbin/ndb_mgmd"},
		"a wrong tarball": {files: []string{"home/source/README"}, want: "has no program"},
	} {
		c := newFakeCluster(t, product.NDB, 49)
		c.create("home/.keep", "")
		for _, file := range tc.files {
			c.create(file, "#!/bin/sh\necho MySQL distrib mysql-9.7.3 ndb-9.7.3\n")
		}
		if tc.link {
			must(t, os.Symlink(c.Path("usr/bin"), c.Path("home/bin")))
		}
		got, err := c.Service.Programs.Server(c.Path("home"))
		if !strings.HasPrefix(tc.want, "/") {
			expectError(t, err, tc.want)
			continue
		}
		version, versionErr := ReleaseVersion(t.Context(), c.Path("home"))
		if got != c.Cfg.Dir+tc.want || version != "9.7.3" {
			t.Errorf("%s: got %q (%v) of version %q (%v), want %s", name, got, err, version, versionErr, tc.want)
		}
	}
}

func TestMissingToolsAreReported(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		product  product.Product
		id       int
		programs []string
		want     string
	}{
		{product.NDB, 1, []string{"ndbmtd", "ndb_config"}, "ndbinfo_select_all"},
		{product.RonDB, 49, []string{"ndb_mgmd", "ndb_config"}, "ndb_mgm"},
	} {
		c := newFakeCluster(t, tc.product, tc.id)
		home := c.release("9.7.2", tc.programs...)
		result, err := c.engine.Do(t.Context(), model.OpPreflight, model.Args{Version: "9.7.2", Home: home})
		must(t, err)
		expectError(t, local.Blocked(result.Blockers...), "has no program bin/"+tc.want)

		must(t, c.WriteRecord(workdir.LaunchFile, local.Launch{Home: home}))
		must(t, os.Remove(c.Path(dbhooks.ClusterInfoFile)))
		expectError(t, local.Blocked(c.status().Adoption.Wrong...), "has no program bin/"+tc.want)
	}
}
