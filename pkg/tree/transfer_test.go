package tree_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/tree"
)

// TestLead_MemberThatTakesNoEntries: a member answers, but can't write its raft log. However often an operator asks
// for it as the root, the group commits changes, and the transfer works once the member has caught up.
func TestLead_MemberThatTakesNoEntries(t *testing.T) { inWorld(t, testLeadMemberThatTakesNoEntries) }

func testLeadMemberThatTakesNoEntries(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	r.publish("app", "first", "x")
	full := hq[slices.IndexFunc(hq, func(s *site) bool { return s != r })]
	until(t, "the member has the log", func() bool { return full.shows("app", "first", "x") })
	full.full.Store(true)
	for i := range 5 {
		began := time.Now()
		r.publish("app", fmt.Sprint("tag", i), "x")
		if took := time.Since(began); took > quick().Election {
			t.Errorf("after %d transfers, a change took %s", i, took)
		}
		_, err := r.node.Lead(t.Context(), full.cfg.Site)
		wantErr(t, err, tree.ErrRefused, "lacks the newest changes")
	}
	ctx, cancel := context.WithTimeout(t.Context(), quick().Election/2)
	defer cancel()
	if _, err := r.node.Lead(ctx, full.cfg.Site); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a call that ran out of time: %v", err)
	}
	full.full.Store(false)
	until(t, "the transfer works", func() bool {
		_, err := r.node.Lead(t.Context(), full.cfg.Site)
		return err == nil
	})
}
