package rollout

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tracing"
)

// TestRolloutSpans: each wave and each rollout that ends in a term of leadership is recorded once, with its own times.
// What ended before is not recorded.
func TestRolloutSpans(t *testing.T) {
	tracer, sent := agenttest.Tracer(t)
	_, promote := tracer.Start(t.Context(), SpanPromote)
	const zero = 1_700_000_000
	at := func(s int64) *timestamppb.Timestamp { return timestamppb.New(time.Unix(zero+s, 0)) }
	parent, err := hex.DecodeString(strings.Split(promote.Traceparent(), "-")[2])
	if err != nil {
		t.Fatal(err)
	}
	r := &catalogv1.Rollout{
		Id: "r1", Phase: catalog.RolloutRunning, Started: at(0), Traceparent: promote.Traceparent(),
		Items: []*catalogv1.RolloutItem{{Repository: "app/web", Tag: "1"}},
		Plan:  &catalogv1.Plan{Waves: []*catalogv1.Wave{{Groups: []string{"hq/a"}}, {Groups: []string{"hq/b"}}, {}}},
		Waves: []*catalogv1.RolloutWave{
			{Name: "before", Phase: catalog.WaveSucceeded, Opened: at(1), Closed: at(2)}, {Name: "canary", Phase: catalog.WaveRunning, Opened: at(3)}, {Name: "rest", Phase: catalog.WavePending},
		},
	}
	untraced := proto.CloneOf(r)
	untraced.Id, untraced.Traceparent = "r0", ""
	list := []*catalogv1.Rollout{untraced, r}
	s := &spanRecorder{tracer: tracer}
	s.update(list)
	s.update(list)
	for _, x := range list {
		x.Phase, x.Ended = catalog.RolloutFailed, at(9)
		x.Waves[1].Phase, x.Waves[1].Closed = catalog.WaveFailed, at(9)
		x.Waves[2].Phase, x.Waves[2].Closed = catalog.WaveSkipped, at(9) // it never opened
	}
	s.update(list)
	s.update(list)
	var got []string
	for _, x := range sent() {
		if !slices.Equal(x.GetParentSpanId(), parent) {
			t.Errorf("%s is not below the promotion", x.GetName())
		}
		got = append(got, fmt.Sprintf("%s %s %s %d-%d", x.GetName(), agenttest.Attribute(x, tracing.Wave),
			agenttest.Attribute(x, tracing.Outcome), x.GetStartTimeUnixNano()/1e9-zero,
			x.GetEndTimeUnixNano()/1e9-zero))
	}
	slices.Sort(got)
	if want := []string{"rollout  failed 0-9", "wave canary failed 3-9"}; !slices.Equal(got, want) {
		t.Errorf("recorded %q, want %q", got, want)
	}
}
