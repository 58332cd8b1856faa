package problem

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// TestList_StartingSite: a start is only advice while it is short, and the group may be offline.
func TestList_StartingSite(t *testing.T) {
	now := time.Now()
	later := timestamppb.New(now.Add(time.Hour))
	for _, c := range []struct {
		took  time.Duration
		until *timestamppb.Timestamp
		want  Severity
	}{
		{time.Second, later, Advice},
		{2 * time.Minute, later, Error},
		{time.Second, nil, Error},
	} {
		starting := &site{
			Site:    "sz-a",
			State:   "unknown",
			Since:   timestamppb.New(now.Add(-c.took)),
			Trouble: &treev1.Trouble{Cause: cause.Unheard},
		}
		city := &group{Group: "hq/sz", State: "unknown", Answers: true, Members: []*site{starting}, MayBeOfflineUntil: c.until}

		got := List(Facts{Tree: &adminv1.TreeResponse{AsOf: timestamppb.New(now), Groups: []*group{city}}})
		if len(got) != 1 || got[0].Severity != c.want {
			t.Errorf("after %v, allowed until %v: got %v, want one %s", c.took, c.until, got, c.want)
		}
	}
}

// TestList_StartingLeader: the report of a starting city may be ahead of its site's report, or behind it.
func TestList_StartingLeader(t *testing.T) {
	now := time.Now()
	for _, siteState := range []string{"unknown", "synced"} {
		city := &group{
			Group:             "hq/sz",
			State:             "unknown",
			Answers:           true,
			Members:           []*site{{Site: "sz-a", State: siteState}},
			MayBeOfflineUntil: timestamppb.New(now.Add(time.Hour)),
		}

		got := List(Facts{Tree: &adminv1.TreeResponse{AsOf: timestamppb.New(now), Groups: []*group{city}}})
		if len(got) != 1 || got[0].Severity != Advice {
			t.Errorf("the site is %s: got %v, want one piece of advice", siteState, got)
		}
	}
}
