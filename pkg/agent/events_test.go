package agent

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// TestEventReasons_InChinese: the web page has a Chinese text for each reason of an event, and for nothing
// else.
func TestEventReasons_InChinese(t *testing.T) {
	reasons := eventReasons(t)
	if len(reasons) < 50 {
		t.Fatalf("only %d reasons are found", len(reasons))
	}
	b, err := os.ReadFile(filepath.Join("..", "web", "assets", "reasons.js"))
	must(t, err)
	page := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^  "([A-Za-z]+)": "([^"]+)",$`).FindAllStringSubmatch(string(b), -1) {
		if page[m[1]] {
			t.Errorf("reasons.js has %s twice", m[1])
		}
		page[m[1]] = true
		if !reasons[m[1]] {
			t.Errorf("reasons.js has %s, which no event has", m[1])
		}
	}
	for reason := range reasons {
		if !page[reason] {
			t.Errorf("reasons.js does not have %s", reason)
		}
	}
}
