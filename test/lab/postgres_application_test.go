//go:build lab

package lab

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/internal/testing/schema"
	"ferryman/test/internal/harness"
)

// generatedSchema is an application's tables in database postgres, and what they must contain.
type generatedSchema struct {
	cluster postgresCluster
	source  *schema.Schema
	want    string // the digests
}

// loadSchema creates a schema with the given number of tables on the primary.
func (s postgresCluster) loadSchema(t *testing.T, tables int) *generatedSchema {
	t.Helper()
	return s.loadSchemaOn(t, harness.PrimaryHost(s.currentReport(t)), tables)
}

// loadSchemaOn is like loadSchema, for a primary that Ferryman need not manage.
func (s postgresCluster) loadSchemaOn(t *testing.T, primary string, tables int) *generatedSchema {
	t.Helper()
	s.mustSQL(t, primary, "alter role postgres password '"+ownerPassword+"'") // the guides give it none
	return s.createSchema(t, primary, tables)
}

// createSchema is like loadSchemaOn, for a server on which the role postgres has its password.
func (s postgresCluster) createSchema(t *testing.T, primary string, tables int) *generatedSchema {
	t.Helper()
	g := &generatedSchema{cluster: s, source: schema.New(1, tables)}
	g.commit(t, primary, g.source.Create())
	return g
}

// changes returns random writes and truncations, and migrations if ddl is set.
func (g *generatedSchema) changes(ddl bool) (transactions []string) {
	for range 5 {
		transactions = append(transactions, g.source.Truncate(), g.source.Write(), g.source.Write(), g.source.Write())
		if ddl {
			transactions = append(transactions, g.source.Migrate(), g.source.Migrate())
		}
	}
	return transactions
}

// change commits random changes that must be kept.
func (g *generatedSchema) change(t *testing.T, ddl bool) {
	t.Helper()
	g.commit(t, harness.PrimaryHost(g.cluster.currentReport(t)), g.changes(ddl))
}

// damage commits random changes that a restore must undo.
func (g *generatedSchema) damage(t *testing.T) {
	t.Helper()
	defer func(want string) { g.want = want }(g.want)
	g.change(t, true)
}

func (g *generatedSchema) commit(t *testing.T, primary string, transactions []string) {
	t.Helper()
	var err error
	if g.want, err = g.digestAfter(t, primary, "begin;\n"+strings.Join(transactions, "commit; begin;\n")+"commit;\n"); err != nil {
		t.Fatalf("cannot change the generated schema on %s: %v", primary, err)
	}
}

// digestAfter runs a script on a host's server, and returns the digests of all tables.
func (g *generatedSchema) digestAfter(t *testing.T, host, script string) (string, error) {
	t.Helper()
	g.cluster.put(t, host, map[string]string{"/srv/schema.sql": "set client_min_messages = error;\n" + script +
		strings.Join(g.source.Digests(), ";\n")})
	out, err := g.cluster.try(host, "sh", "-c", toPrimary+"PGTARGETSESSIONATTRS=any PGCLIENTENCODING=UTF8 PGHOST="+host+
		" psql -XAtq -vON_ERROR_STOP=1 -f /srv/schema.sql")
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return out, nil
}

// compare waits until each of the hosts has every table, with exactly the expected rows.
func (g *generatedSchema) compare(t *testing.T, hosts ...string) {
	t.Helper()
	for _, host := range hosts {
		harness.Slow.Until(t, host+" has the rows of the generated schema", func() error {
			got, err := g.digestAfter(t, host, "")
			if differing := schema.Differences(got, g.want); err == nil && len(differing) > 0 {
				err = fmt.Errorf("these tables differ: %s", strings.Join(differing, ", "))
			}
			return err
		})
	}
}
