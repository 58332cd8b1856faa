package report

import (
	"cmp"
	"crypto/tls"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
)

// Measures is a Prometheus collector for the metrics that are computed at each scrape.
//
// Every agent exports metrics about itself. The leader of a group also exports metrics about all sites in and
// below its group, and the list of problems. The names and help texts of the metrics call the leader "root".
type Measures struct {
	Version  string // the version of the software
	Config   *config.Config
	Env      *env.Env
	Identity *identity.Source // nil without TLS
	Node     *member.Member
	Refs     *refs.Table
	Checks   *local.Checks
	Existing *history.Existing
	Tracer   *tracing.Tracer // may be nil
	Overview *overview.Overview
	Spool    *store.Spool

	// Certificates maps the label of a listener, such as the web page or the embedded registry, to a function
	// that returns its certificate. A function or its result may be nil.
	Certificates map[string]func() *tls.Certificate
}

// Register registers these metrics, the counters that the other parts of the agent update, and the metrics of
// the process.
func (m *Measures) Register(to prometheus.Registerer, counts *telemetry.Counts) error {
	if err := m.restoreLastSuccess(counts.LastSuccess); err != nil {
		return err
	}

	all := append(counts.Collectors(), collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), m.buildInfo(), m)
	for _, c := range all {
		if err := to.Register(c); err != nil {
			return err
		}
	}
	return nil
}

// restoreLastSuccess sets a gauge to the time of the last delivery before this start of the agent.
func (m *Measures) restoreLastSuccess(lastSuccess prometheus.Gauge) error {
	last, err := m.Refs.LastReceipt()
	if !last.IsZero() {
		lastSuccess.Set(float64(last.UnixNano()) / float64(time.Second))
	}
	return err
}

var (
	descSpoolUsed    = prometheus.NewDesc("fanout_spool_used_bytes", "Bytes that count towards the limit of the spool.", nil, nil)
	descSpoolLimit   = prometheus.NewDesc("fanout_spool_limit_bytes", "Maximum size of the spool.", nil, nil)
	descSpoolEvicted = prometheus.NewDesc("fanout_spool_evicted_bytes_total",
		"Bytes deleted from the spool to free space.", nil, nil)
	descDiskFree = prometheus.NewDesc("fanout_disk_free_bytes",
		"Free space on the disk of dataDir (data) and on that of the embedded registry (registry).", []string{"disk"}, nil)
	descDiskSize = prometheus.NewDesc("fanout_disk_size_bytes",
		"Size of the disk of dataDir (data) and of that of the embedded registry (registry).", []string{"disk"}, nil)
	descRegistryUp = prometheus.NewDesc("fanout_registry_up",
		"1 if the last check of the registry succeeded. Absent at a witness.", nil, nil)
	descBackup = prometheus.NewDesc("fanout_backup_timestamp_seconds",
		"When the last backup was made at this member of headquarters; 0 if none was made.", nil, nil)
	descCertLifetime = prometheus.NewDesc("fanout_certificate_lifetime_seconds",
		"Total validity of a certificate of this agent.", []string{"certificate"}, nil)
	descCertificate = prometheus.NewDesc("fanout_certificate_expiry_timestamp_seconds",
		"When a certificate of this agent, or the authority that it trusts, expires.", []string{"certificate"}, nil)
	descPending = prometheus.NewDesc("fanout_pending_refs",
		"Refs in this registry that differ from the catalog, by state. The settings keep drifted and accepted ones "+
			"as they are.", []string{"state"}, nil)
	descUnpublished = prometheus.NewDesc("fanout_unpublished_pushes",
		"Pushes to this registry of headquarters that are not published yet, by the cause of the last failure, or "+
			"publishing if none failed. Absent if there are none.", []string{"cause"}, nil)
	descConflicts = prometheus.NewDesc("fanout_conflicts",
		"Pushes that lost against another push of their tag and wait for a decision. At headquarters only.", nil, nil)
	descExisting = prometheus.NewDesc("fanout_existing_images",
		"Images that were in this registry before the agent and are not published. At headquarters only.", nil, nil)
	descDeletions = prometheus.NewDesc("fanout_deletions_held",
		"Deletions that wait for approval. At headquarters only.", nil, nil)
	descSpans = prometheus.NewDesc("fanout_trace_spans_total",
		"Completed spans to send to the trace collector.", nil, nil)
	descSpansSent = prometheus.NewDesc("fanout_trace_spans_sent_total",
		"Spans that the trace collector accepted. Spans that it has not accepted after a minute are lost.", nil, nil)
	descTerm      = prometheus.NewDesc("fanout_raft_term", "Raft term of the group.", nil, nil)
	descHasLeader = prometheus.NewDesc("fanout_raft_has_root", "1 while the group has a root that this member knows.", nil, nil)

	descSigningKey = prometheus.NewDesc("fanout_signing_key_expiry_timestamp_seconds",
		"When the key that signs the records expires. Absent if records are not signed.", nil, nil)
	descProblems = prometheus.NewDesc("fanout_problems",
		"Problems that fanoutctl status lists. Only at roots, and absent if there are none.",
		[]string{"cause", "severity", "group", "site"}, nil)
	descMayBeOffline = prometheus.NewDesc("fanout_group_may_be_offline",
		"1 while a group is offline for no longer than maxOffline allows. Only at roots.", []string{"group"}, nil)

	descSiteState = prometheus.NewDesc("fanout_site_state",
		"1 for the current state of a site. Only at roots, for the sites of their group and of the groups below.", []string{"group", "site", "state"}, nil)
	descSiteBuild = prometheus.NewDesc("fanout_site_build_info",
		"1, with the version that the agent of a site last reported. Only at roots.",
		[]string{"group", "site", "version"}, nil)
	descSiteLag = prometheus.NewDesc("fanout_site_lag_revisions",
		"Revisions of the catalog that a site has not received yet. Only at roots.", []string{"group", "site"}, nil)
	descSiteLagTime = prometheus.NewDesc("fanout_site_lag_seconds",
		"How long a site has lacked the oldest change that it lacks, without the time in which a budget stopped "+
			"content; 0 if it lacks none. Only at roots.", []string{"group", "site"}, nil)
	descSiteLeft = prometheus.NewDesc("fanout_site_left_bytes",
		"Bytes that a site still has to fetch. Only at roots.", []string{"group", "site"}, nil)
	descSitePending = prometheus.NewDesc("fanout_site_pending_refs",
		"Refs in the registry of a site that differ from the catalog. Only at roots.", []string{"group", "site"}, nil)
	descSiteAccepted = prometheus.NewDesc("fanout_site_accepted_refs",
		"Those of fanout_site_pending_refs that the settings or the shadow mode leave missing or changed. Only at roots.",
		[]string{"group", "site", "difference"}, nil)
	descSiteContact = prometheus.NewDesc("fanout_site_last_contact_timestamp_seconds",
		"Last heartbeat of a site. Only at roots.", []string{"group", "site"}, nil)
)

// pendingStates are the states whose gauges are exported even if they are 0, so that rates and alerts work
// from the start.
var pendingStates = []string{refs.Waiting, refs.Delivering, refs.Failed, refs.Held, refs.Drifted, refs.Accepted,
	refs.Unpublished}

// Describe implements prometheus.Collector.
func (m *Measures) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descSpoolUsed, descSpoolLimit, descSpoolEvicted, descDiskFree, descDiskSize, descRegistryUp, descCertificate,
		descCertLifetime, descPending, descUnpublished, descConflicts, descDeletions, descExisting, descSpans,
		descSpansSent, descTerm, descHasLeader, descSigningKey, descProblems, descBackup,
		descSiteState, descSiteLag, descSiteLagTime, descSiteLeft, descSitePending, descSiteAccepted, descSiteContact,
		descSiteBuild, descMayBeOffline,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (m *Measures) Collect(ch chan<- prometheus.Metric) {
	m.collectOwn(ch)
	if m.Node.IsRoot() {
		m.collectSites(ch)
		collectProblems(ch, m.Overview.Problems())
	}
}

// gauge sends the value of a gauge.
func gauge(ch chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// counter sends the value of a counter.
func counter(ch chan<- prometheus.Metric, d *prometheus.Desc, v float64) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v)
}

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// collectDisk sends the metrics of the disk that contains dir, with name as their label.
func (m *Measures) collectDisk(ch chan<- prometheus.Metric, name, dir string) {
	if free, total, ok := m.Env.DiskSpace(dir); ok {
		gauge(ch, descDiskFree, float64(free), name)
		gauge(ch, descDiskSize, float64(total), name)
	}
}

// collectOwn sends the metrics of this agent.
func (m *Measures) collectOwn(ch chan<- prometheus.Metric) {
	m.collectStorage(ch)
	m.collectCertificates(ch)

	// If no backup was made, the Unix time is negative, so report 0.
	if m.Config.Headquarters() {
		gauge(ch, descBackup, float64(max(backup.LastTime(m.Config.DataDir).Unix(), 0)))
	}
	// The version is 0 if records are not signed.
	if keys := m.Node.TrustStatus(); keys.Version > 0 {
		gauge(ch, descSigningKey, float64(keys.Ends.Unix()))
	}
	m.collectPending(ch)

	ended, sent := m.Tracer.Counts()
	counter(ch, descSpans, float64(ended))
	counter(ch, descSpansSent, float64(sent))

	gauge(ch, descTerm, float64(m.Node.Term()))
	gauge(ch, descHasLeader, boolToFloat(m.Node.Roster().Root != ""))
	m.collectDecisions(ch)
}

// collectStorage sends the metrics of the spool, the disks and the registry.
func (m *Measures) collectStorage(ch chan<- prometheus.Metric) {
	used, limit := m.Spool.Usage()
	gauge(ch, descSpoolUsed, float64(used))
	gauge(ch, descSpoolLimit, float64(limit))
	counter(ch, descSpoolEvicted, float64(m.Spool.Counters().EvictedBytes))

	m.collectDisk(ch, "data", m.Config.DataDir)
	if m.Config.Registry.Type == "embedded" {
		m.collectDisk(ch, "registry", m.Config.Registry.Data)
	}
	if !m.Config.Witness() {
		gauge(ch, descRegistryUp, boolToFloat(m.Checks.State().Err == nil))
	}
}

// collectPending sends the numbers of this site's pending refs by state, and of its unpublished pushes by cause.
func (m *Measures) collectPending(ch chan<- prometheus.Metric) {
	byState, unpublished := m.Refs.Counts()
	for _, state := range pendingStates {
		gauge(ch, descPending, float64(byState[state]), state)
	}

	byCause := map[string]int{}
	for _, p := range unpublished {
		byCause[cmp.Or(p.GetTrouble().GetCause(), "publishing")]++
	}
	for cause, n := range byCause {
		gauge(ch, descUnpublished, float64(n), cause)
	}
}

// collectDecisions sends, at headquarters, the counts of what waits for a person's decision.
func (m *Measures) collectDecisions(ch chan<- prometheus.Metric) {
	// Until the raft log is replayed, the counts are too low, so a restart would end alerts.
	if !m.Config.Headquarters() || !m.Node.Replayed() {
		return
	}

	snap := m.Node.Catalog()
	isHeld := func(d *catalogv1.Deletion) bool { return d.GetHeld() }
	gauge(ch, descConflicts, float64(len(slices.Collect(snap.AllConflicts()))))
	gauge(ch, descExisting, float64(m.Existing.Images.Load()))
	gauge(ch, descDeletions, float64(snap.CountDeletions(isHeld)))
}

// collectCertificates sends the expiry times and the lifetimes of this agent's certificates.
func (m *Measures) collectCertificates(ch chan<- prometheus.Metric) {
	if m.Identity != nil {
		gauge(ch, descCertificate, float64(m.Identity.NotAfter().Unix()), "fabric")
		gauge(ch, descCertificate, float64(m.Identity.AuthorityNotAfter().Unix()), "authority")
		gauge(ch, descCertLifetime, m.Identity.Lifetime().Seconds(), "fabric")
		if lifetime := authorityLifetime(m.Config.TLS.CA, m.Identity.AuthorityNotAfter()); lifetime > 0 {
			gauge(ch, descCertLifetime, lifetime.Seconds(), "authority")
		}
	}

	for name, cert := range m.Certificates {
		if cert == nil {
			continue
		}
		if c := cert(); c != nil && c.Leaf != nil {
			gauge(ch, descCertificate, float64(c.Leaf.NotAfter.Unix()), name)
			gauge(ch, descCertLifetime, c.Leaf.NotAfter.Sub(c.Leaf.NotBefore).Seconds(), name)
		}
	}
}

// collectSites sends the metrics of the sites in this group and below it, from their last reports. It is
// called only at the leader.
func (m *Measures) collectSites(ch chan<- prometheus.Metric) {
	// head is the newest revision of headquarters that the leader knows.
	head := m.Node.Roster().Head
	view := m.Node.Health()
	for _, report := range view.Sites {
		group := report.GetGroup()
		site := report.GetSite()
		gauge(ch, descSiteState, 1, group, site, string(states.OfSite(report)))
		if version := report.GetVersion(); version != "" {
			gauge(ch, descSiteBuild, 1, group, site, version)
		}
		if t := report.GetLastContact(); t.IsValid() {
			gauge(ch, descSiteContact, float64(t.AsTime().UnixMilli())/1000, group, site)
		}

		// The remaining metrics need a registry, and a report of the records that the site has.
		isWitness := report.GetRegistryType() == "none"
		if isWitness || !status.HasReported(report) {
			continue
		}

		lag := recovery.Lag(report.GetRevision(), head)
		gauge(ch, descSiteLag, float64(lag), group, site)
		gauge(ch, descSiteLagTime, m.Overview.Overdue(report).Seconds(), group, site)
		gauge(ch, descSiteLeft, float64(report.GetBytesLeft()), group, site)

		// OpenRefs leaves out the accepted refs, but this metric includes them.
		gauge(ch, descSitePending, float64(overview.OpenRefs(report)+report.GetPendingAccepted()), group, site)
		gauge(ch, descSiteAccepted, float64(report.GetAcceptedMissing()), group, site, "missing")
		gauge(ch, descSiteAccepted, float64(report.GetAcceptedChanged()), group, site, "changed")
	}
}

// collectProblems sends the metrics for the list of problems. Problems of refs and rollouts are only counted,
// and get no label with their name, since their number has no limit.
func collectProblems(ch chan<- prometheus.Metric, problems []problem.Problem) {
	type labels struct{ cause, severity, group, site string }
	counts := map[labels]int{}
	mayBeOffline := map[string]bool{}
	for _, p := range problems {
		counts[labels{p.Cause, string(p.Severity), p.Subject.Group, p.Subject.Site}]++
		// The severity Advice means that the group has been unreachable for no longer than its maxOffline
		// allows.
		if p.Cause == cause.Unreachable && p.Severity == problem.Advice {
			for _, group := range append([]string{p.Subject.Group}, p.Affected...) {
				mayBeOffline[group] = true
			}
		}
	}

	for group := range mayBeOffline {
		gauge(ch, descMayBeOffline, 1, group)
	}
	for l, n := range counts {
		gauge(ch, descProblems, float64(n), l.cause, l.severity, l.group, l.site)
	}
}

// buildInfo returns the metric that has the agent's version as a label.
func (m *Measures) buildInfo() prometheus.Collector {
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name:        "fanout_build_info",
		Help:        "1, with the version of the agent.",
		ConstLabels: prometheus.Labels{"version": m.Version},
	})
	info.Set(1)
	return info
}
