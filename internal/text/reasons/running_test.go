package reasons

import (
	"testing"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// TestRunning: each sentence has the English that the rules write, or it would lose its translation.
func TestRunning(t *testing.T) {
	subject := running.Subject{Repository: "prod/web", Tag: "live", Digest: "new", Digests: []string{"new"}}
	for _, c := range []struct {
		digest, state, shown string
		hasOwnReason         bool
	}{
		{"new", running.Healthy, "new", false},
		{"new", running.Failing, "new", false},
		{"new", running.Healthy, "old", true},
		{"old", running.Healthy, "new", true},
		{"old", running.Failing, "new", true},
		{"", running.Starting, "new", true},
	} {
		image := running.Image{Repository: "prod/web", Digest: c.digest, State: c.state, Total: 2, Reason: "web: exit 1"}
		shown := func(_, tag string) string { return map[string]string{"live": c.shown}[tag] }
		r := running.Summarize([]running.Cluster{{Name: "east", Images: []running.Image{image}, Shown: shown}}, subject)
		repositories := []string{"prod/api", "prod/web"}
		if got := Running(r, repositories).GetText(); got != running.Describe(r) {
			t.Errorf("got %q, want %q", got, running.Describe(r))
		}
		if s := RunningReason(r.GetReason(), repositories); sentence.Translatable(s) != c.hasOwnReason {
			t.Errorf("%q has the sentence %v", r.GetReason(), s)
		}
	}
}
