package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// tally counts the sites that subscribe to a ref by their state.
type tally struct {
	states.Count
	by map[states.Ref]int // nil if only the counts are known
}

func tallyOf(sites []view.Site) tally {
	t := tally{by: map[states.Ref]int{}}
	for _, s := range sites {
		t.Add(states.Ref(s.State))
		t.by[states.Ref(s.State)]++
	}
	return t
}

// onlyRetries reports whether some sites have failed, and nothing else is left to wait for.
func (t tally) onlyRetries() bool { return t.Failed > 0 && t.Delivered+t.Failed+t.Left >= t.Sites }

// rest describes the sites that are not delivered.
func (t tally) rest() string {
	var parts []string
	say := func(n int, what string) {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, what))
		}
	}
	held := t.by[states.Held]
	expired := t.by[states.Expired]
	unpublished := t.by[states.Unpublished]
	say(t.Failed, "failed")
	say(t.Left-held-expired-unpublished, "kept a tag that someone changed there")
	say(held, "held by a wave, a freeze or a pending decision")
	say(expired, "won't get it, since headquarters has deleted the tag")
	say(unpublished, "with a newer push that is not published")
	if len(parts) == 0 {
		return "the state of the others is unknown"
	}
	return strings.Join(parts, ", ")
}

// awaitGone watches a deletion until all sites that subscribe to the repository have deleted the tag, or
// won't delete it. It returns the last state, or nil if there was none.
func (a *app) awaitGone(ctx context.Context, c *client.Client, ref string, revision uint64, show func(tally), note func(string)) (*adminv1.WhereResponse, error) {
	var last *adminv1.WhereResponse
	came := false
	over := errors.New("over")
	err := a.persist(ctx, c, &came, note, func(ctx context.Context) error {
		return client.Each(ctx, 0, c.Where, &adminv1.WhereRequest{Ref: ref, Watch: true}, func(w *adminv1.WhereResponse) error {
			came = true
			switch {
			case w.GetNoRoot() != "":
				return nil // the agent only knows itself; more follows when there is a root
			case w.GetRevision() < revision:
				return nil // this member doesn't have the deletion yet
			case w.GetDigest() != "":
				return fmt.Errorf("the tag was published again in the meantime, as revision %d with %s", w.GetRevision(), w.GetDigest())
			}
			last = w
			t := tallyOf(view.SitesOf(w.GetSites()))
			show(t)
			if t.Ended() {
				return over
			}
			return nil
		})
	})
	if errors.Is(err, over) {
		err = nil
	} else if err == nil {
		err = errors.New("the agent closed the connection before the tag was deleted everywhere; to see its state, run: fanoutctl where " + ref)
	}
	return last, explain(ctx, c, err)
}

// goneVerdict returns the error for the result of a deletion, with the exit code.
func goneVerdict(ref string, r *adminv1.UnpublishResponse, last *adminv1.WhereResponse, err error) error {
	t := tallyOf(view.SitesOf(last.GetSites()))
	where := "To see the reason, run: fanoutctl where " + ref
	some := fmt.Sprintf("%s: deletion recorded as revision %d and complete at %d of %s; ", ref, r.GetRevision(), t.Delivered, view.Plural(t.Sites, "site"))
	switch {
	case err == nil && t.Complete():
		return nil
	case err == nil:
		return &exitError{code: exitPartial, text: some + t.rest(), hint: where}
	case errors.Is(err, errTimeout) && last == nil:
		return &exitError{
			code: exitTimeout,
			text: fmt.Sprintf("%s: deletion recorded as revision %d, but timed out before any site reported", ref, r.GetRevision()),
			hint: where,
		}
	case errors.Is(err, errTimeout) && t.onlyRetries():
		return &exitError{code: exitPartial, text: some + t.rest() + "; failed sites are retried", hint: where}
	case errors.Is(err, errTimeout):
		return &exitError{code: exitTimeout, text: "timed out: " + some + "deletion at the others continues", hint: where}
	}
	var problem *advice.Problem
	hint := ""
	if errors.As(err, &problem) {
		hint = problem.Hint
	}
	return &exitError{
		code: exitFailed,
		text: fmt.Sprintf("%s: deletion recorded as revision %d, but: %s", ref, r.GetRevision(), err),
		hint: hint,
	}
}

// unpublish deletes a tag. With wait, it returns when all sites have deleted it.
func share(have, want int) float64 {
	if want <= 0 {
		return 1
	}
	return float64(have) / float64(want)
}
