package ndb

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/ndb/internal/binaries"
	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/local"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// restServer is the engine of RonDB's REST server. Its parameters are paths in the server's JSON
// configuration, such as REST.NumThreads, with JSON values or plain text.
type restServer struct{ *local.Service }

func (r *restServer) Traits() model.Traits { return r.CommonTraits(model.OpClone) }

// restClient uses no proxy.
var restClient = &http.Client{Transport: &http.Transport{DialContext: hostname.Dial, DisableKeepAlives: true}}

func checkRESTParameter(name string) error {
	for _, reserved := range []string{
		"REST.ServerIP", "REST.ServerPort", "RonDB.Mgmds", "RonDB.NodeIDs", "RonDB.ConnectionPoolSize",
		"Security.TLS.EnableTLS",
	} {
		if strings.HasPrefix(strings.ToLower(reserved)+".", strings.ToLower(name)+".") {
			return fmt.Errorf("%s cannot be set, because Ferryman manages %s", name, reserved)
		}
	}
	return nil
}

// Without Hopsworks, the server's default authentication refuses every request. Ferryman does not
// turn it off, because the only alternative admits everyone.
const restAuthenticationWarning = "by default the REST server refuses all requests without a Hopsworks API key; set " +
	"Security.APIKey.UseHopsworksAPIKeys to true if you use Hopsworks, or else to false and " +
	"Security.InsecureAllowAll to true, which gives every client full access"

// choosesAuthentication reports whether the parameters say if Hopsworks' keys are required. The
// server itself rejects a combination that makes no sense.
func choosesAuthentication(parameters map[string]string) bool {
	for name, value := range model.ParametersOf(parameters, product.RoleREST) {
		if strings.Contains(name+value, "UseHopsworksAPIKeys") { // the value may be a JSON object
			return true
		}
	}
	return false
}

// numericHost returns the IP address of a host to listen on. The server aborts if it gets a name.
func numericHost(ctx context.Context, host string) (string, error) {
	if _, err := netip.ParseAddr(host); host == "" || err == nil {
		return cmp.Or(host, net.IPv4zero.String()), nil
	}
	addrs, err := hostname.Lookup(ctx, host)
	if err != nil {
		return "", fmt.Errorf("the REST server needs an IP address to listen on: %w; correct the name, or "+
			"set listen to an IP address and port", err)
	}
	// As in NDB, IPv4 is preferred.
	first := max(0, slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Unmap().Is4() }))
	return addrs[first].Unmap().String(), nil
}

func (r *restServer) Status(ctx context.Context) (model.Instance, error) {
	v, err := r.StatusSnapshot()
	if err != nil {
		return model.Instance{}, err
	}
	in := model.Instance{PID: v.Process.PID, TLS: r.Certs.Status(v)}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.healthAddress()+"/0.1.0/health", nil)
	if err != nil {
		return in, err
	}
	resp, err := restClient.Do(req)
	if err != nil {
		in.Running, in.Reason = !errors.Is(err, syscall.ECONNREFUSED), err.Error()
		return in, nil
	}
	defer resp.Body.Close()
	in.Running, in.Version, in.Membership = true, cmp.Or(v.Launch.Version, "unknown"), r.Membership(v)
	if !choosesAuthentication(v.Launch.Parameters) && v.Launch.Version != "" {
		in.Warnings = append(in.Warnings, restAuthenticationWarning)
	}
	if exposesRondis(v.Launch.Parameters) {
		in.Advice = append(in.Advice, rondisWarning)
	}
	// A server that is not connected answers 200 with the body 0, or 503 in newer releases.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 16))
	switch ok, text := resp.StatusCode == http.StatusOK, strings.TrimSpace(string(body)); {
	case ok && text == "1":
		in.Healthy, in.Writable = true, true
		in.Blockers = r.ClientBlockers(ctx, v)
	case ok && text == "0", resp.StatusCode == http.StatusServiceUnavailable:
		in.Reason = "the REST server is not connected to the data nodes"
	default:
		local.SetUnobservable(&in, fmt.Errorf("the REST server's health check answered %s with %q; it must not "+
			"require an API key", resp.Status, text))
	}
	return in, nil
}

// Tend implements dbhooks.Tender. A rotation of the database CA waits for every service.
func (r *restServer) Tend(context.Context) error { return r.RenewCertificate() }

func (r *restServer) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	v, err := r.StartSnapshot()
	if err == nil && !v.Running() {
		err = r.writeConfig(ctx, workdir.RESTConfigFile, v, home, v.Stored.Parameters)
	}
	if err != nil {
		return dbhooks.Command{}, err
	}
	return r.LaunchCommand(ctx, v, home, "--config", r.Path(workdir.RESTConfigFile))
}

func (r *restServer) writeConfig(ctx context.Context, name string, v local.Snapshot, home string, parameters map[string]string) error {
	if requiresTLS(v.Topology, parameters) {
		return errRESTLacksTLS
	}
	addrs := v.ManagementAddrs()
	if len(addrs) == 0 {
		return errors.New("the cluster has no management node")
	}
	// The server takes one management node, and makes its connect string of the two fields.
	last := len(addrs) - 1
	lastHost, lastPort := cluster.SplitAddress(addrs[last])
	mgmHosts := strings.Join(append(addrs[:last:last], lastHost), ",")
	host, port := cluster.SplitAddress(r.Cfg.Bind())
	host, err := numericHost(ctx, host)
	if err != nil {
		return err
	}
	values := map[string]any{
		"REST.ServerIP": host, "REST.ServerPort": port,
		"RonDB.Mgmds":   []any{map[string]any{"IP": mgmHosts, "Port": lastPort}},
		"RonDB.NodeIDs": []int{v.Self.ID}, "RonDB.ConnectionPoolSize": 1,
	}
	version, err := r.Programs.ReleaseVersion(ctx, home)
	if err != nil {
		return err
	}
	if hasProbePort(version) { // a parameter overrides this
		values["REST.ProbePort"] = defaultProbePort
		if _, shared := v.Neighbor(RoleREST); shared {
			values["REST.ProbePort"] = port + 1
		}
	}
	root, err := restConfig(parameters, values)
	if err == nil {
		err = r.checkProbePort(root, v.Running())
	}
	if err != nil {
		return err
	}
	return r.WriteRecord(name, root)
}

// restConfig adds the role's parameters to values, and nests all of them by their paths.
func restConfig(parameters map[string]string, values map[string]any) (map[string]any, error) {
	for key, text := range model.ParametersOf(parameters, product.RoleREST) {
		if values[key] = text; json.Valid([]byte(text)) {
			values[key] = json.RawMessage(text)
		}
	}
	delete(values, rondisConsent)
	root := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		path, section := strings.Split(key, "."), root
		for _, part := range path[:len(path)-1] {
			if section[part] == nil {
				section[part] = map[string]any{}
			}
			var ok bool
			if section, ok = section[part].(map[string]any); !ok {
				return nil, fmt.Errorf("%w: parameter %s cannot be set, because its parent key %s already "+
					"has a value", model.ErrInvalid, key, part)
			}
		}
		section[path[len(path)-1]] = values[key]
	}
	return root, nil
}

func (r *restServer) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch op {
	case model.OpConfigure:
		return r.ConfigureClient(ctx, args)
	case model.OpPreflight:
		return r.Preflight(ctx, r, args, r.checkConfig, nil)
	case model.OpClone: // its only file is generated at each start
		return model.Result{}, nil
	}
	return model.Result{}, r.Unsupported(op)
}

// checkConfig has the release's server check the configuration.
func (r *restServer) checkConfig(ctx context.Context, v local.Snapshot, home string, parameters map[string]string) error {
	const name = "ferryman-rest.check.json"
	program, err := r.Programs.Server(home)
	if err == nil {
		err = r.writeConfig(ctx, name, v, home, parameters)
	}
	if err != nil {
		return err
	}
	defer os.Remove(r.Path(name))
	_, err = binaries.Run(ctx, program, "--config", r.Path(name), "--print-config")
	return err
}

// PlanHandBack implements handback.Engine.
func (r *restServer) PlanHandBack(ctx context.Context, p *handback.Plan) error {
	if _, err := r.PlanStart(ctx, p, r.Command); err != nil || !slices.Contains(p.Start, r.Path(local.StandaloneREST)) {
		return err
	}
	text, err := os.ReadFile(r.Path(workdir.RESTConfigFile))
	p.Uses("the configuration of the REST server", string(text))
	p.Write(r.Path(local.StandaloneREST), text, 0o600, "the configuration of the REST server")
	return err
}
