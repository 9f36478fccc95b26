package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ferryman/agent/patroni"
	ndbimport "ferryman/dbhooks/ndb/importer"
)

// ndbImportCommand returns `ferryman import ndb`.
func ndbImportCommand() *cobra.Command {
	var (
		i importer
		o ndbimport.Options
	)
	c := &cobra.Command{Use: "ndb CONFIG.INI", Short: "Convert an NDB cluster's config.ini", Args: cobra.ExactArgs(1),
		Long: `Convert the config.ini of a running NDB or RonDB cluster into the desired state and this
host's agent.yaml. Run it on every host with a copy of the same file. Settings that are
not converted and layouts that one failure can stop are listed. The command does not
contact the cluster.`,
		Example: "  ferryman import ndb config.ini --cluster orders --print\n" +
			"  ferryman import ndb config.ini --cluster orders --set data.program=ndbd --out /etc/ferryman --force",
		RunE: func(c *cobra.Command, args []string) error { return i.runNDB(c, args[0], o) }}
	f := c.Flags()
	f.StringVar(&o.Cluster, "cluster", "", "the cluster's `name` (required)")
	f.StringVar(&o.Host, "host", "", "this host's `HostName` in the file config.ini (default: detected from "+
		"the host's name or address)")
	f.StringSliceVar(&o.SQLHosts, "sql-hosts", nil, "the `hosts` of all SQL nodes (default: the hosts "+
		"in the [mysqld] sections of config.ini)")
	f.StringToStringVar(&o.Settings, "set", nil, "set an agent.yaml key for one of this host's services, as `TIER.KEY=VALUE`")
	f.BoolVar(&o.RonDB, "rondb", false, "the cluster runs RonDB")
	f.StringVar(&i.out, "out", ".", "directory to write the files to")
	f.BoolVar(&i.print, "print", false, "print the files instead of writing them")
	f.BoolVar(&i.force, "force", false, "overwrite existing files")
	return c
}

func (i importer) runNDB(c *cobra.Command, path string, o ndbimport.Options) error {
	if o.Cluster == "" || path == "" {
		return usage("config.ini and the cluster's name are required: ferryman import ndb CONFIG.INI --cluster NAME")
	}
	file, err := readOptional(path)
	if err != nil {
		return invalidInput(err)
	}
	if o.Path, err = filepath.Abs(path); err != nil {
		return err
	}
	if o.Dir, err = filepath.Abs(i.out); err != nil {
		return err
	}
	o.IsLocal = isLocalHost
	result, err := ndbimport.Convert(file.Raw, o)
	if err != nil {
		return invalidInput(err)
	}
	files := []patroni.Written{
		{Name: ndbimport.AgentFile, Text: result.Agent}, {Name: ndbimport.DesiredFile, Text: result.Desired},
	}
	var remarks []patroni.Remark
	for _, r := range result.Remarks {
		remark := patroni.Remark{Weight: patroni.Differs, Key: r.Key, Text: r.Text}
		if r.Action {
			remark.Weight = patroni.First
		}
		remarks = append(remarks, remark)
	}
	if i.print {
		for _, f := range files {
			if _, err := fmt.Fprintf(c.OutOrStdout(), "# %s\n%s\n", filepath.Join(o.Dir, f.Name), f.Text); err != nil {
				return err
			}
		}
		return printRemarks(c.ErrOrStderr(), remarks)
	}
	if err := i.write(o.Dir, files, o.Dir); err != nil {
		return err
	}
	if err := printRemarks(c.OutOrStdout(), remarks); err != nil {
		return err
	}
	_, err = fmt.Fprintf(c.OutOrStdout(), "Written to %s: %s\n", o.Dir, strings.Join(names(files), ", "))
	return err
}

// isLocalHost reports whether host is this host's name or one of its addresses, without using DNS.
func isLocalHost(host string) bool {
	if ip := net.ParseIP(host); ip != nil {
		addrs, _ := net.InterfaceAddrs()
		return slices.ContainsFunc(addrs, func(addr net.Addr) bool {
			network, ok := addr.(*net.IPNet)
			return ok && network.IP.Equal(ip)
		})
	}
	own, _ := os.Hostname()
	own, _, _ = strings.Cut(own, ".")
	short, _, _ := strings.Cut(host, ".")
	return strings.EqualFold(short, own) || host == "localhost"
}
