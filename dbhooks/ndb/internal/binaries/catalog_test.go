package binaries

import (
	"strings"
	"testing"

	"ferryman/dbhooks/ndb/internal/configini"
)

const sample = `<configvariables ndbversionstring="NDB 9.7.2">
<section name="NDBD">
<param name="DataMemory" type="unsigned" default="102760448" min="1048576" max="17592186044416"/>
<param name="NoOfFragmentLogFiles" type="unsigned" default="16" min="3" max="4294967039" initial="true"/>
<param name="ServerPort" type="unsigned" min="1" max="65535" restart="system"/>
<param name="Diskless" type="bool" default="false" restart="system" initial="true"/>
<param name="Arbitration" type="string" default="Default" allowed_values="Disabled Default WaitExternal"/>
</section>
<section name="MYSQLD"><param name="BatchSize" type="unsigned" default="256" min="1" max="992"/></section>
</configvariables>`

func load(t *testing.T) *Catalog {
	t.Helper()
	c, err := ParseCatalog([]byte(sample))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// matches reports whether err contains want, or is nil if want is empty.
func matches(err error, want string) bool {
	return err == nil && want == "" || err != nil && want != "" && strings.Contains(err.Error(), want)
}

func TestCheck(t *testing.T) {
	for _, test := range [][3]string{
		{"datamemory", "2G", ""},
		{"DataMemory", "1K", "not between 1048576 and"},
		{"DataMemory", "2GB", "not a whole number"},
		{"DataMemroy", "2G", "did you mean DataMemory?"},
		{"BatchSize", "1", "belongs to [mysqld]"},
		{"Diskless", "on", "neither true nor false"},
		{"Arbitration", "waitexternal", ""},
		{"Arbitration", "off", "not one of Disabled, Default"},
	} {
		if err := load(t).Check(configini.Data, test[0], test[1]); !matches(err, test[2]) {
			t.Errorf("%q: got %v", test, err)
		}
	}
}

func TestOnlyChangesThatNeedAnOutageAreRefused(t *testing.T) {
	for _, test := range []struct {
		name, value string
		err         string
	}{
		{"Diskless", "0", ""},
		{"DataMemory", "1G", ""},
		{"NodeId", "3", ""},
		{"NoOfFragmentLogFiles", "32", ""},
		{"ServerPort", "1", "ServerPort needs a shutdown of all data nodes"},
		{"Diskless", "1", "Diskless needs a backup"},
	} {
		err := load(t).CheckChanges([]configini.Change{{Kind: configini.Data, Name: test.name, New: test.value}})
		if !matches(err, test.err) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestOnlyRonDBChangesItsProcessorsOnline(t *testing.T) {
	for version, want := range map[string]string{"RonDB-26.02.19": "", "ndb-9.7.2": "needs a backup"} {
		c, err := ParseCatalog([]byte(`<configvariables ndbversionstring="` + version + `"><section name="NDBD">` +
			`<param name="NumCPUs" initial="true" restart="system" default="0"/></section></configvariables>`))
		if err == nil {
			err = c.CheckChanges([]configini.Change{{Kind: configini.Data, Name: "NumCPUs", New: "4"}})
		}
		if !matches(err, want) {
			t.Errorf("%s: got %v", version, err)
		}
	}
}

func TestCheckStepAllowsOnlySupportedVersionChanges(t *testing.T) {
	for _, test := range []struct {
		from, to string
		rondb    bool
		err      string
	}{
		{"9.7.2", "9.7.3", false, ""},
		{"9.7.3", "9.7.2", false, ""},
		{"8.4.5", "9.7.2", false, ""},
		{"9.7.2", "26.7.0", false, ""},
		{"8.0.40", "9.7.2", false, "upgrade to 8.4 first"},
		{"8.0.18", "8.4.0", false, "upgrade to 8.0.19 or a later 8.0 first"},
		{"9.7.2", "8.4.5", false, "cannot downgrade"},
		{"7.6.30", "8.0.40", false, "before 8.0 are not supported"},
		{"9.7.2", "9.7", false, "not an NDB version"},
		{"21.04.15", "22.10.1", true, ""},
		{"21.04.9", "22.10.1", true, "upgrade to 21.04.15"},
		{"21.04.16", "24.10.20", true, "upgrade to 22.10 first"},
		{"22.10.2", "24.10.20", true, "upgrade to 22.10.3"},
		{"22.10.3", "26.02.19", true, ""},
		{"26.02.19", "25.10.20", true, "cannot downgrade"},
	} {
		if err := CheckStep(test.from, test.to, test.rondb); !matches(err, test.err) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}
