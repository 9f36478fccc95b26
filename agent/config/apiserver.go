package config

import (
	"cmp"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"ferryman/model"
)

// The provisioners with which the reference api-server can create hosts.
const (
	ProvisionNone    = "none"
	ProvisionProcess = "process"
	ProvisionExec    = "exec"
)

// APIServer is the configuration of `ferryman api-server`, a file of its own.
type APIServer struct {
	Listen string `yaml:"listen"`
	// File is the desired state; it is watched.
	File string `yaml:"file"`
	// TokenFile holds the bearer token that clients must present; empty means none.
	TokenFile string `yaml:"token_file"`
	// AllowAnonymous lets a server without TokenFile listen on other addresses than loopback.
	AllowAnonymous bool `yaml:"allow_anonymous"`
	// Clusters replaces File, TokenFile and Provisioner on a server for many clusters.
	Clusters Clusters `yaml:"clusters"`
	// DataDir holds the stored reports and history.
	DataDir string `yaml:"data_dir"`
	// StaleAfter is the age at which a cluster's report is stale.
	StaleAfter model.Duration `yaml:"stale_after"`
	Viewer     Viewer         `yaml:"viewer"`
	Admin      Admin          `yaml:"admin"`
	// Artefacts is a directory that is served below /artefacts/.
	Artefacts   string      `yaml:"artefacts"`
	TLS         ServerTLS   `yaml:"tls"`
	Provisioner Provisioner `yaml:"provisioner"`
	Log         Log         `yaml:"log"`
}

// Clusters names the directories that describe a fleet. Each has one file per cluster.
type Clusters struct {
	Dir             string `yaml:"dir"`
	TokensDir       string `yaml:"tokens_dir"`
	ProvisionersDir string `yaml:"provisioners_dir"`
	// Provisioner is the program for the clusters that `ferryman clusters create` adds.
	Provisioner string `yaml:"provisioner"`
}

// Viewer says who may use the dashboard and the read API.
type Viewer struct {
	TokenFile   string `yaml:"token_file"`
	ProxyHeader string `yaml:"proxy_header"`
	// ProxyAddresses are IP addresses or networks, separated by commas.
	ProxyAddresses string `yaml:"proxy_addresses"`
}

// Admin says who may publish desired states, and pass commands to the agents.
type Admin struct {
	TokenFile string `yaml:"token_file"`
}

// ServerTLS is the api-server's certificate; without it, it serves plain HTTP.
type ServerTLS struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// Provisioner configures how hosts are created and removed.
type Provisioner struct {
	Kind string `yaml:"kind"`
	// BaseDir is accepted for compatibility. The api-server does not use it.
	BaseDir string `yaml:"base_dir"`
	// Exec is the user's program, with kind exec.
	Exec string `yaml:"exec"`
}

// DefaultAPIServer returns the api-server's default configuration.
func DefaultAPIServer() APIServer {
	return APIServer{
		Listen:      "127.0.0.1:7480",
		StaleAfter:  model.Duration(100 * time.Second),
		Provisioner: Provisioner{Kind: ProvisionNone},
		Log:         Log{Level: "info", Format: "text"},
	}
}

func (c *APIServer) derive() {
	if c.File != "" {
		c.Provisioner.BaseDir = cmp.Or(c.Provisioner.BaseDir, c.defaultBaseDir())
		c.DataDir = cmp.Or(c.DataDir, filepath.Dir(c.File))
	}
	c.DataDir = cmp.Or(c.DataDir, "/var/lib/ferryman-api-server")
}

func (c APIServer) defaultBaseDir() string { return filepath.Join(filepath.Dir(c.File), "hosts") }

// Warnings describes settings that are valid but have no effect, or keep the server from starting.
func (c APIServer) Warnings() (all []string) {
	if dir := c.Provisioner.BaseDir; dir != "" && dir != c.defaultBaseDir() {
		all = append(all, "provisioner.base_dir is deprecated and has no effect; remove it")
	}
	if c.Provisioner.Kind == ProvisionProcess {
		all = append(all, "`ferryman api-server` does not start with provisioner.kind process; use exec or none")
	}
	return all
}

// minStaleAfter exceeds the 32 seconds between two reports of an idle cluster.
const minStaleAfter = model.Duration(35 * time.Second)

var headerName = regexp.MustCompile(`^[A-Za-z0-9-]*$`)

// anonymous refuses to let other hosts in without a token, unless the configuration says so.
func (c *checker) anonymous(cfg APIServer) {
	host, _, err := net.SplitHostPort(cfg.Listen)
	address, _ := netip.ParseAddr(host)
	isLocal := host == "localhost" || address.IsLoopback()
	switch hasTokens := cfg.TokenFile != "" || cfg.Clusters != (Clusters{}); {
	case hasTokens && cfg.AllowAnonymous:
		c.errorf("allow_anonymous", "this key cannot be used with token_file or clusters.dir; remove it")
	case !hasTokens && !cfg.AllowAnonymous && err == nil && !isLocal:
		c.errorf("listen", "%s is not a loopback address, and without a token anyone who reaches it could read the "+
			"desired state and remove hosts; set token_file here and source.token_file on the agents, or "+
			"allow_anonymous: true", cfg.Listen)
	}
}

// fleet checks the choice between one cluster and many, and the settings of the read API.
func (c *checker) fleet(cfg APIServer) {
	if cfg.Clusters == (Clusters{}) {
		c.required("file", cfg.File, " to the path of the desired state file that the api-server serves")
	} else {
		c.required("clusters.dir", cfg.Clusters.Dir, " to the directory that has one desired state file per cluster")
		c.required("clusters.tokens_dir", cfg.Clusters.TokensDir, " to the directory that has one token "+
			"file per cluster")
		if program := cfg.Clusters.Provisioner; program != "" {
			c.required("clusters.provisioners_dir", cfg.Clusters.ProvisionersDir, " together with clusters.provisioner")
			if !filepath.IsAbs(program) {
				c.errorf("clusters.provisioner", "%q is not an absolute path", program)
			}
		}
		if cfg.File != "" {
			c.errorf("file", "this key cannot be used with clusters.dir; move the file into that directory")
		}
		if cfg.TokenFile != "" {
			c.errorf("token_file", "this key cannot be used with clusters.dir; give each cluster a file "+
				"in clusters.tokens_dir")
		}
		if cfg.Provisioner != (Provisioner{Kind: ProvisionNone}) {
			c.errorf("provisioner.kind", "provisioner cannot be used with clusters.dir; "+
				"give each cluster a program in clusters.provisioners_dir")
		}
	}
	if cfg.StaleAfter < minStaleAfter {
		c.errorf("stale_after", "the value must be at least %s, because an idle cluster sends its "+
			"status only every 30s", minStaleAfter)
	}
	if cfg.Viewer.ProxyAddresses != "" {
		c.required("viewer.proxy_header", cfg.Viewer.ProxyHeader, " together with viewer.proxy_addresses")
	}
	if cfg.Viewer.ProxyHeader != "" {
		c.required("viewer.proxy_addresses", cfg.Viewer.ProxyAddresses, " together with viewer.proxy_header")
	}
	if !headerName.MatchString(cfg.Viewer.ProxyHeader) {
		c.errorf("viewer.proxy_header", "%q is not a header name such as X-Forwarded-User", cfg.Viewer.ProxyHeader)
	}
	for entry := range strings.FieldsSeq(strings.ReplaceAll(cfg.Viewer.ProxyAddresses, ",", " ")) {
		_, notNetwork := netip.ParsePrefix(entry)
		if _, notAddress := netip.ParseAddr(entry); notAddress != nil && notNetwork != nil {
			c.errorf("viewer.proxy_addresses", "%q is neither an IP address nor a network such as 10.0.0.0/24", entry)
		}
	}
}
