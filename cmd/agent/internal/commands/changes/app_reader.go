package changes

import (
	"cmp"

	"github.com/spf13/cobra"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/clients"
	"ferryman/cmd/agent/internal/support/onhost"
)

// This file has what differs in `ferryman app create --read-only`.

const readerHelp = `With --read-only, the role owns nothing, and may read the present and future tables of an existing
database. Its URL prefers a replica; --proxy then names HAProxy's port for the replicas. Future
tables count if their owner is the database's, a member of that role, or has a table or a schema
there already; otherwise repeat the command. What PUBLIC may do, such as creating large objects,
the role may do too.`

// database returns the database to which the role is admitted.
func (a *appCreator) database() string { return cmp.Or(a.reads, a.name) }

func (a *appCreator) checkReaderFlag(c *cobra.Command) error {
	if c.Flags().Changed("read-only") && !onhost.ApplicationName.MatchString(a.reads) {
		return cli.Usage("--read-only %q: expected a database whose name has only lower-case letters, digits and underscores", a.reads)
	}
	return nil
}

// functions returns the functions that check and create the role.
func (a *appCreator) functions() (check, create onhost.Func[onhost.Application, bool]) {
	if a.reads != "" {
		return onhost.CheckReader, onhost.CreateReader
	}
	return onhost.CheckApplication, onhost.CreateApplication
}

func (a *appCreator) defaultProxy() string {
	if a.reads != "" {
		return clients.DefaultReplicasProxy
	} else if a.pooled {
		return clients.DefaultPoolersProxy
	}
	return clients.DefaultProxy
}
