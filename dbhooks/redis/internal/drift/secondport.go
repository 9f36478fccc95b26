package drift

import (
	"cmp"
	"context"
	"fmt"
	"net"

	"ferryman/dbhooks/redis/internal/certs"
)

// tendSecondPort opens and closes the server's ports as database.tls asks. Connections stay open.
// At every moment, the record leads the agent and the guard to a port that is open.
func (w *Watcher) tendSecondPort(ctx context.Context, wanted certs.SecondPort) error {
	before := w.dialer.SecondPort()
	if wanted.Port == "" && before.Port == "" {
		return nil
	}
	db, err := w.server.Session(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	running, err := db.ConfigGet(ctx, "*port").Result()
	set := func(name, port string) {
		if err != nil || running[name] == port {
			return
		}
		if err = db.ConfigSet(ctx, name, port).Err(); err != nil {
			err = fmt.Errorf("cannot set %s to %s: %w; see the server's log, and whether another program uses the port", name, port, err)
		}
	}
	if _, own, _ := net.SplitHostPort(w.cfg.Bind()); !wanted.Only {
		set("port", own)
	}
	set("tls-port", cmp.Or(wanted.Port, "0"))
	if err == nil && wanted.Port != "" && running["tls-port"] == "0" { // without a port, Redis reloads nothing
		err = db.ReloadCertificates(ctx, w.cfg.Dir)
	}
	if err == nil {
		err = wanted.Save(w.cfg.Dir)
	}
	if w.dialer.SecondPort() != before {
		w.Expire() // the next start has other settings
	}
	if wanted.Only {
		set("port", "0")
	}
	return err
}
