package sweep

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestShare: the sweeps of a round ask for each tag once, and for no more than they may. What is known is as old
// as the last complete round.
func TestShare(t *testing.T) {
	t.Parallel()
	const tags = 50_000
	r := newShare(nil, 150*time.Second)
	sweep := func(whole bool) map[int]bool {
		asked := map[int]bool{}
		r.begin(whole)
		for i := range tags {
			if r.Tags++; r.includes(catalog.Ref{Repository: "app", Tag: fmt.Sprint(i)}, tags) {
				asked[i] = true
			}
		}
		r.end()
		return asked
	}
	if n := len(sweep(true)); n != tags || r.Since.IsZero() {
		t.Fatalf("the first sweep asked for %d tags", n)
	}
	for range 2 {
		before, seen := r.Since, map[int]int{}
		for n := 0; r.Since.Equal(before); n++ {
			asked := sweep(false)
			if len(asked) > r.limit*11/10 {
				t.Errorf("sweep %d asked for %d tags, and may for %d", n, len(asked), r.limit)
			}
			for i := range asked {
				seen[i]++
			}
		}
		for i, times := range seen {
			if times != 1 {
				t.Fatalf("tag %d was asked for %d times in a round", i, times)
			}
		}
		if len(seen) != tags {
			t.Errorf("a round asked for %d of %d tags", len(seen), tags)
		}
	}
	sweep(false)
	if n := len(sweep(true)); n != tags {
		t.Errorf("an urgent sweep within a round asked for %d tags", n)
	}
	r = newShare(nil, 150*time.Second)
	if n := len(sweep(false)); n > 2*r.limit || !r.Since.IsZero() {
		t.Errorf("a sweep that expected no tags asked for %d, and all count as asked for since %v", n, r.Since)
	}
	if n := len(sweep(false)); n > r.limit || n < r.limit/2 {
		t.Errorf("the sweep after it asked for %d tags", n)
	}
}

// TestChanges: a repository is read again after each change, and once a day without one. Its referrers are asked
// for in the sweeps after a change.
func TestChanges(t *testing.T) {
	t.Parallel()
	const repo = "app"
	c := newChangeTracker(5 * time.Minute)
	c.states = map[string]string{repo: "1"}
	if c.isUnchanged(repo, 1) || !c.referrersMayHaveChanged(repo) {
		t.Error("it counts as unchanged before it was read")
	}
	c.recordRead(repo, true)
	reread := 0
	for n := range c.RereadEvery {
		if !c.isUnchanged(repo, n) {
			reread++
		}
	}
	if reread != 1 || c.RereadEvery != 288 || c.referrersMayHaveChanged(repo) {
		t.Errorf("it was read %d times in %d sweeps without a change", reread, c.RereadEvery)
	}
	c.states[repo] = "2"
	turns := 0
	for c.referrersMayHaveChanged(repo) {
		c.recordRead(repo, false)
		turns++
	}
	if turns != ReferrersEvery {
		t.Errorf("referrers were asked for in %d sweeps after a change", turns)
	}
	delete(c.states, repo) // the list has left it out, or was not read
	if c.isUnchanged(repo, 1) || !c.referrersMayHaveChanged(repo) {
		t.Error("it counts as unchanged although Harbor does not list it")
	}
	if c := newChangeTracker(48 * time.Hour); c.isUnchanged(repo, 7) {
		t.Error("with a long interval a repository is left out")
	}
}
