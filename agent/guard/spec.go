package guard

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"ferryman/agent/hooks"
	"ferryman/dbhooks"
	"ferryman/systemd"
)

// Spec describes what a guard protects. The agent writes it to a file that is named on the guard's
// command line.
type Spec struct {
	// Dir holds the guard's state, lock, socket and log. It must be an absolute path of at most 90
	// bytes that no other guard uses. A tmpfs such as /run is best, so that a hung disk cannot
	// block renewals.
	Dir string `json:"dir"`
	// Target identifies the processes to kill.
	Target systemd.Target `json:"target"`
	// Marker is the data directory in which a fence is recorded, or empty if the engine keeps no
	// marker.
	Marker string `json:"marker,omitempty"`
	// Listen is the host:port of the health checks, and Sentinel that of the Sentinel protocol.
	// Empty disables them.
	Listen   string `json:"listen,omitempty"`
	Sentinel string `json:"sentinel,omitempty"`
	// Cert and Key are the TLS certificate and key files for the Sentinel port.
	Cert string `json:"cert,omitempty"`
	Key  string `json:"key,omitempty"`
	// Engine and Database configure the engine for graceful fences and health checks, and Exec is
	// the program of a custom engine. Without an engine, the guard can only kill the database. The
	// password is never written to the spec.
	Engine       string         `json:"engine,omitempty"`
	Database     dbhooks.Config `json:"database,omitzero"`
	Exec         string         `json:"exec,omitempty"`
	PasswordFile string         `json:"passwordFile,omitempty"`
	// Agent is the agent's control socket and Node this node's name. They are set if the health
	// endpoints also report on the cluster.
	Agent string `json:"agent,omitempty"`
	Node  string `json:"node,omitempty"`
	// PoolerDir has the files of the node's pooler, if the health endpoints report on one.
	PoolerDir string `json:"poolerDir,omitempty"`
	// AgentDir and TLSDir are the agent's data and certificate directories, for Config.Failsafe.
	AgentDir string `json:"agentDir,omitempty"`
	TLSDir   string `json:"tlsDir,omitempty"`
	// Hooks are the user's hook programs, and Tells identifies the service and cluster in their
	// messages.
	Hooks []hooks.Hook  `json:"hooks,omitempty"`
	Tells hooks.Message `json:"tells,omitzero"`

	file string // the digest of the file that it was read from
}

// maxDir leaves room for the socket's name: the kernel takes 107 bytes.
const maxDir = 90

// Check validates the spec.
func (s Spec) Check() error {
	if !filepath.IsAbs(s.Dir) || len(s.Dir) > maxDir {
		return fmt.Errorf("the fencing watchdog's directory %q must be an absolute path of at most %d bytes", s.Dir, maxDir)
	}
	if s.Marker != "" && !filepath.IsAbs(s.Marker) {
		return fmt.Errorf("fencing watchdog: data directory %q must be an absolute path", s.Marker)
	}
	if err := s.Target.Check(); err != nil {
		return fmt.Errorf("fencing watchdog: %w", err)
	}
	return nil
}

// ReadSpec reads and checks the file that the agent wrote.
func ReadSpec(path string) (Spec, error) {
	var s Spec
	raw, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(raw, &s)
	}
	if err == nil {
		s.file, err = digest(raw)
	}
	if err != nil {
		return s, fmt.Errorf("fencing watchdog: cannot read configuration file %s: %w; the agent writes "+
			"this file when it starts", path, err)
	}
	return s, s.Check()
}

// write creates the guard's directory and saves the spec in it.
func (s Spec) write() error {
	if err := s.Check(); err != nil {
		return err
	}
	raw, err := json.MarshalIndent(s.public(), "", "  ")
	if err == nil {
		err = os.MkdirAll(s.Dir, 0o700)
	}
	if err == nil {
		err = dbhooks.WriteFile(s.path(), append(raw, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("cannot write the fencing watchdog's configuration file: %w", err)
	}
	return nil
}

// public returns the spec without the password.
func (s Spec) public() Spec {
	s.Database.Password = ""
	return s
}

// digest identifies the spec that a guard was started with. A spec read from a file uses the file's
// digest, because an agent of another version may write more or fewer fields.
func (s Spec) digest() string {
	if s.file != "" {
		return s.file
	}
	raw, _ := json.Marshal(s.public()) // cannot fail for these field types
	sum, _ := digest(raw)
	return sum
}

func digest(raw []byte) (string, error) {
	var compact bytes.Buffer
	err := json.Compact(&compact, raw)
	sum := sha256.Sum256(compact.Bytes())
	return hex.EncodeToString(sum[:8]), err
}

func (s Spec) path() string   { return filepath.Join(s.Dir, "spec.json") }
func (s Spec) socket() string { return filepath.Join(s.Dir, "guard.sock") }
func (s Spec) log() string    { return filepath.Join(s.Dir, "guard.log") }

func (s Spec) topology() string { return filepath.Join(s.Dir, "topology.json") }
