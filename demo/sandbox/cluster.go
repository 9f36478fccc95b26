package sandbox

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"ferryman/agent/identity"
	"ferryman/agent/rpc"
	"ferryman/apiserver"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/child"
	"ferryman/internal/host/filelock"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/host/port"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

const (
	clusterID     = "demo-1"
	documentFile  = "desired.json"
	ServerLog     = "api-server.log"
	ServerPIDFile = "api-server.pid"
	// AdminTokenFile, if it exists, gives the api-server an administrator.
	AdminTokenFile = "admin-token"
	binFile        = "bin" // holds Options.Bin
	dirPattern     = "ferryman-demo-*"
	// insideEnv marks the demo's child processes, so that a wrong executable cannot start demos
	// recursively.
	insideEnv = "FERRYMAN_DEMO"
)

// Cluster holds the files and processes of one demo.
type Cluster struct {
	Dir      string
	Program  string // a copy of this executable, which outlives `go run`
	Document string
	Engine   Engine
	Network  Network
	Address  string // of the api-server
	Server   *exec.Cmd
	Done     chan error
	// DefaultTLS keeps Publish from declining TLS, which the Writer does not speak.
	DefaultTLS bool
	owner      *filelock.File // locked while the demo runs

	// preparing serializes prepareHost, which derives a host's addresses from the earlier hosts.
	preparing sync.Mutex
}

// New creates the demo's directory with a copy of the program, the cluster's CA and the releases.
func New(ctx context.Context, eng Engine, program string) (*Cluster, error) {
	if dir := os.Getenv(insideEnv); dir != "" {
		return nil, fmt.Errorf("a child process of the demo in %s tried to start a second demo; run the "+
			"demo with the ferryman binary itself", dir)
	}
	dir, err := os.MkdirTemp("", dirPattern)
	if err != nil {
		return nil, err
	}
	s := Open(dir)
	s.Engine = eng
	if err := errors.Join(s.own(), s.fill(ctx, program)); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot prepare the demo directory %s: %w", dir, err), os.RemoveAll(dir))
	}
	return s, nil
}

func Open(dir string) *Cluster {
	return &Cluster{Dir: dir, Program: filepath.Join(dir, "ferryman"),
		Document: filepath.Join(dir, documentFile), Network: loopback{}}
}

func (s *Cluster) fill(ctx context.Context, program string) error {
	if err := CopyFile(s.Program, program); err != nil {
		return err
	}
	ca, err := identity.CreateCA(clusterID)
	if err != nil {
		return err
	}
	if err := ca.Save(filepath.Join(s.Dir, "ca")); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(s.Dir, "engine"), []byte(s.Engine.Name()), 0o600); err != nil {
		return err
	}
	artefacts := filepath.Join(s.Dir, "artefacts")
	if err := os.Mkdir(artefacts, 0o700); err != nil {
		return err
	}
	return s.Engine.Prepare(ctx, artefacts, s.Program)
}

func CopyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// Serve starts the api-server as a separate process, reusing its previous address if it had one.
func (s *Cluster) Serve(context.Context) error {
	if s.Address == "" {
		s.Address = port.Free()
	}
	log, err := os.OpenFile(filepath.Join(s.Dir, ServerLog), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	// Ctrl-C goes to the demo only, which then stops the server.
	cmd := child.Command(context.Background(), child.Options{Group: true}, s.Program, "demo-api-server", s.Dir, s.Address)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, s.Dir
	cmd.Env = append(os.Environ(), insideEnv+"="+s.Dir)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("cannot start the api-server: %w", err)
	}
	s.Server, s.Done = cmd.Cmd, make(chan error, 1)
	go func() { s.Done <- cmd.Wait() }()
	return os.WriteFile(filepath.Join(s.Dir, ServerPIDFile), []byte(strconv.Itoa(cmd.Process.Pid)), 0o600)
}

// ServeAPI runs the reference api-server with a provisioner that prepares hosts under dir. It
// creates the first host itself.
func ServeAPI(ctx context.Context, dir, address string, log *slog.Logger) error {
	s := Open(dir)
	s.Address = address
	return s.RunServer(ctx, log)
}

func (s *Cluster) RunServer(ctx context.Context, log *slog.Logger) error {
	name, err := os.ReadFile(filepath.Join(s.Dir, "engine"))
	if err != nil {
		return fmt.Errorf("%s is not a demo directory: %w", s.Dir, err)
	}
	bin, _ := os.ReadFile(filepath.Join(s.Dir, "artefacts", binFile)) // most engines have none
	if s.Engine, err = newEngine(string(name), string(bin)); err != nil {
		return err
	}
	adminToken := filepath.Join(s.Dir, AdminTokenFile)
	if _, err := os.Stat(adminToken); err != nil {
		adminToken = ""
	}
	server, err := apiserver.New(apiserver.Config{Document: s.Document, Artefacts: filepath.Join(s.Dir, "artefacts"),
		State: filepath.Join(s.Dir, "api-server.json"), Provisioner: s.provisioner(log), Log: log,
		Name: model.ClusterName(clusterID), AdminTokenFile: adminToken, Store: filepath.Join(s.Dir, "fleet.db")})
	if err != nil {
		return err
	}
	ln, err := net.Listen("tcp", s.Address)
	if err != nil {
		return err
	}
	if hosts, err := s.addresses(); err == nil && len(hosts) == 0 {
		if err := server.RequestHosts(ctx, firstHost); err != nil {
			return errors.Join(fmt.Errorf("cannot create the first host: %w", err), ln.Close())
		}
	}
	return server.Run(ctx, ln)
}

func (s *Cluster) provisioner(log *slog.Logger) *apiserver.Process {
	return &apiserver.Process{Base: filepath.Join(s.Dir, "hosts"), Prepare: s.prepareHost,
		StopTimeout: 10 * time.Second, Log: log}
}

// Processes returns a provisioner for inspecting and killing the demo's hosts.
func (s *Cluster) Processes() *apiserver.Process { return s.provisioner(slog.New(slog.DiscardHandler)) }

// Hosts returns the names of the running hosts.
func (s *Cluster) Hosts() ([]string, error) {
	list, err := s.Processes().List(context.Background())
	var names []string
	for _, h := range list {
		names = append(names, h.Name)
	}
	return names, err
}

func (s *Cluster) Socket(host string) string {
	return filepath.Join(s.Dir, "hosts", host, "agent.sock")
}

// Report asks all agents for the leader's report and returns the first one, so that a hung agent
// causes no delay.
func (s *Cluster) Report(ctx context.Context) (model.Report, error) {
	hosts, err := s.Hosts()
	if err != nil {
		return model.Report{}, err
	}
	type answer struct {
		model.Report
		err error
	}
	answers := make(chan answer, len(hosts))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, h := range hosts {
		go func() {
			r, err := s.Ask(ctx, h)
			answers <- answer{r, err}
		}()
	}
	last := errors.New("no host is running yet")
	for range hosts {
		a := <-answers
		if a.err == nil {
			return a.Report, nil
		}
		last = a.err
	}
	return model.Report{}, last
}

func (s *Cluster) Ask(ctx context.Context, host string) (model.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := rpc.DialControl(s.Socket(host))
	if err != nil {
		return model.Report{}, err
	}
	defer c.Close()
	return c.Report(ctx)
}

// Destroy stops the demo and removes its directory.
func (s *Cluster) Destroy() error {
	errs := []error{s.end(), os.RemoveAll(s.Dir)}
	if s.owner != nil {
		errs = append(errs, s.owner.Close())
	}
	return errors.Join(errs...)
}

// leave stops the demo and keeps its logs, but not the large releases. Later demos do not remove
// the directory.
func (s *Cluster) leave() error {
	errs := []error{s.end(), os.RemoveAll(filepath.Join(s.Dir, "artefacts"))}
	releases, _ := hostfs.Glob(s.Dir, "hosts/*/data/releases")
	for _, dir := range releases {
		errs = append(errs, os.RemoveAll(dir))
	}
	return errors.Join(append(errs, s.disown())...)
}

// end stops every process of the demo, using the records that the demo wrote.
func (s *Cluster) end() error {
	var errs []error
	if s.Server != nil {
		_ = s.Server.Process.Signal(syscall.SIGTERM)
		select {
		case <-s.Done:
		case <-time.After(5 * time.Second):
			_ = s.Server.Process.Kill()
			<-s.Done
		}
	} else {
		s.endRecorded()
	}
	// Include killed hosts, whose database may still be running.
	entries, _ := os.ReadDir(filepath.Join(s.Dir, "hosts"))
	for _, e := range entries {
		errs = append(errs, s.Processes().Kill(context.Background(), e.Name()))
	}
	return errors.Join(errs...)
}

// endRecorded stops an api-server that another process started. It waits for the exit, because the
// server could still create hosts.
func (s *Cluster) endRecorded() {
	for sig, began := syscall.SIGTERM, time.Now(); ; time.Sleep(10 * time.Millisecond) {
		pid, ok := s.recorded()
		if !ok {
			return
		}
		if time.Since(began) > 5*time.Second {
			sig = syscall.SIGKILL
		}
		_ = syscall.Kill(pid, sig)
	}
}

// recorded returns the PID of the api-server if that process still belongs to this demo.
func (s *Cluster) recorded() (int, bool) {
	raw, err := os.ReadFile(filepath.Join(s.Dir, ServerPIDFile))
	if err != nil {
		return 0, false
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(raw)))
	if err != nil {
		return 0, false
	}
	cmdline, err := proc.Cmdline(pid)
	return pid, err == nil && strings.Contains(strings.Join(cmdline, " "), s.Dir)
}

// Request submits an operator request through any agent.
func (s *Cluster) Request(ctx context.Context, r model.Request) error {
	hosts, err := s.Hosts()
	if err != nil {
		return err
	}
	last := errors.New("no host is running")
	for _, h := range hosts {
		c, err := rpc.DialControl(s.Socket(h))
		if err != nil {
			last = err
			continue
		}
		err = c.Request(ctx, r)
		c.Close()
		if err == nil || errors.Is(err, model.ErrRefused) {
			return err
		}
		last = err
	}
	return last
}

// DescribeArchive returns the digest and size of a release tarball.
func DescribeArchive(path string) (model.Archive, error) {
	f, err := os.Open(path)
	if err != nil {
		return model.Archive{}, err
	}
	defer f.Close()
	sum := sha256.New()
	n, err := io.Copy(sum, f)
	return model.Archive{SHA256: hex.EncodeToString(sum.Sum(nil)), Size: n}, err
}

// FirstDocument returns the demo's initial desired state.
func (s *Cluster) FirstDocument() (model.Document, error) {
	first, next, broken := s.Engine.Versions()
	d := model.Document{
		Cluster: model.ClusterName(clusterID),
		Nodes:   3,
		Database: model.Database{Engine: s.Engine.Name(), Version: first,
			Failover: model.FailoverPolicy{Mode: model.FailoverAutomatic, LeaseTTL: model.Duration(2 * time.Second)}},
		Releases: map[string]model.Release{},
		Rollout: model.Policy{Bake: model.Duration(time.Second),
			MinHealthy: model.Duration(time.Second), StepDeadline: model.Duration(30 * time.Second)},
	}
	if roles, ok := s.Engine.(RoleEngine); ok {
		roles.Describe(&d)
	}
	d.Rollout.Canary = new(1)
	for _, v := range []string{first, next, broken} {
		var a model.Archive
		if err := hostfs.ReadJSON(filepath.Join(s.Dir, "artefacts", ArchiveName(s.Engine.Name(), v)+".json"), &a); err != nil {
			return d, err
		}
		a.URL = fmt.Sprintf("http://%s/artefacts/%s", s.Address, ArchiveName(s.Engine.Name(), v))
		d.Releases[model.ReleaseKey(s.Engine.Name(), v)] = model.Release{Archive: &a}
	}
	return d, nil
}

// Publish increments the generation of d and makes it the desired state.
func (s *Cluster) Publish(d *model.Document) error {
	d.Generation++
	d.Database.TLS.Declined = !s.DefaultTLS && !d.Database.TLS.Managed && s.Engine.Name() != DemoEngine{}.Name()
	raw, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(s.Document, append(raw, '\n'), 0o600, atomicfile.NoSync())
}
