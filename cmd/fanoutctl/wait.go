package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// tally counts the sites that subscribe to a ref by their state.
type tally struct {
	total, delivered, failed int
	left                     int // someone changed the tag, and the configuration keeps it
	held                     int // waiting for a wave, a freeze or a decision
	expired                  int // that need not have it, since headquarters has deleted the tag
	unpublished              int // with a newer push that is not published
}

func tallyOf(sites []view.Site) (t tally) {
	for _, s := range sites {
		switch s.State {
		case "unsubscribed":
			continue
		case "delivered":
			t.delivered++
		case "failed":
			t.failed++
		case "drifted", "accepted":
			t.left++
		case "expired":
			t.expired++
		case "held":
			t.held++
		case "unpublished":
			t.unpublished++
		}
		t.total++
	}
	return t
}

// ended reports whether nothing more will happen without a user. Failed sites are retried.
func (t tally) ended() bool { return t.delivered+t.left+t.held+t.expired+t.unpublished >= t.total }

// rest describes the sites that are not delivered.
func (t tally) rest() string {
	var parts []string
	if t.failed > 0 {
		parts = append(parts, fmt.Sprintf("%d failed", t.failed))
	}
	if t.left > 0 {
		parts = append(parts, fmt.Sprintf("%d kept a tag that someone changed there", t.left))
	}
	if t.held > 0 {
		parts = append(parts, fmt.Sprintf("%d held by a wave, a freeze or a pending decision", t.held))
	}
	if t.expired > 0 {
		parts = append(parts, fmt.Sprintf("%d won't get it, since headquarters has deleted the tag", t.expired))
	}
	if t.unpublished > 0 {
		parts = append(parts, fmt.Sprintf("%d with a newer push that is not published", t.unpublished))
	}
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
			if t.ended() {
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
	some := fmt.Sprintf("%s: deletion recorded as revision %d and complete at %d of %s; ", ref, r.GetRevision(), t.delivered, view.Plural(t.total, "site"))
	switch {
	case err == nil && t.delivered >= t.total:
		return nil
	case err == nil:
		return &exitError{code: exitPartial, text: some + t.rest(), hint: where}
	case errors.Is(err, errTimeout) && last == nil:
		return &exitError{code: exitTimeout, text: fmt.Sprintf("%s: deletion recorded as revision %d, but timed out before any site reported", ref, r.GetRevision()), hint: where}
	case errors.Is(err, errTimeout) && t.failed > 0 && t.delivered+t.failed+t.left+t.held+t.unpublished >= t.total:
		return &exitError{code: exitPartial, text: some + t.rest() + "; failed sites are retried", hint: where}
	case errors.Is(err, errTimeout):
		return &exitError{code: exitTimeout, text: "timed out: " + some + "deletion at the others continues", hint: where}
	}
	var problem *advice.Problem
	hint := ""
	if errors.As(err, &problem) {
		hint = problem.Hint
	}
	return &exitError{code: exitFailed, text: fmt.Sprintf("%s: deletion recorded as revision %d, but: %s", ref, r.GetRevision(), err), hint: hint}
}

// unpublish deletes a tag. With wait, it returns when all sites have deleted it.
func share(have, want int) float64 {
	if want <= 0 {
		return 1
	}
	return float64(have) / float64(want)
}
