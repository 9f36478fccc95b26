package apiserver

import (
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"ferryman/apiserver/fleet"
	"ferryman/model"
)

// metrics are the server's counters and the handler that exports them with the fleet's state.
type metrics struct {
	handler      http.Handler
	reports      *prometheus.CounterVec
	unauthorized prometheus.Counter
}

func newMetrics(source fleet.Source) *metrics {
	m := &metrics{
		reports: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "ferryman_fleet_reports_total",
			Help: "Number of cluster status reports received, by result: accepted, " +
				"outdated, invalid or rate-limited."}, []string{"result"}),
		unauthorized: prometheus.NewCounter(prometheus.CounterOpts{Name: "ferryman_fleet_unauthorized_total",
			Help: "Number of requests rejected for a missing or invalid token."}),
	}
	all := prometheus.NewRegistry()
	all.MustRegister(m.reports, m.unauthorized, gauges{source.Fleet},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	m.handler = promhttp.HandlerFor(all, promhttp.HandlerOpts{})
	return m
}

// getMetrics shows a person only the gauges of their own clusters.
func (s *Server) getMetrics(w http.ResponseWriter, r *http.Request) {
	c := callerOf(r)
	if c.everywhere != "" {
		s.metrics.handler.ServeHTTP(w, r)
		return
	}
	own := prometheus.NewRegistry()
	own.MustRegister(gauges{func() fleet.Fleet { return c.visible(s.registry.Fleet()) }})
	promhttp.HandlerFor(own, promhttp.HandlerOpts{}).ServeHTTP(w, r)
}

// gauges computes the fleet's metrics at each scrape.
type gauges struct{ fleet func() fleet.Fleet }

// Describe implements prometheus.Collector. The metrics are unchecked.
func (gauges) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (g gauges) Collect(out chan<- prometheus.Metric) {
	f, p := g.fleet(), &scrape{out: out, descs: map[string]*prometheus.Desc{}}
	p.all("fleet_clusters", "Number of clusters that the api-server serves.", float64(len(f.Clusters)))
	for _, code := range []string{problemDirectory, problemStore} {
		p.all("fleet_server_problem", "Whether the api-server has a problem with its directories or its store.",
			truth(slices.ContainsFunc(f.Problems, func(p fleet.Problem) bool { return p.Code == code })), "code", code)
	}
	for _, s := range f.Clusters {
		for _, health := range fleet.Healths {
			p.all("fleet_cluster_health", "Health of the cluster: 1 for the current value of the health "+
				"label (critical, stale, warning, busy or ok), otherwise 0.",
				truth(s.Health == health), "cluster", s.Name, "health", string(health))
		}
		stale := s.IsStale()
		p.all("fleet_cluster_stale", "Whether the cluster has not sent a status report recently.", truth(stale), "cluster", s.Name)
		p.all("fleet_desired_state_valid", "Whether the cluster's desired state file is valid and being served.",
			truth(s.Desired.Error == ""), "cluster", s.Name)
		if !s.Reported.IsZero() {
			p.all("fleet_report_age_seconds", "Time since the cluster last sent its status; absent if it never has.",
				f.Time.Sub(s.Reported).Seconds(), "cluster", s.Name)
		}
		if !stale {
			p.reported(s)
		}
	}
}

// reported adds the metrics that are valid only while the cluster's report is not stale.
func (p *scrape) reported(s fleet.Summary) {
	if s.Writes.Status != model.WritesUnknown {
		p.all("fleet_writes_available", "Whether clients can write to the database; absent while that is unknown.",
			truth(s.Writes.Status == model.WritesAvailable), "cluster", s.Name)
	}
	p.all("fleet_nodes", "Number of members, including witnesses.", float64(s.Nodes), "cluster", s.Name)
	p.all("fleet_healthy_nodes", "Number of healthy members.", float64(s.HealthyNodes), "cluster", s.Name)
	p.all("fleet_generation", "Generation of the accepted desired state.", float64(s.Generation), "cluster", s.Name)
	if s.DiskFullIn > 0 {
		p.all("fleet_disk_full_in_seconds", "Time until the first disk is full at the present rate; absent unless that is within a week.",
			s.DiskFullIn.Std().Seconds(), "cluster", s.Name)
	}
	if s.LagBytes != nil {
		p.all("fleet_replication_lag_bytes", "Largest replication lag in the cluster.",
			float64(*s.LagBytes), "cluster", s.Name)
	}
}

type scrape struct {
	out   chan<- prometheus.Metric
	descs map[string]*prometheus.Desc
}

// all adds a gauge. Labels are pairs of name and value.
func (p *scrape) all(name, help string, value float64, labels ...string) {
	var names, values []string
	for pair := range slices.Chunk(labels, 2) {
		names, values = append(names, pair[0]), append(values, pair[1])
	}
	if p.descs[name] == nil {
		p.descs[name] = prometheus.NewDesc("ferryman_"+name, help, names, nil)
	}
	m, err := prometheus.NewConstMetric(p.descs[name], prometheus.GaugeValue, value, values...)
	if err != nil {
		m = prometheus.NewInvalidMetric(p.descs[name], err) // fails the whole scrape with this error
	}
	p.out <- m
}

func truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
