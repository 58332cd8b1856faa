package view

import (
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestHistoryCursor_AllowedOutage: an outage is a warning only once it has lasted longer than maxOffline.
func TestHistoryCursor_AllowedOutage(t *testing.T) {
	var cursor HistoryCursor
	for _, c := range []struct{ severity, want string }{
		{"advice", "Normal GroupLost"},
		{"advice", ""},
		{"error", "Warning GroupLost"},
		{"error", ""},
	} {
		night := &catalogv1.Episode{Number: 1, Group: "hq/sz", GroupLost: true, Count: 1, Severity: c.severity}
		got := ""
		for _, e := range cursor.Events(&adminv1.EpisodesResponse{Episodes: []*catalogv1.Episode{night}}) {
			got += e.Type + " " + e.Reason
		}
		if got != c.want {
			t.Errorf("with the severity %s, got %q, want %q", c.severity, got, c.want)
		}
	}
}
