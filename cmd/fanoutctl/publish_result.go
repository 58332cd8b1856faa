package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// publishResult is the outcome of publishing one ref.
type publishResult struct {
	// lastResponse is the agent's last response. It is nil if there was none.
	lastResponse *adminv1.PublishResponse
	// sites is the state of the ref at each site. It is nil without --wait, and if the state could not be
	// fetched.
	sites *[]view.Site
	// asOf is the time at which sites was set.
	asOf time.Time

	// goalResult tells how far the sites meet the goal of the wait. It is nil if there is no goal, or if the
	// state of the sites is not known.
	goalResult *waitgoal.Result
	// staged is true if the goal also counts sites that have the content, but not yet the tag.
	staged bool

	// err is the error that ended the publish or the wait.
	err error
}

// addSiteStates completes the result of a wait with the state of the ref at each site, and compares those states with
// the goal unless it is nil.
func (p *publishResult) addSiteStates(ctx context.Context, c *client.Client, ref string, goal *adminv1.WaitGoal) {
	// Only the final response of a wait has the state of each site. If it is missing, ask for it separately.
	siteStates := p.lastResponse.GetWhere()
	doneOrTimedOut := p.err == nil || errors.Is(p.err, errTimeout)
	if len(siteStates) == 0 && doneOrTimedOut {
		siteStates = getSiteStates(ctx, c, cmp.Or(p.lastResponse.GetRef(), ref))
	}
	if len(siteStates) == 0 {
		return
	}

	p.sites = new(view.SitesOf(siteStates))
	p.asOf = time.Now()
	if goal != nil {
		p.goalResult = new(waitgoal.Evaluate(goal, siteStates))
		p.staged = goal.GetStaged()
	}
}

// getSiteStates returns the state of a ref at each site. It returns nil if the request fails, or if the
// agent's group has no leader.
func getSiteStates(ctx context.Context, c *client.Client, ref string) []*adminv1.SiteRef {
	r, err := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: ref})
	if err != nil || r.GetNoRoot() != "" {
		return nil
	}
	return r.GetSites()
}

// printPublished prints the result for one ref. The text output includes only the given notes, which the
// progress log has not printed yet. JSON and YAML output includes the agent's whole message.
func (a *app) printPublished(ref string, result publishResult, notes string) error {
	if result.lastResponse.GetRevision() == 0 {
		return nil // The ref was not published, and the command's error gives the reason.
	}

	doc := view.PublishOf(result.lastResponse, result.sites)
	doc.Ref = cmp.Or(doc.Ref, ref)
	if result.sites != nil {
		asOf := result.asOf.UTC().Truncate(time.Second)
		doc.AsOf = &asOf
	}
	if result.goalResult != nil {
		doc.Wait = publishWaitOf(result.goalResult)
		doc.Wait.Staged = result.staged
		doc.Wait.CopiesBelow = result.lastResponse.GetCopiesBelow()
	}
	if a.flags.output == "table" {
		doc.Message = notes
	}

	if err := a.printLine(doc); err != nil {
		return err
	}

	listsSites := a.flags.output == "table" && result.goalResult == nil && result.sites != nil
	if listsSites && countMissingSites(*result.sites) > 0 {
		_, err := fmt.Fprintln(a.stdout, "\n"+view.SitesText(a.style(), *result.sites, nil))
		return err
	}
	return nil
}

// countMissingSites counts the sites that don't have a ref although they subscribe to it.
func countMissingSites(sites []view.Site) (n int) {
	for _, s := range sites {
		if states.Ref(s.State).Missing() {
			n++
		}
	}
	return n
}

// publishVerdict combines the results of all refs into one error, with a line for each ref that did not
// succeed. It returns nil if all succeeded. The exit code is that of the worst result: a failure is worse than
// a timeout, and a timeout is worse than missing sites.
func publishVerdict(refs []string, results []publishResult, wait bool) error {
	var lines []string
	worst := &exitError{code: exitOK}
	precedence := []int{exitOK, exitPartial, exitTimeout, exitFailed}

	for i, result := range results {
		code, text, hint := result.verdict(refs[i], wait)
		if code == exitOK {
			continue
		}

		lines = append(lines, refs[i]+": "+text)
		if slices.Index(precedence, code) > slices.Index(precedence, worst.code) {
			worst.code = code
			worst.hint = hint
		}
	}

	if worst.code == exitOK {
		return nil
	}
	worst.text = strings.Join(lines, "\n")
	return worst
}

// verdict returns the exit code for one ref, with the text and the hint of its error. The text and the hint
// have no meaning if the code is exitOK. The first case that applies decides:
//
//  1. There is a goal, and headquarters has enough copies: goalVerdict decides.
//  2. The call ended normally: exitOK, or exitPartial if sites lack the ref after a wait.
//  3. The call failed: exitFailed.
//  4. The call timed out: exitTimeout, unless only failed sites remain (exitPartial) or no site remains (exitOK).
func (p publishResult) verdict(ref string, wait bool) (code int, text, hint string) {
	// Use the totals of the last response, unless the state of each site is known. Left means "left alone":
	// such a site does not change the ref until a person or a rollout acts.
	counts := siteTally{Count: states.Count{
		Sites:     int(p.lastResponse.GetSites()),
		Delivered: int(p.lastResponse.GetDelivered()),
		Failed:    int(p.lastResponse.GetFailed()),
		Left:      int(p.lastResponse.GetLeft()),
	}}
	if p.sites != nil {
		counts = tallyOf(*p.sites)
	}

	whereHint := "To see the reason, run: fanoutctl where " + ref
	summary := fmt.Sprintf("published as revision %d and delivered to %d of %s; ",
		p.lastResponse.GetRevision(), counts.Delivered, view.Plural(counts.Sites, "site"))

	switch {
	case p.goalResult != nil && p.lastResponse.GetCopies() >= p.lastResponse.GetCopiesWanted():
		// Headquarters has enough copies, so the goal alone decides.
		code, text = p.goalVerdict()
		return code, text, whereHint
	case p.err == nil && wait && !counts.Complete():
		// The wait has ended, but some sites lack the ref.
		return exitPartial, summary + counts.describeUndelivered(), whereHint
	case p.err == nil:
		return exitOK, "", ""
	case !errors.Is(p.err, errTimeout):
		// The call has failed for another reason than the timeout.
		var adviceErr *advice.Error
		if errors.As(p.err, &adviceErr) {
			hint = adviceErr.Hint
		}
		text := p.err.Error()
		if p.lastResponse.GetRevision() > 0 {
			text = fmt.Sprintf("published as revision %d, but: %s", p.lastResponse.GetRevision(), text)
		}
		return exitFailed, text, hint

	// In the remaining cases, the command has timed out.
	case p.lastResponse.GetRevision() == 0:
		return exitTimeout, "timed out before the image was published",
			"It may still be published; to check, run: fanoutctl where " + ref
	case !wait || p.goalResult != nil:
		// Headquarters lacks copies. Without --wait, the command waits for nothing else. With a goal and
		// enough copies, the first case would have applied.
		copiesWanted := view.Plural(int(p.lastResponse.GetCopiesWanted()), "copy", "copies")
		return exitTimeout, fmt.Sprintf("published as revision %d, but timed out with %d of %s at headquarters (publish.copies)",
			p.lastResponse.GetRevision(), p.lastResponse.GetCopies(), copiesWanted), whereHint
	case counts.hasOnlyRetriesLeft():
		// All remaining sites have failed.
		return exitPartial, summary + counts.describeUndelivered() + "; failed sites are retried", whereHint
	case counts.Sites > 0 && counts.Complete() && p.lastResponse.GetSitesWanted() == 0:
		// The last site got the ref just after the wait ended, so this is a success. The test of SitesWanted
		// excludes a wait with a goal, whose totals do not cover all sites.
		return exitOK, "", ""
	}
	return exitTimeout, "timed out: " + summary + "delivery to the others continues", whereHint
}
