package redis

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/model"
)

// adoptionInterval is the minimum interval between adoption checks, which run the costly CLIENT
// LIST.
const adoptionInterval = 5 * time.Second

// adoption checks whether a server that has data and was never managed by this engine can be
// adopted.
func (e *server) adoption(ctx context.Context, in info) (*model.Adoption, error) {
	e.mu.Lock()
	known, at := e.looks.adoption, e.looks.asked
	e.mu.Unlock()
	if known != nil && time.Since(at) < adoptionInterval {
		return known, nil
	}
	a := &model.Adoption{}
	wrong := func(format string, args ...any) { a.Wrong = append(a.Wrong, fmt.Sprintf(format, args...)) }
	if from := in.upstream(); from != "" {
		wrong("the server is a replica of %s and adoption would stop that replication; adopt that "+
			"primary instead, or promote this server first", from)
	}
	if version := in.version(); isOlder(version, oldestRelease) {
		wrong("the server is version %s, but %s or newer is required; upgrade it first", version, oldestRelease)
	}
	if in["cluster_enabled"] == "1" {
		wrong("the server is part of a Redis Cluster, which manages its own failover")
	}
	others, err := e.otherManagers(ctx)
	if err != nil {
		return nil, err
	}
	for _, who := range others {
		wrong("%s also manages this server and could start its own failovers; stop that process first", who)
	}
	set, err := e.client.ConfigGet(ctx, "dir").Result()
	if err != nil {
		return nil, err
	}
	if dir := set["dir"]; !sameDirectory(dir, e.cfg.Dir) {
		wrong("Redis keeps its data in %s, but after a restart it would load data from %s "+
			"(database.data_dir); set both to the same directory", dir, e.cfg.Dir)
	}
	changes, err := e.Changes()
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if c.Refused {
			wrong("%s", c)
		} else {
			a.Changes = append(a.Changes, c.String())
		}
	}
	if e.cfg.Extra[ConfigFile] == "" {
		own := cmp.Or(in["config_file"], "command-line options")
		a.Changes = append(a.Changes, "after its next restart, Redis will ignore its current configuration ("+own+
			") unless database.config_file names a file with those settings")
		if why, err := e.tooFew(ctx); err != nil {
			return nil, err
		} else if why != "" {
			wrong("%s; set database.config_file to the server's redis.conf", why)
		}
	}
	if apart, err := e.restrictiveBind(ctx); err != nil {
		return nil, err
	} else if apart != "" {
		a.Changes = append(a.Changes, fmt.Sprintf("Redis will also listen on %s, so that other nodes can "+
			"reach it; it now listens only on %s", e.cfg.Address, apart))
	}
	if replicas, _ := in.replicas(); len(replicas) > 0 {
		a.Changes = append(a.Changes, "the server's current replicas will keep replicating from it: "+
			strings.Join(replicas, ", "))
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.looks.adoption, e.looks.asked = a, time.Now()
	return a, nil
}

// otherManagers lists other clients that manage the server: Sentinels, recognized by their
// connection names, and agents on other hosts.
func (e *server) otherManagers(ctx context.Context) ([]string, error) {
	list, err := e.client.Do(ctx, "client", "list").Text()
	if err != nil {
		return nil, err
	}
	var found []string
	for line := range strings.Lines(list) {
		fields := map[string]string{}
		for _, f := range strings.Fields(line) {
			name, value, _ := strings.Cut(f, "=")
			fields[name] = value
		}
		host, _, _ := net.SplitHostPort(fields["addr"])
		own, _, _ := net.SplitHostPort(fields["laddr"])
		who := ""
		switch {
		case strings.HasPrefix(fields["name"], "sentinel-"):
			who = "a Sentinel at " + host
		case fields["name"] == ownName && host != own && !net.ParseIP(host).IsLoopback():
			who = "the agent of another node at " + host
		}
		if who != "" && !slices.Contains(found, who) {
			found = append(found, who)
		}
	}
	return found, nil
}

// tooFew returns a reason if a start without the server's own configuration would have too few
// databases to load its data.
func (e *server) tooFew(ctx context.Context) (string, error) {
	const usual = 16
	parameters, err := e.parameters()
	if err != nil || parameters["databases"] != "" {
		return "", err
	}
	set, err := e.client.ConfigGet(ctx, "databases").Result()
	if n, _ := strconv.Atoi(set["databases"]); n > usual {
		return fmt.Sprintf("Redis is configured with %d databases, but would restart with %d", n, usual), err
	}
	return "", err
}

// restrictiveBind returns the server's bind setting if the server does not listen on its cluster
// address. That is possible only if the agent connects through the Connect setting.
func (e *server) restrictiveBind(ctx context.Context) (string, error) {
	if e.cfg.Extra[Connect] == "" {
		return "", nil
	}
	c, err := e.reach(ctx, e.cfg.Address)
	if err == nil {
		return "", c.Close()
	}
	if !isNotListening(err) {
		return "", nil // something is listening
	}
	set, err := e.client.ConfigGet(ctx, "bind").Result()
	return set["bind"], err
}

// listenOnClusterAddress makes the server also listen on its cluster address. Clients keep their
// connections.
func (e *server) listenOnClusterAddress(ctx context.Context) error {
	now, err := e.restrictiveBind(ctx)
	if err != nil || now == "" {
		return err
	}
	host, _, err := net.SplitHostPort(e.cfg.Bind())
	if err != nil {
		return err
	}
	if err := e.client.ConfigSet(ctx, "bind", now+" "+host).Err(); err != nil {
		return fmt.Errorf("cannot make Redis also listen on %s: %w", host, err)
	}
	return nil
}

// sameDirectory reports whether two paths name the same directory.
func sameDirectory(a, b string) bool {
	for _, p := range []*string{&a, &b} {
		if real, err := filepath.EvalSymlinks(*p); err == nil {
			*p = real
		}
	}
	return filepath.Clean(a) == filepath.Clean(b)
}
