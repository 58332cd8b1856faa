package rollout

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/text/sentence"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// events records the reason of each event and the first word of its message.
type events []string

func (e *events) Normal(reason, _, message string)  { e.add(reason, message) }
func (e *events) Warning(reason, _, message string) { e.add(reason, message) }
func (e *events) AddSentence(_, reason string, _ []string, message *sentence.Sentence, _ string) {
	e.add(reason, message.GetText())
}

func (e *events) add(reason, message string) {
	*e = append(*e, reason+" "+strings.Fields(message)[0])
}

// TestFreezesBelow: each freeze and its end are reported once, also after another member became the root.
func TestFreezesBelow(t *testing.T) {
	now := time.Date(2026, 11, 25, 8, 0, 0, 0, time.UTC)
	freeze := func(since, until time.Duration) *catalogv1.Freeze {
		return &catalogv1.Freeze{Reason: "fair", By: "li", Since: timestamppb.New(now.Add(since)),
			Until: timestamppb.New(now.Add(until))}
	}
	list := []*treev1.GroupHealth{
		{Group: "hq", Freeze: freeze(0, time.Hour)}, {Group: "hq/gd", Freeze: freeze(-time.Hour, time.Hour)}, {Group: "hq/hn", Freeze: freeze(-time.Second, 10*time.Minute)}, {Group: "hq/gx"},
	}
	w := freezeReporter{}
	look := func(after time.Duration) []string {
		var e events
		w.update(now.Add(after), "hq", func() []*treev1.GroupHealth { return list }, &e)
		return e
	}
	for _, c := range []struct {
		after  time.Duration
		change func()
		want   string
	}{
		{0, nil, "GroupFrozen hq/hn"}, // the root before has reported the other one
		{time.Minute, nil, ""},
		{2 * time.Minute, func() { list[3].Freeze = freeze(-time.Hour, time.Hour) }, "GroupFrozen hq/gx"}, // reported late, because its province was unreachable
		{2*time.Minute + time.Millisecond, func() { list[3].Freeze = nil }, ""},                           // checked a moment ago
		{3 * time.Minute, nil, "GroupThawed hq/gx"},
		{10 * time.Minute, nil, "GroupThawed hq/hn"},                                                         // it has ended
		{11 * time.Minute, func() { list[1].Freeze = freeze(-time.Hour, 2*time.Hour) }, "GroupFrozen hq/gd"}, // extended
	} {
		if c.change != nil {
			c.change()
		}
		if got := strings.Join(look(c.after), ", "); got != c.want {
			t.Errorf("after %v: %q, want %q", c.after, got, c.want)
		}
	}
}
