package ndb

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"strconv"

	"ferryman/dbhooks/ndb/internal/cluster"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/workdir"
)

// Newer REST servers answer health checks on a second port, even while all their workers are busy.
// They exit if that port is taken.

const defaultProbePort = 4407

// hasProbePort reports whether a release has REST.ProbePort. The others reject the key.
func hasProbePort(version string) bool {
	since := func(first, next string) bool {
		return product.CompareVersions(version, first) >= 0 && product.CompareVersions(version, next) < 0
	}
	return since("25.10.19", "26.0.0") || since("26.2.11", "26.3.0") || product.CompareVersions(version, "26.5.0") >= 0
}

// restPorts is the part of the server's configuration that concerns the probe port.
type restPorts struct {
	REST struct {
		ServerIP    string
		ProbeEnable *bool
		ProbePort   int
	}
}

// probePort returns zero if there is none, or the configuration does not name it.
func (c restPorts) probePort() int {
	if c.REST.ProbeEnable != nil && !*c.REST.ProbeEnable {
		return 0
	}
	return c.REST.ProbePort
}

// launchedPorts returns the zero value for a server that Ferryman has not started.
func (r *restServer) launchedPorts() (c restPorts) {
	_ = r.ReadRecord(workdir.RESTConfigFile, &c) // the main port answers too
	return c
}

// healthAddress returns where the running server reports its health.
func (r *restServer) healthAddress() string {
	port := cmp.Or(r.launchedPorts().probePort(), cluster.PortOf(r.Cfg.Address))
	return net.JoinHostPort(cluster.HostOf(r.Cfg.Address), strconv.Itoa(port))
}

// checkProbePort fails if another process has the probe port of config.
func (r *restServer) checkProbePort(config map[string]any, running bool) error {
	var next restPorts
	text, _ := json.Marshal(config)
	_ = json.Unmarshal(text, &next) // the server itself rejects invalid values
	// A server that 0.7.0 has started listens on the default port without naming it.
	if port := next.probePort(); port == 0 || running && port == cmp.Or(r.launchedPorts().probePort(), defaultProbePort) {
		return nil
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(next.REST.ServerIP, strconv.Itoa(next.probePort())))
	if err != nil {
		return fmt.Errorf("the REST server would exit, because it cannot open its probe port: %w; free that port, "+
			"or choose another with the parameter REST.ProbePort", err)
	}
	return listener.Close()
}
