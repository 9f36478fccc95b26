package importer

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"ferryman/internal/host/child"
)

// installedPostgres asks this host's server binary about its parameters; it is a patroni.Server.
type installedPostgres struct{ ctx context.Context }

// HasParameter uses `postgres -C`, because --describe-config omits the developer options.
func (p installedPostgres) HasParameter(program, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(p.ctx, 10*time.Second)
	defer cancel()
	var options child.Options
	if os.Geteuid() == 0 { // the path comes from files that other users may write
		const nobody = 65534
		options.User = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	// The value is irrelevant: the server looks up the name first.
	cmd := child.Command(ctx, options, program, "-C", "port", "-D", "/", "--config-file=/dev/null", "-c", name+"=")
	cmd.Dir, cmd.Env = "/", []string{"LC_ALL=C"}
	out, err := cmd.CombinedOutput()
	if err != nil && !bytes.Contains(out, []byte("FATAL:")) {
		return false, fmt.Errorf("run %s: %w", program, err)
	}
	return !bytes.Contains(out, []byte("unrecognized configuration parameter")), nil
}
