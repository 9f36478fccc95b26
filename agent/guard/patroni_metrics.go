package guard

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"ferryman/model"
)

// metrics serves the Patroni metrics that dashboards and alerts use, under the same names. The
// agent serves Ferryman's own metrics at telemetry.listen.
func (p *patroni) metrics(w http.ResponseWriter, r *http.Request) {
	if !allowReadOnly(w, r) {
		return
	}
	in, _ := p.statusWithLag(r.Context()) // an unresponsive server is reported as not running
	a := p.describeNode(in, p.lease(), "")
	d := in.Detail
	if d == nil {
		d = &model.Detail{}
	}
	var log xlog
	if a.Log != nil {
		log = *a.Log
	}
	var text strings.Builder
	labels := fmt.Sprintf("{scope=%q,name=%q}", a.Patroni.Scope, p.node)
	for _, m := range []struct {
		name, kind, help string
		value            float64
	}{
		{"patroni_version", "gauge", "Emulated Patroni version as a number, with two digits per component " +
			"(4.1.2 would be 40102).", like()},
		{"patroni_postgres_running", "gauge", "1 if PostgreSQL is running and responding.", one(a.State == running)},
		{"patroni_postmaster_start_time", "gauge", "Start time of PostgreSQL, in Unix time (seconds).", seconds(d.Started)},
		{"patroni_primary", "gauge", "1 on the primary.", one(in.Role == model.RolePrimary)},
		{"patroni_xlog_location", "counter", "Current WAL position (LSN) of the primary, in bytes.", value(log.Location)},
		{"patroni_standby_leader", "gauge", "Always 0, because Ferryman's standby clusters have no " +
			"standby leader in Patroni's sense.", 0},
		{"patroni_replica", "gauge", "1 on a replica.", one(in.Role == model.RoleReplica)},
		{"patroni_sync_standby", "gauge", "1 on a synchronous replica.", one(a.Sync)},
		{"patroni_quorum_standby", "gauge", "1 if this node is a replica that takes part in quorum " +
			"commit.", one(a.Quorum)},
		{"patroni_xlog_received_location", "counter",
			"Last WAL position (LSN) received by the replica, in bytes.", value(log.Received)},
		{"patroni_xlog_replayed_location", "counter",
			"Last WAL position (LSN) replayed by the replica, in bytes.", value(log.Replayed)},
		{"patroni_xlog_replayed_timestamp", "gauge",
			"Commit time of the last replayed transaction, in Unix time.", seconds(d.Committed)},
		{"patroni_xlog_paused", "gauge", "1 if WAL replay is paused.", one(d.Paused)},
		{"patroni_postgres_streaming", "gauge", "1 if this node is a replica that is streaming from its " +
			"primary.", one(in.Streaming)},
		{"patroni_postgres_in_archive_recovery", "gauge", "Always 0: replicas stream.", 0},
		{"patroni_postgres_server_version", "gauge", "PostgreSQL version number.", float64(d.Release)},
		{"patroni_cluster_unlocked", "gauge", "1 if this node knows of no primary in the cluster.", one(a.Unlocked)},
		{"patroni_postgres_timeline", "gauge", "Current timeline ID.", float64(d.Timeline)},
		{"patroni_dcs_last_seen", "gauge", "Time at which the local agent last reported the cluster " +
			"state, in Unix time (seconds).", float64(a.Heard)},
		{"patroni_pending_restart", "gauge", "1 if PostgreSQL must be restarted to apply a changed parameter.", one(a.Restart)},
		{"patroni_is_paused", "gauge", "1 if automatic failover is not active.", one(a.Paused)},
	} {
		fmt.Fprintf(&text, "# HELP %s %s\n# TYPE %s %s\n%s%s %s\n",
			m.name, m.help, m.name, m.kind, m.name, labels, strconv.FormatFloat(m.value, 'f', -1, 64))
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	if r.Method == http.MethodGet {
		_, _ = w.Write([]byte(text.String()))
	}
}

// like returns the emulated Patroni version as a number, such as 40104 for 4.1.4.
func like() float64 {
	n := 0
	for part := range strings.SplitSeq(likeness, ".") {
		digits, _ := strconv.Atoi(part)
		n = n*100 + digits
	}
	return float64(n)
}

func one(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

func value(position *uint64) float64 {
	if position == nil {
		return 0
	}
	return float64(*position)
}

func seconds(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMicro()) / 1e6
}
