//go:build lab

package lab

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The releases that are offered as tarballs: two Debian builds, and variants of the newer one.
const (
	olderBuild  = "7.0.15-1~deb12u7" // as scripts/redis-releases names them
	newerBuild  = "7.0.15-1~deb12u10"
	brokenBuild = "7.0.15-broken" // its program exits at once
	largeBuild  = "7.0.15-wide"   // this and the next are large only when unpacked
	nextBuild   = "7.0.15-next"
	lastBuild   = "7.0.15-last"
)

// sha256Hex returns the SHA-256 digest of raw in hexadecimal.
func sha256Hex(raw []byte) string { return fmt.Sprintf("%x", sha256.Sum256(raw)) }

// padding is the number of zero bytes that make a release large.
const padding = 48 << 20

// tarballTest is a cluster without a Redis package. Its hosts download tarballs, and run them in a
// custom unit.
type tarballTest struct {
	releaseTest
	server *tarballServer
	offers map[string]model.Archive // by version
	named  []string                 // the versions that every desired state lists
}

// tarballServer serves release tarballs on the lab's client address.
type tarballServer struct {
	address string
	mu      sync.Mutex
	files   map[string][]byte
	stalls  map[string]*stalledDownload // by the host's address
	resumed map[string]string           // the Range header of each host's resumed download
}

// stalledDownload is a download that stops halfway.
type stalledDownload struct {
	sent int // bytes sent before the stall
	half chan struct{}
	end  chan struct{}
}

func newTarballServer(t *testing.T) *tarballServer {
	t.Helper()
	l, err := net.Listen("tcp", "10.77.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &tarballServer{address: l.Addr().String(), files: map[string][]byte{}, stalls: map[string]*stalledDownload{}, resumed: map[string]string{}}
	server := &http.Server{Handler: s}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return s
}

func (s *tarballServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	s.mu.Lock()
	raw, st := s.files[filepath.Base(r.URL.Path)], s.stalls[host]
	delete(s.stalls, host)
	if part := r.Header.Get("Range"); part != "" {
		s.resumed[host] = part
	}
	s.mu.Unlock()
	w.Header().Set("ETag", fmt.Sprintf("%q", sha256Hex(raw)[:12]))
	if st == nil {
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(raw))
		return
	}
	w.Header().Set("Content-Length", fmt.Sprint(len(raw)))
	_, _ = w.Write(raw[:st.sent])
	_ = http.NewResponseController(w).Flush()
	close(st.half)
	<-st.end
}

// stall makes a host's next download hang after the given number of bytes.
func (s *tarballServer) stall(t *testing.T, host string, after int) *stalledDownload {
	st := &stalledDownload{sent: after, half: make(chan struct{}), end: make(chan struct{})}
	t.Cleanup(func() { close(st.end) })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stalls["10.77.0.1"+strings.TrimPrefix(host, "n")] = st
	return st
}

func (s *tarballServer) put(version string, raw []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[sandbox.ArchiveName("redis", version)] = raw
}

// makeTarball returns a release tarball with a program and padding zero bytes.
func makeTarball(t *testing.T, version string, program []byte, padding int64) []byte {
	t.Helper()
	var out bytes.Buffer
	zip := gzip.NewWriter(&out)
	w := tar.NewWriter(zip)
	for _, f := range []struct {
		name    string
		mode    int64
		size    int64
		content io.Reader
	}{
		{"release.json", 0o644, int64(len(version) + 14), strings.NewReader(`{"version":"` + version + `"}`)},
		{"bin/redis-server", 0o755, int64(len(program)), bytes.NewReader(program)},
		{"padding", 0o644, padding, bytes.NewReader(make([]byte, padding))},
	} {
		err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: f.name, Mode: f.mode, Size: f.size})
		if err == nil {
			_, err = io.Copy(w, f.content)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(w.Close(), zip.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// buildTarballs puts all releases on the tarball server.
func (p *tarballTest) buildTarballs(t *testing.T) {
	t.Helper()
	built := map[string][]byte{}
	for _, v := range []string{olderBuild, newerBuild} {
		raw, err := os.ReadFile(filepath.Join(os.Getenv(sandbox.ReleasesEnv), sandbox.ArchiveName("redis", v)))
		if err != nil {
			t.Fatalf("%s must name a directory built by scripts/redis-releases: %v", sandbox.ReleasesEnv, err)
		}
		built[v] = raw
	}
	program := extractServer(t, built[newerBuild])
	built[brokenBuild] = makeTarball(t, brokenBuild, []byte("#!/bin/sh\nexit 1\n"), 0)
	built[largeBuild] = makeTarball(t, largeBuild, program, padding)
	built[nextBuild] = makeTarball(t, nextBuild, program, padding)
	built[lastBuild] = makeTarball(t, lastBuild, program, 0)
	p.offers = map[string]model.Archive{}
	for v, raw := range built {
		p.server.put(v, raw)
		p.offers[v] = model.Archive{URL: "http://" + p.server.address + "/" + sandbox.ArchiveName("redis", v), SHA256: sha256Hex(raw), Size: int64(len(raw))}
	}
}

// extractServer returns the redis-server program from a tarball.
func extractServer(t *testing.T, archive []byte) []byte {
	t.Helper()
	zip, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(zip); ; {
		h, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		if h.Name == "bin/redis-server" {
			raw, err := io.ReadAll(r)
			if err != nil {
				t.Fatal(err)
			}
			return raw
		}
	}
}

// releaseHome returns a host's database.home. One host does not use the default.
func releaseHome(host string) string {
	if host == labHosts[1] {
		return "/srv/databases"
	}
	return "/var/lib/ferryman/releases"
}

// releaseStore is the directory of the database's releases on a host.
func releaseStore(host string) string { return releaseHome(host) + "/releases/redis" }

// setUp prepares each host as docs/upgrades/rollouts.md describes. One host keeps its releases in a
// custom directory, and the unit of another is sandboxed like Debian's.
func (p *tarballTest) setUp(t *testing.T) {
	t.Helper()
	p.server = newTarballServer(t)
	p.buildTarballs(t)
	unit, err := os.ReadFile("../../configs/redis.service")
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range labHosts {
		p.put(t, h, map[string]string{"/etc/systemd/system/redis.service": string(unit)})
	}
	p.put(t, labHosts[1], map[string]string{"/etc/ferryman/agent.d/home.yaml": "database: {home: " + releaseHome(labHosts[1]) + "}\n"})
	p.put(t, labHosts[2], map[string]string{"/etc/systemd/system/redis.service.d/10-mine.conf": `[Service]
PrivateUsers=yes
ProtectProc=invisible
NoExecPaths=/
ExecPaths=/usr/lib /lib
`})
	files := p.setUpSigning(t, func() { p.publish(t, olderBuild) })
	files["/etc/ferryman/agent.yaml"] = strings.Replace(files["/etc/ferryman/agent.yaml"], "redis-server.service", "redis.service", 1)
	p.installRedisCluster(t, aptInstall+`libatomic1 libjemalloc2 liblzf1
		useradd --system --user-group --home-dir /var/lib/redis --shell /usr/sbin/nologin redis
		systemctl daemon-reload`, files)
}

// publish signs and publishes a desired state with this version. It keeps the entries of all
// earlier releases.
func (p *tarballTest) publish(t *testing.T, version string) {
	t.Helper()
	if !slices.Contains(p.named, version) {
		p.named = append(p.named, version)
	}
	var releases strings.Builder
	for _, v := range p.named {
		a := p.offers[v]
		fmt.Fprintf(&releases, "  redis/%s: {archive: {url: %q, sha256: %s, size: %d}}\n", v, a.URL, a.SHA256, a.Size)
	}
	p.signAndPublish(t, version, releases.String())
}

// checkInstalled checks on each host that this version is the current release, that the database
// reports it, and that only the agent started the database.
func (p *tarballTest) checkInstalled(t *testing.T, version string, starts map[string]int) {
	t.Helper()
	r := p.awaitHealthy(t)
	for _, h := range labHosts {
		svc := harness.StatusOf(t, r, h).Services[0]
		if got := svc.Instance.Version; got != version {
			t.Errorf("%s runs %s, want %s", h, got, version)
		}
		dir := filepath.Join(releaseStore(h), releaseDir(t, h, version))
		if got, err := os.Readlink(hostPath(h, filepath.Join(releaseStore(h), "current"))); err != nil || got != filepath.Base(dir) {
			t.Errorf("%s: current points to %q (%v), want %s", h, got, err, filepath.Base(dir))
		}
		exe := p.run(t, h, "readlink /proc/$(systemctl show --value --property=MainPID redis)/exe")
		if want := dir + "/bin/redis-server"; exe != want {
			t.Errorf("%s runs %s, want %s", h, exe, want)
		}
		client := harness.OpenAuthRedis(svc.Service.Address).(harness.AuthRedisPutter).Client
		out, err := client.Info(t.Context(), "server").Result()
		client.Close()
		build := p.run(t, h, dir+"/bin/redis-server --version | sed 's/.*build=//'")
		for _, want := range []string{"redis_build_id:" + build + "\r", "executable:" + dir + "/bin/redis-server\r"} {
			if !strings.Contains(out, want) {
				t.Errorf("INFO on %s (%v) lacks %q: %s", h, err, want, out)
			}
		}
		if got := p.database.startCounts(t)[h]; starts != nil && got != starts[h] {
			t.Errorf("%s: systemd started the database %d times, and the agent %d times", h, got, starts[h])
		}
	}
}

// releaseDir returns the name of a release's directory on a host, which must be completely
// unpacked.
func releaseDir(t *testing.T, host, version string) string {
	t.Helper()
	create, err := filepath.Glob(hostPath(host, releaseStore(host)) + "/" + version + "-????????????/.complete")
	if err != nil || len(create) != 1 {
		t.Fatalf("%s has %v for version %s (%v), want one complete directory", host, create, version, err)
	}
	return filepath.Base(filepath.Dir(create[0]))
}

// checkCurrentLink returns an error if a host's "current" link points to an incomplete release.
func checkCurrentLink(host string) error {
	current := hostPath(host, filepath.Join(releaseStore(host), "current"))
	if _, err := os.Lstat(current); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range []string{".complete", "release.json", "bin/redis-server"} {
		if _, err := os.Stat(filepath.Join(current, name)); err != nil {
			to, _ := os.Readlink(current)
			return fmt.Errorf("current on %s points to %s: %w", host, to, err)
		}
	}
	return nil
}

// poweredBoot identifies a host's present boot, or returns "" if its disk is not mounted.
func poweredBoot(host string) string {
	if _, err := os.Stat(hostPath(host, "/etc/machine-id")); err != nil {
		return ""
	}
	pid, _ := os.ReadFile(filepath.Join("/run/lab", host, "leader")) // absent while it is down
	return string(pid)
}

// watchLinks checks until the test ends that each host's "current" link stays in place and points
// to a complete release.
func (p *tarballTest) watchLinks(t *testing.T) {
	t.Helper()
	stop, done := make(chan struct{}), make(chan struct{})
	wrong, looks := map[string]bool{}, 0
	go func() {
		defer close(done)
		there := map[string]bool{}
		for ticker := time.NewTicker(time.Millisecond); ; looks++ {
			for _, h := range labHosts {
				boot := poweredBoot(h)
				_, err := os.Lstat(hostPath(h, filepath.Join(releaseStore(h), "current")))
				if there[h] = there[h] || err == nil; !there[h] || err == nil {
					err = checkCurrentLink(h)
				}
				// A power cut makes the host's disk fail, and then unmounts it.
				if err != nil && !errors.Is(err, syscall.EIO) && boot != "" && boot == poweredBoot(h) {
					wrong[err.Error()] = true
				}
			}
			select {
			case <-ticker.C:
			case <-stop:
				ticker.Stop()
				return
			}
		}
	}()
	t.Cleanup(func() {
		close(stop)
		<-done
		for w := range wrong {
			t.Error(w)
		}
		t.Logf("the links to the current release were checked %d times", looks)
	})
}

// Three hosts without a Redis package are upgraded and downgraded with tarballs, under a custom
// unit.
func TestRedisUpgradesFromTarballs(t *testing.T) {
	s := newRedisCluster(t)
	database := databaseUnit{cluster: s.labCluster, unit: "redis", installedCommand: "readlink /var/lib/ferryman/releases/releases/redis/current /srv/databases/releases/redis/current || true"}
	p := &tarballTest{redisCluster: s, database: database}
	began := time.Now()
	p.setUp(t)
	p.awaitHealthy(t)
	t.Logf("%d hosts with tarballs and signed desired states formed a cluster in %s", len(labHosts), time.Since(began).Round(100*time.Millisecond))
	p.watchLinks(t)
	rec := harness.StartRecorder(t, p.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	p.runWriteScenarios(t, rec, []writeScenario{
		{"the units are sandboxed", p.checkSandboxing},
		{"a tarball with a wrong checksum", p.refuseWrongChecksum},
		{"not enough disk space", p.refuseWithoutDiskSpace},
		{"a release that does not start", p.rollBackBrokenRelease},
		{"upgrade and downgrade", p.upgradeAndDowngrade},
		{"a reboot", p.rebootReplicaHost},
		{"power loss during a download", p.losePowerDuringDownload},
		{"power loss after the link is switched", p.losePowerAfterSwitch},
		{"power loss during unpacking", p.losePowerDuringUnpack},
		{"old releases are removed unless in use", p.pruneOldReleases},
	})
}

// checkSandboxing checks on each host that the agent and the database run as the same unprivileged
// user, on a mostly read-only file system.
func (p *tarballTest) checkSandboxing(t *testing.T, _ *harness.Recorder) {
	for _, h := range labHosts {
		for _, unit := range []string{"ferryman", "ferryman-guard", "redis"} {
			got := p.run(t, h, "ps -o user= -p $(systemctl show --value --property=MainPID "+unit+"); systemctl show --property=ProtectSystem,NoNewPrivileges "+unit)
			for _, want := range []string{"redis", "ProtectSystem=strict", "NoNewPrivileges=yes"} {
				if !strings.Contains(got, want) {
					t.Errorf("%s of %s: got %s, want %s", unit, h, got, want)
				}
			}
		}
		seen := "/proc/$(systemctl show --value --property=MainPID redis)/root" // the database's view of the file system
		if out, err := p.try(h, "sh", "-c", "touch "+seen+releaseStore(h)+"/x"); err == nil || !strings.Contains(out, "Read-only") {
			t.Errorf("the database of %s may write to its releases: %v %s", h, err, out)
		}
	}
	p.checkInstalled(t, olderBuild, nil)
}

// refuseWrongChecksum serves a tarball of the right size with one byte changed.
func (p *tarballTest) refuseWrongChecksum(t *testing.T, rec *harness.Recorder) {
	sound := p.server.files[sandbox.ArchiveName("redis", newerBuild)]
	other := bytes.Clone(sound)
	other[len(other)/2]++
	p.server.put(newerBuild, other)
	last := p.lastStep(t)
	p.checkRefused(t, rec, func() string {
		p.publish(t, newerBuild)
		return p.awaitReverted(t, model.PartDatabase, "sha256")
	})
	p.checkRefusedOnAll(t, last, "redis", "sha256")
	p.server.put(newerBuild, sound)
}

// refuseWithoutDiskSpace publishes a release that does not fit on one host's disk when unpacked. It
// withdraws the release before it frees the space.
func (p *tarballTest) refuseWithoutDiskSpace(t *testing.T, rec *harness.Recorder) {
	host := harness.Replicas(p.awaitHealthy(t))[0]
	dir := releaseHome(host)
	p.run(t, host, `systemctl stop ferryman
		mount -t tmpfs -o size=$(($(du -sm `+dir+` | cut -f1) + 24))m tmpfs /mnt
		cp -a `+dir+`/. /mnt && mount --bind /mnt `+dir+` && umount /mnt
		systemctl start ferryman`)
	p.awaitHealthy(t)
	p.checkRefused(t, rec, func() string {
		p.publish(t, largeBuild)
		return p.awaitBlocked(t, map[string]string{host: "not enough disk space in " + dir})
	})
	p.publish(t, olderBuild)
	p.awaitRollout(t, model.PartComplete)
	p.run(t, host, "systemctl stop ferryman; umount "+dir+"; systemctl start ferryman")
	p.awaitHealthy(t)
}

// rollBackBrokenRelease rolls out a release whose program exits at once. Only one host may try it.
func (p *tarballTest) rollBackBrokenRelease(t *testing.T, rec *harness.Recorder) {
	last := p.awaitHealthy(t).State.LastStep
	started, at := p.expectStarts(t), time.Now()
	p.publish(t, brokenBuild)
	r := p.awaitRollout(t, model.PartReverted)
	t.Logf("rolled back after %s: %s", time.Since(at).Round(100*time.Millisecond), model.Brief(r.State.Rollout.Part(model.PartDatabase).Reason))
	p.checkInstalled(t, olderBuild, started())
	a := p.offers[brokenBuild]
	if _, ok := p.awaitHealthy(t).State.Quarantined[model.Release{Archive: &a}.Digest()]; !ok {
		t.Errorf("the release is not quarantined; got %v", r.State.Quarantined)
	}
	tried := map[string]bool{}
	for _, st := range r.State.Steps {
		if st.ID > last && st.Rule == model.RuleUpgrade && (st.Op == model.OpSwitch || st.Op == model.OpStop) {
			tried[harness.NameOf(r, st.Node)] = true
		}
	}
	if len(tried) != 1 {
		t.Errorf("the release was tried on %v, want one host\n%s", tried, harness.EventLog(r))
	}
	t.Logf("the longest time without a write was %s", p.gapSince(rec, at))
}

// upgradeAndDowngrade upgrades all databases to the newer build, whose tarball is now intact, and
// downgrades them again.
func (p *tarballTest) upgradeAndDowngrade(t *testing.T, rec *harness.Recorder) {
	for _, v := range []string{newerBuild, olderBuild} {
		p.awaitHealthy(t)
		before, started, last := p.invocations(t), p.expectStarts(t), p.lastStep(t)
		at := time.Now()
		p.publish(t, v)
		if v == newerBuild {
			p.lift(t, v)
		}
		r := p.awaitRollout(t, model.PartComplete)
		t.Logf("all three run %s after %s; the longest time without a write was %s", v, time.Since(at).Round(100*time.Millisecond), p.gapSince(rec, at))
		down := map[string]time.Time{}
		for _, st := range r.State.Steps {
			switch {
			case st.ID <= last || st.Open():
			case st.Op == model.OpStop:
				down[harness.NameOf(r, st.Node)] = st.Outcome.Began
			case st.Op == model.OpStart:
				t.Logf("the database of %s was down for %s", harness.NameOf(r, st.Node), st.Outcome.Ended.Sub(down[harness.NameOf(r, st.Node)]).Round(10*time.Millisecond))
			}
		}
		p.checkInstalled(t, v, started())
		for h, id := range p.invocations(t) {
			if id == before[h] || id == "" {
				t.Errorf("the unit of %s has invocation %q, and had %q", h, id, before[h])
			}
		}
	}
}

// lift takes a release out of quarantine. Publish the release first, or the failed rollout would
// start again.
func (p *tarballTest) lift(t *testing.T, version string) {
	t.Helper()
	p.ferryman(t, "n1", "rollout lift redis/"+version)
}

func (p *tarballTest) invocations(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, h := range labHosts {
		out[h] = p.run(t, h, "systemctl is-active --quiet redis; systemctl show --value --property=InvocationID redis")
	}
	return out
}

// powerCycleHost cuts a host's power and boots it again. Its "current" link must point to a
// complete release.
func (p *tarballTest) powerCycleHost(t *testing.T, host string) {
	t.Helper()
	p.lab(t, "kill", host)
	if err := checkCurrentLink(host); err != nil {
		t.Error(err)
	}
	p.lab(t, "start", host)
}

// losePowerDuringDownload cuts a host's power halfway through a download, which must be resumed
// after the reboot.
func (p *tarballTest) losePowerDuringDownload(t *testing.T, rec *harness.Recorder) {
	host := harness.Replicas(p.awaitHealthy(t))[0]
	started, at := p.expectStarts(t), time.Now()
	a := p.offers[largeBuild]
	half := p.server.stall(t, host, int(a.Size/2))
	p.publish(t, largeBuild)
	part := hostPath(host, filepath.Join(releaseHome(host), "downloads", a.SHA256+".part"))
	harness.Fast.Until(t, host+" has downloaded half of the tarball", func() error {
		info, err := os.Stat(part)
		if err == nil && info.Size() != int64(half.sent) {
			err = fmt.Errorf("it has %d bytes", info.Size())
		}
		return err
	})
	runLocally(t, "sync "+filepath.Dir(part)+"/*") // otherwise nothing may be left to resume
	p.powerCycleHost(t, host)
	p.awaitRollout(t, model.PartComplete)
	p.server.mu.Lock()
	resumed := p.server.resumed["10.77.0.1"+strings.TrimPrefix(host, "n")]
	p.server.mu.Unlock()
	if want := fmt.Sprintf("bytes=%d-", half.sent); resumed != want {
		t.Errorf("%s requested range %q after its reboot, want %q", host, resumed, want)
	}
	p.checkAfterPowerLoss(t, rec, host, largeBuild, started(), at)
}

func (p *tarballTest) checkAfterPowerLoss(t *testing.T, rec *harness.Recorder, host, version string, starts map[string]int, at time.Time) {
	t.Helper()
	starts[host] = p.database.startCounts(t)[host] // its journal covers only the current boot
	t.Logf("%s took %s, including a power loss on %s; the longest time without a write was %s", version, time.Since(at).Round(100*time.Millisecond), host, p.gapSince(rec, at))
	p.checkInstalled(t, version, starts)
	if left, err := filepath.Glob(hostPath(host, releaseStore(host)) + "/.tmp-*"); err != nil || len(left) > 0 {
		t.Errorf("%s: left behind: %v %v", host, left, err)
	}
}

// suspendAgentWhen suspends a host's agent as soon as a Perl expression is true. It returns a
// function that waits for that.
func (p *tarballTest) suspendAgentWhen(t *testing.T, host, what string) (wait func()) {
	t.Helper()
	agent := p.run(t, host, "systemctl show --value --property=MainPID ferryman")
	type result struct {
		out string
		err error
	}
	done := make(chan result, 1)
	looks := filepath.Join(p.lab(t, "root", host), "run/looks")
	go func() {
		out, err := p.try(host, "perl", "-e", "alarm 120; open F, '>', '/run/looks'; until ("+what+") { select(undef, undef, undef, 0.0003) } kill STOP => "+agent)
		done <- result{out, err}
	}()
	harness.Fast.Until(t, "the watcher has started on "+host, func() error { return os.Remove(looks) })
	return func() {
		t.Helper()
		if r := <-done; r.err != nil {
			t.Fatalf("%s: %v: %s", what, r.err, r.out)
		}
	}
}

// losePowerAfterSwitch cuts a host's power right after its "current" link has changed.
func (p *tarballTest) losePowerAfterSwitch(t *testing.T, rec *harness.Recorder) {
	host := harness.Replicas(p.awaitHealthy(t))[0]
	started, at := p.expectStarts(t), time.Now()
	dir := releaseDir(t, host, newerBuild)
	wait := p.suspendAgentWhen(t, host, fmt.Sprintf("readlink(%q) eq %q", releaseStore(host)+"/current", dir))
	p.publish(t, newerBuild)
	wait()
	if state, err := p.try(host, "systemctl", "is-active", "redis"); err == nil {
		t.Errorf("the database on %s is already %s: the agent was suspended too late", host, state)
	}
	p.powerCycleHost(t, host)
	p.awaitRollout(t, model.PartComplete)
	p.checkAfterPowerLoss(t, rec, host, newerBuild, started(), at)
}

// losePowerDuringUnpack cuts a host's power while a release is half unpacked.
func (p *tarballTest) losePowerDuringUnpack(t *testing.T, rec *harness.Recorder) {
	host := harness.Replicas(p.awaitHealthy(t))[0]
	started, at := p.expectStarts(t), time.Now()
	wait := p.suspendAgentWhen(t, host, fmt.Sprintf("-s ((glob(%q))[0] // \"\")", releaseStore(host)+"/.tmp-*/padding"))
	p.publish(t, nextBuild)
	wait()
	unpacked := hostPath(host, releaseStore(host)) + "/.tmp-*/padding"
	runLocally(t, "sync "+unpacked) // otherwise nothing may be left to clean up
	p.lab(t, "kill", host)
	half, err := filepath.Glob(unpacked)
	if err != nil || len(half) != 1 {
		t.Fatalf("%s: half unpacked: %v, %v", host, half, err)
	}
	if info, err := os.Stat(half[0]); err != nil || info.Size() >= padding {
		t.Errorf("%s: the release was fully unpacked before the power loss: %v, %v", host, info, err)
	}
	if err := checkCurrentLink(host); err != nil {
		t.Error(err)
	}
	p.lab(t, "start", host)
	p.awaitRollout(t, model.PartComplete)
	p.checkAfterPowerLoss(t, rec, host, nextBuild, started(), at)
}

// pruneOldReleases checks that old releases are removed, except one from which a process is still
// running.
func (p *tarballTest) pruneOldReleases(t *testing.T, _ *harness.Recorder) {
	host := harness.Replicas(p.awaitHealthy(t))[0]
	dir := filepath.Join(releaseStore(host), releaseDir(t, host, largeBuild))
	p.run(t, host, "systemd-run --quiet --unit=stray --uid=redis --property=WorkingDirectory=/tmp "+dir+"/bin/redis-server --port 7777 --save ''")
	started := p.expectStarts(t)
	p.publish(t, lastBuild)
	p.awaitRollout(t, model.PartComplete)
	p.checkInstalled(t, lastBuild, started())
	for _, h := range labHosts {
		var got []string
		dirs, _ := filepath.Glob(hostPath(h, releaseStore(h)) + "/7*")
		for _, path := range dirs {
			got = append(got, path[strings.LastIndex(path, "/")+1:strings.LastIndex(path, "-")])
		}
		want := []string{newerBuild, lastBuild, nextBuild}
		if h == host {
			want = append(want, largeBuild)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s has the releases %v, want %v", h, got, want)
		}
		if got, err := os.Readlink(hostPath(h, filepath.Join(releaseStore(h), "previous"))); err != nil || !strings.HasPrefix(got, nextBuild) {
			t.Errorf("%s: previous points to %q, %v", h, got, err)
		}
	}
	if exe := p.run(t, host, "readlink /proc/$(systemctl show --value --property=MainPID stray)/exe"); exe != dir+"/bin/redis-server" {
		t.Errorf("the other process of %s runs %s", host, exe)
	}
	p.run(t, host, "systemctl stop stray")
}

// rebootReplicaHost reboots the replica whose database has started least often. On the replica that
// tried the broken release, the agent would delay the next start.
func (p *tarballTest) rebootReplicaHost(t *testing.T, _ *harness.Recorder) {
	before := p.awaitHealthy(t)
	started := p.database.startCounts(t)
	host := slices.MinFunc(harness.Replicas(before), func(a, b string) int { return started[a] - started[b] })
	_, away := p.reboot(t, before, host)
	t.Logf("%s was a voter again after %s", host, away)
	p.checkInstalled(t, olderBuild, nil)
}
