package report

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// everySecond reports refs once a second for a time. It returns how often the report of the first ref changed, and
// its last report.
func everySecond(d *detailThrottle, n int, length time.Duration,
	at func(second int) *treev1.PendingRef) (changes int, last *treev1.PendingRef) {
	for second := range int(length.Seconds()) {
		pending, p := all(n, at(second)), last
		if d.holdBack(pending, 0); pending[catalog.Ref{Tag: "0"}] != nil {
			last = pending[catalog.Ref{Tag: "0"}]
		}
		if p != last {
			changes++
		}
		time.Sleep(time.Second)
	}
	return changes, last
}

// all returns the same change for n refs.
func all(n int, p *treev1.PendingRef) changes {
	pending := changes{}
	for i := range n {
		pending[catalog.Ref{Tag: fmt.Sprint(i)}] = p
	}
	return pending
}

// retrying fails at every other second, and is tried again in between. So half of all updates meet an attempt, whose
// end is then one more change.
func retrying(second int) *treev1.PendingRef {
	return &treev1.PendingRef{Revision: 1, State: []string{"failed", "delivering"}[second%2],
		Attempts: uint32(1 + second/2), Reason: strings.Repeat("x", 300) + fmt.Sprint(second)}
}

func TestDetails(t *testing.T) {
	for name, c := range map[string]struct {
		refs        int
		length      time.Duration
		watched     bool
		at          func(int) *treev1.PendingRef
		least, most int // changes
	}{
		"one ref that fails is exact":     {1, time.Minute, false, retrying, 60, 60},
		"but not for hours":               {1, time.Hour, false, retrying, 200, 250},
		"many are updated in ten minutes": {300, 11 * time.Minute, false, retrying, 5, 5},
		"a rollout sees its failures":     {300, time.Minute, true, retrying, 2 + watchedFailures, 2 + watchedFailures},
		"another cause is news": {300, time.Minute, false, func(second int) *treev1.PendingRef {
			p := retrying(second)
			p.Trouble = &treev1.Trouble{Cause: fmt.Sprint(second / 10)}
			return p
		}, 8, 8},
		"one transfer is current": {1, 30 * time.Second, false, transferring, 30, 30},
		"many in ten seconds":     {300, time.Minute, false, transferring, 7, 8},
		"a stopped one is quiet":  {30, time.Hour, false, func(int) *treev1.PendingRef { return stopped }, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &detailThrottle{isInRollout: func(*treev1.PendingRef) bool { return c.watched }}
				if n, last := everySecond(d, c.refs, c.length, c.at); n < c.least || n > c.most {
					t.Errorf("%d changes, want %d to %d; the last is %v", n, c.least, c.most, last)
				}
				if d.holdBack(all(c.refs, nil), 0); len(d.reported)+len(d.heldProgress)+len(d.heldRetries) > 0 {
					t.Errorf("it remembers %d refs that are not pending", len(d.reported))
				}
			})
		})
	}
}

var stopped = transferring(0)

func transferring(second int) *treev1.PendingRef {
	return &treev1.PendingRef{Revision: 1, State: "delivering", BytesLeft: int64(1000 - second),
		Blob: &treev1.BlobProgress{Digest: strings.Repeat("d", 71), Have: int64(second)}}
}

func TestSteadyDisk(t *testing.T) {
	var told *treev1.Disk
	for _, step := range [][2]int64{{500, 500}, {495, 495}, {500, 495}, {495, 495}, {505, 505}, {0, 0}, {5, 5}} {
		if told = steadyDisk(told, &treev1.Disk{Free: step[0], Total: 1000}, time.Time{}); told.GetFree() != step[1] {
			t.Errorf("%d are free, and %d are reported; want %d", step[0], told.GetFree(), step[1])
		}
	}
}

// An update may be made during an attempt. The end of that attempt does not wait for the next update.
func TestDetails_AttemptEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &detailThrottle{isInRollout: func(*treev1.PendingRef) bool { return false }}
		everySecond(d, 300, time.Minute, retrying)
		if _, last := everySecond(d, 300, 11*time.Minute, func(int) *treev1.PendingRef { return retrying(101) }); last.GetState() != "delivering" {
			t.Fatalf("during a long attempt: %v", last)
		}
		if _, last := everySecond(d, 300, time.Second, func(int) *treev1.PendingRef { return retrying(102) }); last.GetState() != "failed" {
			t.Errorf("after it: %v", last)
		}
	})
}
