package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"ferryman/agent/patroni"
	"ferryman/dbhooks"
)

// importer holds the options of `ferryman import`.
type importer struct {
	live, env, out string
	members, role  string
	nodes          int
	print, force   bool
}

func importCommand() *cobra.Command {
	var i importer
	c := &cobra.Command{Use: "import PATRONI.YML", Short: "Convert a Patroni configuration", Args: cobra.ExactArgs(1),
		Long: `Convert this node's Patroni configuration into agent.yaml, the desired state, this
host's PostgreSQL settings and a password file. Keys that have no equivalent are
listed with an explanation. The command does not contact Patroni and changes nothing
else on the host.`,
		Example: "  patronictl -c /etc/patroni/patroni.yml show-config > dcs.yml\n" +
			"  ferryman import /etc/patroni/patroni.yml --dcs dcs.yml --nodes 3 --print\n" +
			"  ferryman import /etc/patroni/patroni.yml --dcs dcs.yml --nodes 3 --out /etc/ferryman --force",
		RunE: func(c *cobra.Command, args []string) error { return i.run(c, args[0]) }}
	f := c.Flags()
	f.StringVar(&i.live, "dcs", "", "a `file` with the output of patronictl show-config")
	f.StringVar(&i.env, "env", "", "a `file` with the node's PATRONI_ environment variables")
	f.StringVar(&i.members, "members", "", "a `file` with the output of patronictl list -f json, for every node's tags")
	f.StringVar(&i.role, "role", "ferryman",
		"the database role that agents and replicas log in as (pass the name of Patroni's superuser to keep using it)")
	f.IntVar(&i.nodes, "nodes", 0, "number of database nodes in the cluster")
	f.StringVar(&i.out, "out", ".", "directory to write the files to; they refer to each other by path, so "+
		"do not move them afterwards")
	f.BoolVar(&i.print, "print", false, "print the files, except the password, instead of writing them")
	f.BoolVar(&i.force, "force", false, "overwrite existing files")
	c.AddCommand(ndbImportCommand())
	return c
}

func (i importer) run(c *cobra.Command, path string) error {
	if i.nodes < 0 || c.Flags().Changed("nodes") && i.nodes == 0 {
		return usage("--nodes %d: must be at least 1", i.nodes)
	}
	out, err := filepath.Abs(i.out)
	if err != nil {
		return err
	}
	files, err := readConfigurations(path)
	if err != nil {
		return invalidInput(err)
	}
	env, err := readOptional(i.env)
	if err != nil {
		return invalidInput(err)
	}
	cfg, err := patroni.Read(files, env)
	if err != nil {
		return invalidInput(err)
	}
	target := patroni.Target{Dir: out, Nodes: i.nodes, Role: i.role, Server: installedPostgres{c.Context()}}
	if target.Members, err = readOptional(i.members); err != nil {
		return invalidInput(err)
	}
	if target.Home, err = filepath.Abs(filepath.Dir(path)); err != nil {
		return err
	}
	if target.Live, err = readOptional(i.live); err != nil {
		return invalidInput(err)
	}
	if data := cfg.DataDir(); i.live == "" && data != "" { // Patroni keeps a copy of its DCS there
		if kept, err := readOptional(filepath.Join(data, "patroni.dynamic.json")); err == nil {
			target.Live = kept
			say(c, "--dcs was not given; reading the cluster-wide settings from %s, this node's last "+
				"copy of Patroni's DCS", kept.Name)
		}
	}
	written, remarks, err := cfg.Convert(target)
	if err != nil {
		return invalidInput(err)
	}
	if i.print {
		for _, f := range written {
			if f.Secret {
				continue
			}
			if _, err := fmt.Fprintf(c.OutOrStdout(), "# %s\n%s\n", filepath.Join(out, f.Name), f.Text); err != nil {
				return err
			}
		}
		return printRemarks(c.ErrOrStderr(), remarks)
	}
	if err := i.write(out, written, cfg.DataDir()); err != nil {
		return err
	}
	if err := printRemarks(c.OutOrStdout(), remarks); err != nil {
		return err
	}
	_, err = fmt.Fprintf(c.OutOrStdout(),
		"Written to %s: %s\n\nNext:\n  ferryman config validate --config %s\n  ferryman desired validate %s\n",
		out, strings.Join(names(written), ", "), filepath.Join(out, patroni.AgentFile), filepath.Join(out, patroni.DesiredFile))
	return err
}

// mostConfiguration is the size limit of a configuration file, in bytes.
const mostConfiguration = 1 << 20

// readOptional reads the file named by an optional flag. It returns nil if path is empty.
func readOptional(path string) (*patroni.File, error) {
	if path == "" {
		return nil, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, mostConfiguration+1))
	if err == nil && len(raw) > mostConfiguration {
		err = fmt.Errorf("%s: too large for a configuration file (over 1 MiB)", path)
	}
	return &patroni.File{Name: path, Raw: raw}, err
}

// readConfigurations reads the file at path or, if path is a directory, its configuration files in
// the order in which Patroni reads them.
func readConfigurations(path string) ([]patroni.File, error) {
	paths := []string{path}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		entries, err := os.ReadDir(path) // sorted by name
		if err != nil {
			return nil, err
		}
		paths = nil
		for _, e := range entries {
			if !e.IsDir() && slices.Contains([]string{".yml", ".yaml"}, filepath.Ext(e.Name())) {
				paths = append(paths, filepath.Join(path, e.Name()))
			}
		}
		if len(paths) == 0 {
			return nil, fmt.Errorf("%s: the directory contains no .yml or .yaml files", path)
		}
	}
	var all []patroni.File
	for _, path := range paths {
		f, err := readOptional(path)
		if err != nil {
			return nil, err
		}
		all = append(all, *f)
	}
	return all, nil
}

func names(files []patroni.Written) (all []string) {
	for _, f := range files {
		all = append(all, f.Name)
	}
	return all
}

// write writes the files to dir. If any of them exists, it writes none unless --force is set.
func (i importer) write(dir string, files []patroni.Written, data string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var there []string
	for _, f := range files {
		if _, err := os.Lstat(filepath.Join(dir, f.Name)); err == nil {
			there = append(there, f.Name)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if len(there) > 0 && !i.force {
		return invalidInput(fmt.Errorf("%s already contains %s, so nothing was written; use --force to "+
			"overwrite, --out for another directory, or --print to preview", dir, strings.Join(there, ", ")))
	}
	for _, f := range files {
		mode := fs.FileMode(0o640) // parameters may hold secrets too
		if f.Secret {
			mode = 0o600
		}
		path := filepath.Join(dir, f.Name)
		if err := dbhooks.WriteFile(path, f.Text, mode); err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
		if err := grantAgentAccess(path, data, f.Secret); err != nil {
			return err
		}
	}
	return nil
}

// grantAgentAccess makes a file that root has written readable by the agent, which runs as the
// owner of the data directory. A secret file is given to that user. Other files stay owned by root,
// because anyone who can change them can make root install arbitrary packages. They get the group
// of their directory or, if that is root's group, of the data directory.
func grantAgentAccess(path, data string, secret bool) error {
	owner, err := owners(data)
	if os.Geteuid() != 0 || err != nil {
		return nil // the file already belongs to this user, or the agent's user is unknown
	}
	if secret {
		return os.Lchown(path, int(owner.Uid), int(owner.Gid))
	}
	if dir, err := owners(filepath.Dir(path)); err == nil && dir.Gid != 0 {
		owner = dir
	}
	return os.Lchown(path, -1, int(owner.Gid))
}

func owners(path string) (*syscall.Stat_t, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return st, nil
}

// printRemarks prints the remarks about Patroni settings that have no Ferryman equivalent.
func printRemarks(w io.Writer, remarks []patroni.Remark) error {
	titles := map[patroni.Weight]string{
		patroni.First:    "Action required:",
		patroni.Differs:  "Works differently:",
		patroni.Needless: "No longer needed:",
	}
	var b strings.Builder
	for n, r := range remarks {
		if n == 0 || remarks[n-1].Weight != r.Weight {
			fmt.Fprintf(&b, "%s\n\n", titles[r.Weight])
		}
		key := r.Key
		if r.At != "" {
			key += " (" + r.At + ")"
		}
		fmt.Fprintf(&b, "  %s\n", key)
		for line := range strings.SplitSeq(r.Text, "\n") {
			for _, part := range wrap(line, 94) {
				fmt.Fprintf(&b, "      %s\n", part)
			}
		}
		if n == len(remarks)-1 || remarks[n+1].Weight != r.Weight {
			b.WriteByte('\n')
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// wrap splits text into lines at word boundaries.
func wrap(text string, width int) (lines []string) {
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(line)+1+len(word) > width {
			lines = append(lines, line)
			line = ""
		}
		line = strings.TrimPrefix(line+" "+word, " ")
	}
	return append(lines, line)
}
