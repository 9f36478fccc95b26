package datanode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/mgmnode"
	"ferryman/dbhooks/ndb/internal/option"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/model"
)

// Only RonDB's data node knows how much memory its buffers take. This file therefore starts one,
// with a management node of its own on the loopback interface. It requires a certificate that it
// does not have, so it exits after it has divided its memory, and before it allocates any.

const (
	// firstSizable is the first release with RequireCertificate.
	firstSizable  = "24.10.0"
	sizingTimeout = 30 * time.Second
	sizingDir     = "ferryman-sizing"
)

// sizing is how RonDB has divided a data node's memory.
type sizing struct {
	budget, buffers model.Bytes
	data            model.Bytes // zero if the rest is too small
}

var sizingLine = regexp.MustCompile(`(Total memory is|Used memory is|Setting DataMemory to) (\d+) MBytes`)

// parseSizing reads a data node's output. It reports whether that has a verdict.
func parseSizing(output string) (s sizing, ok bool) {
	fields := map[string]*model.Bytes{"Total memory is": &s.budget, "Used memory is": &s.buffers, "Setting DataMemory to": &s.data}
	for _, m := range sizingLine.FindAllStringSubmatch(output, -1) {
		n, _ := strconv.ParseUint(m[2], 10, 32)
		*fields[m[1]] = model.Bytes(n << 20)
	}
	return s, s.data > 0 || s.buffers > 0 && strings.Contains(output, "Not enough memory")
}

// check fails if the node could not start, or could not load data that take used bytes.
func (s sizing) check(m automaticMemory, used model.Bytes) error {
	const reserve = 20 // one part in this many is kept free for restarts
	if s.data > 0 && s.data-s.data/reserve >= used {
		return nil
	}
	data := max(cmp.Or(m.data, minAutomaticRest), used+used/(reserve-1))
	rest := data + cmp.Or(m.pageBuffer, minPageBuffer)
	if m.data == 0 && m.pageBuffer == 0 {
		rest = max(minAutomaticRest, (used+used/(reserve-1))*10/9)
	}
	source := "this host has"
	if m.budget != 0 {
		source = "TotalMemoryConfig is"
	}
	return fmt.Errorf("RonDB needs at least %s with these parameters and the data in use, of which %s are buffers and "+
		"overhead, but %s %s; provide more memory, or lower DataMemory, NumCPUs, SharedGlobalMemory or TransactionMemory",
		(s.buffers + max(rest, minAutomaticRest)).Human(), s.buffers.Human(), source, s.budget.Human())
}

// sizingCache holds the last verdict, because a blocked operation is repeated.
type sizingCache struct {
	mu     sync.Mutex // also keeps two runs from sharing sizingDir
	key    string
	result sizing
}

// CheckSizing fails if the release in home finds its memory too small for the parameters. It passes
// if the release cannot be asked, which leaves only the lower bounds of CheckMemory.
func (d *MemoryCheck) CheckSizing(ctx context.Context, v local.Snapshot, home string, parameters map[string]string) error {
	own := configini.Params(model.ParametersOf(parameters, product.RoleData))
	hasWorked := v.Running() && home == v.Launch.Home && maps.Equal(parameters, v.Launch.Parameters)
	if !d.Product.IsMemoryAutomatic(own) || v.Topology == nil || hasWorked {
		return nil
	}
	config, err := (&mgmnode.Generator{Service: d.Service}).Generate(v.Topology, parameters)
	if err != nil {
		return nil // the management nodes report that
	}
	d.sized.mu.Lock()
	defer d.sized.mu.Unlock()
	if key := fmt.Sprint(home, config); key != d.sized.key {
		output, _ := d.runSizing(ctx, home, config)
		result, ok := parseSizing(output)
		if !ok {
			return ctx.Err()
		}
		d.sized.key, d.sized.result = key, result
	}
	return d.sized.result.check(parseAutomaticMemory(own, false), model.Bytes(d.Seen.Load().Memory.DataUsed))
}

// isolate moves all nodes of config to the loopback interface, and returns the ID of the only
// management node and of a data node. The other nodes remain, because each takes send buffers.
func isolate(config *configini.Config, port int) (management, data int) {
	for i := range config.Nodes {
		switch n := &config.Nodes[i]; {
		case n.Kind == configini.Data:
			if n.Host = "127.0.0.1"; data == 0 && config.Active(*n) {
				data = n.ID
			}
			delete(n.Params, "ServerPort")
		case n.Kind == configini.Management && management == 0:
			management, n.Host, n.Params = n.ID, "127.0.0.1", configini.Params{"PortNumber": strconv.Itoa(port)}
		default:
			*n = configini.Node{Kind: configini.API, ID: n.ID}
		}
	}
	config.Defaults[configini.Management] = nil
	maps.DeleteFunc(config.Defaults[configini.Data], func(name, _ string) bool {
		name = strings.ToLower(name)
		return strings.HasPrefix(name, "filesystempath") || strings.HasSuffix(name, "dir") ||
			name == strings.ToLower(option.RequireTLS) || name == "requirecertificate"
	})
	config.Defaults[configini.Data]["RequireCertificate"] = "true"
	return management, data
}

// runSizing returns the output of a data node with the given configuration.
func (d *MemoryCheck) runSizing(ctx context.Context, home string, config *configini.Config) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, sizingTimeout)
	defer cancel()
	dataServer, err := d.Programs.Server(home)
	if err != nil {
		return "", err
	}
	managementServer, err := d.Programs.Tool(home, "ndb_mgmd")
	if err != nil {
		return "", err
	}
	if version, err := binaries.ProgramVersion(ctx, dataServer); err != nil || product.CompareVersions(version, firstSizable) < 0 {
		return "", err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	address, dir := listener.Addr().String(), d.Path(sizingDir)
	management, data := isolate(config, cluster.PortOf(address))
	text, err := config.Format()
	defer os.RemoveAll(dir)
	err = errors.Join(err, listener.Close(), os.RemoveAll(dir), os.MkdirAll(dir, 0o700),
		d.WriteFile(filepath.Join(sizingDir, "config.ini"), text))
	if err != nil {
		return "", err
	}
	run := func(out binaries.Output, program string, id int, args ...string) error {
		defer cancel()
		cmd := binaries.UtilityCommand(ctx, program, append([]string{"--no-defaults", fmt.Sprint("--ndb-nodeid=", id),
			"--bind-address=127.0.0.1", "--ndb-tls-search-path=" + dir}, args...)...)
		cmd.Args[0] = "ferryman-sizing-" + filepath.Base(program) // so that isServer does not take it for the real one
		cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, out
		if err := cmd.StartExpendable(); err != nil {
			return err
		}
		return cmd.Wait()
	}
	var server sync.WaitGroup
	defer server.Wait()
	server.Go(func() {
		_ = run(&strings.Builder{}, managementServer, management, "--nodaemon", "--skip-config-cache", "--config-file=config.ini")
	})
	var out strings.Builder
	err = run(&out, dataServer, data, "--foreground", "--ndb-connectstring="+address, "--connect-retries=-1", "--connect-retry-delay=1")
	return out.String(), err
}
