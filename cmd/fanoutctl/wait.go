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

// siteTally counts the sites that subscribe to a ref by their state. The commands that wait for a delivery or
// a deletion use it.
type siteTally struct {
	states.Count
	// byState has the number of sites in each state. It is nil if only the totals in Count are known.
	byState map[states.Ref]int
}

// tallyOf counts the sites by their state.
func tallyOf(sites []view.Site) siteTally {
	t := siteTally{byState: map[states.Ref]int{}}
	for _, s := range sites {
		t.Add(states.Ref(s.State))
		t.byState[states.Ref(s.State)]++
	}
	return t
}

// leftAlone returns the number of sites at which the ref is not delivered, and won't be until a person or a
// rollout acts.
func (t siteTally) leftAlone() int { return t.Left }

// hasOnlyRetriesLeft reports whether some sites have failed, and all others are finished. Further waiting then
// helps only if a retry succeeds.
func (t siteTally) hasOnlyRetriesLeft() bool {
	finished := t.Delivered + t.leftAlone()
	return t.Failed > 0 && finished+t.Failed >= t.Sites
}

// describeUndelivered returns a phrase that counts the sites that lack the ref, by reason.
func (t siteTally) describeUndelivered() string {
	var parts []string
	addPart := func(n int, what string) {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, what))
		}
	}

	// A site leaves the ref alone for one of these four reasons.
	held := t.byState[states.Held]
	expired := t.byState[states.Expired]
	unpublished := t.byState[states.Unpublished]
	changedLocally := t.leftAlone() - held - expired - unpublished

	addPart(t.Failed, "failed")
	addPart(changedLocally, "kept a tag that someone changed there")
	addPart(held, "held by a wave, a freeze or a pending decision")
	addPart(expired, "won't get it, since headquarters has deleted the tag")
	addPart(unpublished, "with a newer push that is not published")

	if len(parts) == 0 {
		return "the state of the others is unknown"
	}
	return strings.Join(parts, ", ")
}

// awaitDeletion waits for the deletion of ref, which has the given revision. It returns when every site that
// subscribes to the repository has deleted the tag, or will not delete it. It calls show with each new state, and
// note with messages about a lost connection. It returns the last state, or nil if there was none.
func (a *app) awaitDeletion(
	ctx context.Context, c *client.Client, ref string, revision uint64, show func(siteTally), note func(string),
) (*adminv1.WhereResponse, error) {
	var last *adminv1.WhereResponse
	responded := false
	errDone := errors.New("over") // It only stops the stream. The user never sees it.
	onResponse := func(resp *adminv1.WhereResponse) error {
		responded = true
		switch {
		case resp.GetNoRoot() != "":
			return nil // The agent's group has no leader. More responses follow when it has one again.
		case resp.GetRevision() < revision:
			return nil // This member does not have the deletion yet.
		case resp.GetDigest() != "":
			return fmt.Errorf("the tag was published again in the meantime, as revision %d with %s",
				resp.GetRevision(), resp.GetDigest())
		}

		last = resp
		t := tallyOf(view.SitesOf(resp.GetSites()))
		show(t)
		if t.HasEnded() {
			return errDone
		}
		return nil
	}

	err := a.retryOnDisconnect(ctx, c, &responded, note, func(ctx context.Context) error {
		const noTimeout = 0 // The state may not change for a long time.
		return client.ReceiveEach(ctx, noTimeout, c.Where, &adminv1.WhereRequest{Ref: ref, Watch: true}, onResponse)
	})
	if errors.Is(err, errDone) {
		return last, nil
	}
	if err == nil {
		err = errors.New("the agent closed the connection before the tag was deleted everywhere; to see its state, run: fanoutctl where " + ref)
	}
	return last, explainError(ctx, c, err)
}

// deletionVerdict returns an error with the exit code unless a tag was deleted at all sites. last and waitErr
// are the results of awaitDeletion. For a deletion, a site counts as delivered when the tag is gone there.
func deletionVerdict(ref string, resp *adminv1.UnpublishResponse, last *adminv1.WhereResponse, waitErr error) error {
	timedOut := errors.Is(waitErr, errTimeout)
	if waitErr != nil && !timedOut {
		failure := &exitError{
			code: exitFailed,
			text: fmt.Sprintf("%s: deletion recorded as revision %d, but: %s", ref, resp.GetRevision(), waitErr),
		}
		if advised, ok := errors.AsType[*advice.Error](waitErr); ok {
			failure.hint = advised.Hint
		}
		return failure
	}

	counts := tallyOf(view.SitesOf(last.GetSites()))
	whereHint := "To see the reason, run: fanoutctl where " + ref
	summary := fmt.Sprintf("%s: deletion recorded as revision %d and complete at %d of %s; ",
		ref, resp.GetRevision(), counts.Delivered, view.Plural(counts.Sites, "site"))

	if !timedOut {
		if counts.IsComplete() {
			return nil
		}
		// All sites are finished, but some will not delete the tag.
		return &exitError{code: exitPartial, text: summary + counts.describeUndelivered(), hint: whereHint}
	}

	if last == nil {
		return &exitError{
			code: exitTimeout,
			text: fmt.Sprintf("%s: deletion recorded as revision %d, but timed out before any site reported", ref, resp.GetRevision()),
			hint: whereHint,
		}
	}
	if counts.hasOnlyRetriesLeft() {
		return &exitError{
			code: exitPartial,
			text: summary + counts.describeUndelivered() + "; failed sites are retried",
			hint: whereHint,
		}
	}
	return &exitError{code: exitTimeout, text: "timed out: " + summary + "deletion at the others continues", hint: whereHint}
}

// completedShare returns have divided by want, for a progress bar. It returns 1 if nothing is wanted.
func completedShare(have, want int) float64 {
	if want <= 0 {
		return 1
	}
	return float64(have) / float64(want)
}
