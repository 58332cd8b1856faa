package manual

import (
	"io/fs"
	"strings"
	"testing"
)

// TestDocs_Alerts: each alert links to a section with its name, which has a remedy that no other alert has.
func TestDocs_Alerts(t *testing.T) {
	const page = "docs/fix/alerts.md"
	// split returns the parts of a file that begin with a prefix, by the rest of their first lines.
	split := func(file, prefix string) map[string]string {
		text, err := fs.ReadFile(repository, file)
		if err != nil {
			t.Fatal(err)
		}
		parts := map[string]string{}
		for _, part := range strings.Split(string(text), prefix)[1:] {
			name, body, _ := strings.Cut(part, "\n")
			parts[name] = body
		}
		return parts
	}
	rules, sections := split("deploy/prometheus/fanout.rules.yml", "- alert: "), split(page, "\n### ")
	if len(rules) == 0 || len(rules) != len(sections) {
		t.Errorf("there are %d alerts, and %s has %d", len(rules), page, len(sections))
	}
	alertOf := map[string]string{} // by its remedy
	for alert, rule := range rules {
		if want := "runbook: " + page + "#" + slug(alert) + "\n"; !strings.Contains(rule, want) {
			t.Errorf("%s lacks the annotation %s", alert, want)
		}
		remedy, _, _ := strings.Cut(sections[alert], "\n## ")
		remedy = strings.TrimSpace(remedy)
		if remedy == "" {
			t.Errorf("%s has no remedy for %s", page, alert)
		} else if other, taken := alertOf[remedy]; taken {
			t.Errorf("%s and %s have the same remedy", alert, other)
		}
		alertOf[remedy] = alert
	}
}
