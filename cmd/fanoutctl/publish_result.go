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

	// Flags such as --min set a goal, which lets fewer than all sites end the wait. goalResult tells how far the
	// sites meet it. It is nil if there is no goal, or if the state of the sites is not known.
	goalResult *waitgoal.Result
	// staged is true if the goal also counts sites that have the content, but not yet the tag.
	staged bool

	// err is the error that ended the publish or the wait.
	err error
}

// reportsPublished reports whether r, which may be nil, says that the ref is published. A ref has no revision
// before that.
func reportsPublished(r *adminv1.PublishResponse) bool { return r.GetRevision() > 0 }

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
	lacksLeader := r.GetNoRoot() != ""
	if err != nil || lacksLeader {
		return nil
	}
	return r.GetSites()
}

// printPublished prints the result for one ref. The text output includes only the given notes, which the
// progress log has not printed yet. JSON and YAML output includes the agent's whole message.
func (a *app) printPublished(ref string, result publishResult, notes string) error {
	if !reportsPublished(result.lastResponse) {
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

	if a.flags.output == "table" && result.needsSiteTable() {
		_, err := fmt.Fprintln(a.stdout, "\n"+view.SitesText(a.style(), *result.sites, nil /* now */))
		return err
	}
	return nil
}

// needsSiteTable reports whether the text output lists all sites. It does if a wait for all sites has ended,
// and some still lack the ref.
func (p publishResult) needsSiteTable() bool {
	if p.sites == nil {
		return false
	}
	if p.goalResult != nil {
		return false // The result of a goal names the sites that were left out.
	}
	return countMissingSites(*p.sites) > 0
}

// countMissingSites counts the sites that don't have a ref although they subscribe to it.
func countMissingSites(sites []view.Site) (n int) {
	for _, s := range sites {
		if states.Ref(s.State).IsMissing() {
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
// have no meaning if the code is exitOK.
func (p publishResult) verdict(ref string, wait bool) (code int, text, hint string) {
	counts := p.countSites()
	whereHint := "To see the reason, run: fanoutctl where " + ref

	// The copies are the registries at headquarters that have the image. Once there are enough of them, only the
	// goal matters, if there is one.
	hasEnoughCopies := p.lastResponse.GetCopies() >= p.lastResponse.GetCopiesWanted()
	if p.goalResult != nil && hasEnoughCopies {
		code, text = p.goalVerdict()
		return code, text, whereHint
	}

	if errors.Is(p.err, errTimeout) {
		// Tell in which stage the time ran out: the publish, the wait for copies, or the wait for sites.
		if !reportsPublished(p.lastResponse) {
			return exitTimeout, withNotes("timed out before the image was published", p.lastResponse.GetMessage()),
				"It may still be published; to check, run: fanoutctl where " + ref
		}
		waitedForAllSites := wait && p.goalResult == nil
		if !waitedForAllSites {
			return exitTimeout, p.describeMissingCopies(), whereHint
		}
		code, text = p.siteTimeoutVerdict(counts)
		return code, text, whereHint
	}
	if p.err != nil {
		text, hint = p.describeFailure()
		return exitFailed, text, hint
	}

	// The call has ended normally, but sites may still lack the ref.
	if wait && !counts.IsComplete() {
		return exitPartial, p.describeDelivery(counts) + counts.describeUndelivered(), whereHint
	}
	return exitOK, "", ""
}

// siteTimeoutVerdict returns the exit code and the error text for a wait for all sites that has timed out.
func (p publishResult) siteTimeoutVerdict(counts siteTally) (code int, text string) {
	summary := p.describeDelivery(counts)
	if counts.hasOnlyRetriesLeft() {
		return exitPartial, summary + counts.describeUndelivered() + "; failed sites are retried"
	}

	// The last site may have got the ref just after the wait ended, which is a success. But the totals of an
	// agent that has used a goal do not cover all sites, so they prove nothing.
	allSitesHaveRef := counts.Sites > 0 && counts.IsComplete()
	agentUsedGoal := p.lastResponse.GetSitesWanted() != 0
	if allSitesHaveRef && !agentUsedGoal {
		return exitOK, ""
	}
	return exitTimeout, "timed out: " + summary + "delivery to the others continues"
}

// describeMissingCopies returns the error text for a timeout while too few registries at headquarters had the
// image.
func (p publishResult) describeMissingCopies() string {
	copiesWanted := view.Plural(int(p.lastResponse.GetCopiesWanted()), "copy", "copies")
	return fmt.Sprintf("published as revision %d, but timed out with %d of %s at headquarters (publish.copies)",
		p.lastResponse.GetRevision(), p.lastResponse.GetCopies(), copiesWanted)
}

// countSites counts the sites by their state. If the state of each site is not known, it uses the totals of the
// last response.
func (p publishResult) countSites() siteTally {
	if p.sites != nil {
		return tallyOf(*p.sites)
	}

	// Left means "left alone": such a site does not change the ref until a person or a rollout acts.
	return siteTally{Count: states.Count{
		Sites:     int(p.lastResponse.GetSites()),
		Delivered: int(p.lastResponse.GetDelivered()),
		Failed:    int(p.lastResponse.GetFailed()),
		Left:      int(p.lastResponse.GetLeft()),
	}}
}

// describeDelivery returns the beginning of an error text, which says how many sites have the ref.
func (p publishResult) describeDelivery(counts siteTally) string {
	return fmt.Sprintf("published as revision %d and delivered to %d of %s; ",
		p.lastResponse.GetRevision(), counts.Delivered, view.Plural(counts.Sites, "site"))
}

// describeFailure returns the text and the hint for p.err, which must not be nil.
func (p publishResult) describeFailure() (text, hint string) {
	var adviceErr *advice.Error
	if errors.As(p.err, &adviceErr) {
		hint = adviceErr.Hint
	}
	if reportsPublished(p.lastResponse) {
		return fmt.Sprintf("published as revision %d, but: %s", p.lastResponse.GetRevision(), p.err.Error()), hint
	}
	return p.err.Error(), hint
}
