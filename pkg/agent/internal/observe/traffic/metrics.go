package traffic

import (
	"math"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

var (
	descRate = prometheus.NewDesc("fanout_link_receive_bytes_per_second",
		"Rate at which this site receives bytes from the groups above, as a mean of ten seconds.", nil, nil)
	descUsed = prometheus.NewDesc("fanout_link_used_bytes",
		"Bytes that this site has exchanged with the groups above, by period: today, month.", []string{"period"}, nil)
	descBudget = prometheus.NewDesc("fanout_link_budget_bytes_per_second",
		"Limit of the link to the parent, and of all links to children together. +Inf while there is no limit.",
		[]string{"link"}, nil)
	descChange = prometheus.NewDesc("fanout_link_budget_change_timestamp_seconds",
		"When that limit changes next. Absent if it never does.", []string{"link"}, nil)
	descBacklog = prometheus.NewDesc("fanout_link_backlog_bytes",
		"Content that the group lacks, by class: urgent, rollout, push, backlog. 0 except at the carrier.",
		[]string{"class"}, nil)
	descDone = prometheus.NewDesc("fanout_link_backlog_done_timestamp_seconds",
		"Estimate of when a class and the higher ones have arrived. Absent if that is not known.", []string{"class"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Site) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descRate, descUsed, descBudget, descChange, descBacklog, descDone} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Site) Collect(ch chan<- prometheus.Metric) {
	if !s.Node.Replayed() {
		return // the budget and its time zone are not known until the raft log is replayed
	}

	link := s.OwnLink(false /* withSamples */)
	collectBudget(ch, "parent", link.GetBudget())
	collectBudget(ch, "children", link.GetChildren())
	if link.GetParent() == "" {
		return // headquarters has no link to a parent
	}

	gauge(ch, descRate, float64(link.GetRate())/bitsPerByte)
	gauge(ch, descUsed, float64(link.GetBytesToday()), "today")
	gauge(ch, descUsed, float64(link.GetBytesMonth()), "month")
	collectBacklog(ch, link.GetBacklog())
}

// collectBudget sends the metrics of a link's budget, with name as their label. b is nil if the link has no budget.
func collectBudget(ch chan<- prometheus.Metric, name string, b *adminv1.LinkBudget) {
	if b == nil {
		return
	}

	bytesPerSecond := float64(b.GetRate()) / bitsPerByte
	if isUnlimited := b.GetRate() < 0; isUnlimited {
		bytesPerSecond = math.Inf(1)
	}
	gauge(ch, descBudget, bytesPerSecond, name)
	if t := b.GetNextChange(); t != nil {
		gauge(ch, descChange, float64(t.GetSeconds()), name)
	}
}

// collectBacklog sends the backlog of each priority. A priority that is not in the list has 0 bytes.
func collectBacklog(ch chan<- prometheus.Metric, backlog []*adminv1.LinkBacklog) {
	classes := map[transferv1.Priority]*adminv1.LinkBacklog{}
	for _, c := range backlog {
		classes[c.GetPriority()] = c
	}

	for p := transferv1.Priority_PRIORITY_BACKLOG; p <= transferv1.Priority_PRIORITY_URGENT; p++ {
		name := strings.ToLower(strings.TrimPrefix(p.String(), "PRIORITY_"))
		gauge(ch, descBacklog, float64(classes[p].GetBytes()), name)
		if t := classes[p].GetDoneAt(); t != nil {
			gauge(ch, descDone, float64(t.GetSeconds()), name)
		}
	}
}

// gauge sends the value of a gauge.
func gauge(ch chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}
