package catalog_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestCheckStart_Random: whatever happened before, CheckStart returns what the start returns, and changes nothing.
func TestCheckStart_Random(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m, clock := catalog.New(), int64(1000)
		level := rapid.SampledFrom([]uint32{2, 3, 4}).Draw(t, "level")
		apply := func(c *catalogv1.Change) error {
			return m.Apply(&catalogv1.Command{Actor: "ann", Time: timestamppb.New(time.Unix(clock, 0)), Level: level,
				Changes: []*catalogv1.Change{c}})[0].Err
		}
		m.Apply(foundCommand())
		_ = apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}})
		for range rapid.IntRange(1, 40).Draw(t, "changes") {
			snap := m.Snapshot()
			c := drawDelivery(t, snap)
			if set := c.GetSetPolicies(); set != nil && rapid.Bool().Draw(t, "refuse") {
				for _, p := range set.Policies {
					p.RolledBack = catalog.RolledBackRefuse
				}
			}
			if set := c.GetSetPolicies(); set != nil && rapid.Bool().Draw(t, "approval") {
				for _, p := range set.Policies {
					p.Approval = catalog.ApprovalRequired
				}
			}
			start := c.GetStartRollout()
			if start == nil {
				clock += rapid.SampledFrom([]int64{0, 1, 60, 700_000}).Draw(t, "time")
				_ = apply(c)
				continue
			}
			before := snapshotBytes(t, snap)
			want := snap.CheckStart(start, "ann")
			checkInRollout(t, snap)
			if !bytes.Equal(before, snapshotBytes(t, snap)) {
				t.Fatal("it changed the catalog")
			}
			if got := apply(c); fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("the start: %v; CheckStart: %v", got, want)
			}
		}
	})
}
