package reasons

import (
	"testing"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestRunning(t *testing.T) {
	for want, r := range map[string]*catalogv1.Running{
		"healthy, 2 of 2 ready":                                         {State: running.Healthy, Cluster: "east", Ready: 2, Total: 2},
		"failing in cluster east: exit 1":                               {State: running.Failing, Cluster: "east", Reason: "exit 1"},
		"not deployed in cluster east, which runs another image of web": {State: running.NotDeployed, Cluster: "east", Repository: "web"},
	} {
		if got := Running(r).GetText(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestRunningReason: each sentence has the English that the rules write, or it would lose its translation.
func TestRunningReason(t *testing.T) {
	for text, isOwn := range map[string]bool{running.ReasonSilent: true, running.ReasonStale: true, "exit 1": false} {
		if s := RunningReason(text); sentence.IsTranslatable(s) != isOwn {
			t.Errorf("%q has the sentence %v", text, s)
		}
	}
}
