package publish

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestActorOf: a record names the user who pushed it as the registry reported it, and only for that digest. A user may
// have a name like "webhook (bob)".
func TestActorOf(t *testing.T) {
	t.Parallel()
	p, ref := &Publisher{Deps: Deps{Refs: parttest.New(t, agenttest.City()).Refs}}, catalog.Ref{Repository: "app", Tag: "1"}
	if by := p.ActorOf(ref, "sha256:a"); by != "sweep" || PushedBy(by) != "" {
		t.Errorf("without a notification: %s", by)
	}
	for i, name := range []string{"robot$ci+push", "alice", "webhook (bob)", ")"} {
		p.Refs.NotePush(ref, refs.Push{Digest: "sha256:a", Actor: name, At: time.Now().Add(time.Duration(i) * time.Second)})
		if by := p.ActorOf(ref, "sha256:a"); by != "webhook ("+name+")" || PushedBy(by) != name {
			t.Errorf("pushed by %q: %q", name, by)
		}
	}
	if by := p.ActorOf(ref, "sha256:b"); by != "webhook" || PushedBy(by) != "" {
		t.Errorf("something else: %s", by)
	}
	if by := PushedBy("alice"); by != "" {
		t.Errorf("published by a person: %q", by)
	}
}
