package replication

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// A cutover replaces replication rules of Harbor by fanout, and an undo reverses that. This file carries out both.
// During the migration, the sites are in shadow mode: they only compare and report. Both operations follow a plan,
// which has one change for each rule, and they leave their progress in two places:
//
//   - A takeover is an entry at headquarters that makes sites deliver a rule's repositories although they are in shadow
//     mode. Each site reports the names of the takeovers that it applies.
//   - The cutover note is a remark in the description of the disabled rule. It has the name of the takeover.

// pollInterval is the time between two requests while an operation waits for Harbor or the sites.
const pollInterval = time.Second

// Cutover replaces Harbor's replication rules with fanout, and returns one document for each rule. Unless
// force is set, it changes nothing if fanout would deliver more or less than a rule does.
//
// The order of the steps ensures that no tag moves back to an older image: first Harbor stops replicating,
// then headquarters publishes its newest images, and only then do the sites start to deliver.
func (m Migration) Cutover(ctx context.Context, req Request, force bool) ([]view.Cutover, error) {
	current, err := m.readState(ctx)
	if err != nil {
		return nil, err
	}
	planned, err := current.planCutover(req)
	if err != nil {
		return nil, err
	}

	if !force {
		facts, err := m.readDeliveryFacts(ctx, current, planned.rules())
		if err != nil {
			return nil, err
		}
		if err := current.checkSameDelivery(planned.rules(), facts); err != nil {
			return nil, err
		}
	}

	const nextStep = "Run the command again, or with --undo to go back."
	if disabled, err := m.disable(ctx, planned); err != nil {
		m.reportUnfinished(disabled, nextStep)
		return nil, err
	}
	docs, err := m.takeOver(ctx, current, planned)
	if err != nil {
		m.reportUnfinished(planned, nextStep)
		return nil, err
	}
	return docs, nil
}

// takeOver makes the sites deliver in place of the rules, which the caller has disabled. It returns one
// document for each rule, after all reachable sites have started to deliver.
func (m Migration) takeOver(ctx context.Context, s *state, planned changes) (docs []view.Cutover, err error) {
	var patterns []string
	for _, c := range planned {
		if err := m.waitForRuns(ctx, c.harborRule); err != nil {
			return nil, err
		}
		patterns = append(patterns, c.patterns...)
	}
	if err := m.publish(ctx, patterns); err != nil {
		return nil, err
	}

	for _, c := range planned {
		if err := m.Fabric.TakeOver(ctx, c.takeoverName, c.affectedSites, c.patterns); err != nil {
			return nil, err
		}
	}

	// End the old takeovers that the new ones cover. Their rules were deleted in Harbor.
	if err := m.endTakeovers(ctx, planned); err != nil {
		return nil, err
	}

	for _, c := range planned {
		unreachable, err := m.waitForSites(ctx, c.affectedSites, c.hasStartedAt)
		if err != nil {
			return nil, err
		}
		docs = append(docs, s.cutoverDocument(c, unreachable))
	}
	return docs, nil
}

// hasStartedAt reports whether a site delivers in place of the change's rule. A site that is not in shadow mode
// needs no takeover for that.
func (c *change) hasStartedAt(site member) bool {
	return !inShadowMode(site) || slices.Contains(site.takeovers, c.takeoverName)
}

// hasStoppedAt reports whether a site applies none of the takeovers that the change ends.
func (c *change) hasStoppedAt(site member) bool {
	for _, name := range c.takeoversToEnd {
		if slices.Contains(site.takeovers, name) {
			return false
		}
	}
	return true
}

// Undo gives replaced rules back to Harbor, and returns one document for each rule. The sites stop delivering
// before Harbor starts to replicate again.
func (m Migration) Undo(ctx context.Context, req Request) (docs []view.Cutover, err error) {
	current, err := m.readState(ctx)
	if err != nil {
		return nil, err
	}
	planned, err := current.planUndo(req)
	if err != nil {
		return nil, err
	}

	// A rule without a takeover is not replaced, so there is nothing to give back.
	replaced := filter(planned, func(c *change) bool { return c.endsAnyTakeover() })
	unreachable, err := m.giveBack(ctx, current, replaced)
	if err != nil {
		// An advice.Error already lists the disabled rules, so list them only for other errors.
		var adviceErr *advice.Error
		if !errors.As(err, &adviceErr) {
			m.reportUnfinished(replaced.withExistingRules(), "Run the command again.")
		}
		return nil, err
	}

	for _, c := range planned {
		docs = append(docs, current.undoDocument(c, unreachable[c]))
	}
	return docs, nil
}

// giveBack ends the takeovers, waits until the sites have stopped delivering, and then restores the rules. A
// restored rule is enabled, unless a person had disabled it before the cutover. giveBack returns the unreachable
// sites of each change.
func (m Migration) giveBack(ctx context.Context, s *state, planned changes) (map[*change][]string, error) {
	// Disable the rules first, because somebody may have enabled a rule or removed its cutover note.
	toRestore := planned.withExistingRules()
	if _, err := m.disable(ctx, toRestore); err != nil {
		return nil, err
	}

	if err := m.endTakeovers(ctx, planned); err != nil {
		return nil, err
	}

	unreachable := map[*change][]string{}
	for _, c := range planned {
		sites, err := m.waitForSites(ctx, c.affectedSites, c.hasStoppedAt)
		if err != nil {
			return nil, err
		}

		// An unreachable site may still deliver. That is harmless only if no rule is about to send again.
		if len(sites) > 0 && len(toRestore) > 0 {
			return nil, &advice.Error{
				What: strings.Join(sites, ", ") + " can't be reached, and may not know yet that Harbor has these " +
					"repositories again; disabled until then: " + toRestore.names(),
				Hint: "Run the command again when the sites are back.",
			}
		}
		unreachable[c] = sites
	}

	// The rules also stay disabled while fanout delivers their images in place of another Harbor's rules.
	if err := s.checkForeignTakeovers(toRestore); err != nil {
		return nil, err
	}
	for _, c := range toRestore {
		if err := m.Harbor.Restore(ctx, c.policy.ID); err != nil {
			return nil, err
		}
	}
	return unreachable, nil
}

// cutoverDocument returns the result of a cutover for one rule.
func (s *state) cutoverDocument(c *change, unreachableSites []string) view.Cutover {
	doc := c.document()
	doc.Masters = s.writableDestinations(c.harborRule) // the destination sites to which users push, too
	doc.Ended = s.leftOverPatterns(c.harborRule)       // the patterns that fanout no longer delivers
	doc.Waiting = unreachableSites
	return doc
}

// undoDocument returns the result of an undo for one rule.
func (s *state) undoDocument(c *change, unreachableSites []string) view.Cutover {
	doc := c.document()
	doc.Undone = true
	if c.deleted {
		doc.Deleted = true
		doc.Waiting = unreachableSites
		doc.Live = s.fabric.nonShadowSites(c.affectedSites) // they need no takeover, and so continue to deliver
		return doc
	}

	doc.Ended = s.leftOverPatterns(c.harborRule)
	doc.Disabled = c.wasDisabled
	doc.Unchanged = !c.endsAnyTakeover()
	return doc
}

// document returns the part of the result that a cutover and an undo have in common.
func (c *change) document() view.Cutover {
	return view.Cutover{
		SchemaVersion: view.SchemaVersion,
		Rule:          c.policy.Name,
		Repositories:  c.patterns,
		Sites:         c.affectedSites,
		Trigger:       c.policy.Trigger.Type,
		Schedule:      c.policy.Trigger.Settings.Cron,
	}
}

// disable disables the rules in Harbor. It returns the changes whose rules may now be disabled, even if it
// also returns an error.
//
// Harbor.Replace disables a rule and writes its cutover note in one request. The note records the name of the
// takeover, and whether a person had already disabled the rule. So both facts survive an interruption.
func (m Migration) disable(ctx context.Context, planned changes) (disabled changes, err error) {
	for i, c := range planned {
		replace := m.Harbor.Replace
		if c.wasDisabled {
			replace = m.Harbor.ReplaceDisabled
		}

		if err := replace(ctx, c.policy.ID, c.takeoverName); err != nil {
			if ctx.Err() != nil {
				// Harbor may have received the interrupted request, so include this rule.
				return planned[:i+1], err
			}
			return planned[:i], err
		}
	}
	return planned, nil
}

// reportUnfinished notifies the user of the rules that an error has left disabled.
func (m Migration) reportUnfinished(disabled changes, nextStep string) {
	if len(disabled) > 0 {
		m.Notify("The change is not finished. Disabled in Harbor: " + disabled.names() + ". " + nextStep)
	}
}

func (m Migration) endTakeovers(ctx context.Context, planned changes) error {
	for _, c := range planned {
		for _, name := range c.takeoversToEnd {
			if err := m.Fabric.GiveBack(ctx, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// publish makes headquarters publish the images that its registries currently serve, for all refs in the
// catalog whose repository matches one of the patterns.
func (m Migration) publish(ctx context.Context, patterns []string) error {
	refs, err := m.Fabric.Images(ctx)
	if err != nil {
		return err
	}

	refs = filter(refs, func(ref catalog.Ref) bool {
		return catalog.MatchPatterns(patterns, nil /* exclude */, ref.Repository)
	})
	// callForEach makes the calls in parallel. They have no results besides their errors.
	_, err = callForEach(ctx, refs, func(ctx context.Context, ref catalog.Ref) (struct{}, error) {
		return struct{}{}, m.Fabric.Publish(ctx, ref)
	})
	return err
}

// waitForRuns waits until no run of a rule can change the destination any more. A run is one execution of the
// rule by Harbor.
func (m Migration) waitForRuns(ctx context.Context, rule harborRule) error {
	for attempt := 1; ; attempt++ {
		mayWrite, err := m.mayStillWrite(ctx, rule)
		if err != nil {
			return err
		}
		if !mayWrite {
			return nil
		}

		if attempt == 1 {
			m.Notify("The rule is disabled. Waiting for its last run; Harbor repeats a failed one for up to two minutes.")
		}
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// mayStillWrite reports whether any run of the rule may still change the destination.
func (m Migration) mayStillWrite(ctx context.Context, rule harborRule) (bool, error) {
	const maxRunAge = 24 * time.Hour

	for run, err := range m.Harbor.Executions(ctx, rule.policy.ID) {
		if err != nil {
			return false, err
		}
		// The runs are listed newest first, so the search ends at the first old run that is over.
		if time.Since(run.Started) > maxRunAge && run.Status != "InProgress" {
			return false, nil
		}
		if run.MayWrite(time.Now()) {
			return true, nil
		}
	}
	return false, nil
}

// waitForSites waits until each of the given sites is ready or unreachable. It returns the unreachable sites.
func (m Migration) waitForSites(ctx context.Context, sites []string, isReady func(member) bool) ([]string, error) {
	for {
		tree, err := m.Fabric.Tree(ctx)
		if err != nil {
			return nil, err
		}

		var unreachableSites []string
		done := true
		for _, site := range fabricOf(tree).membersNamed(sites) {
			if isUnreachable(site) {
				unreachableSites = append(unreachableSites, site.Site)
			} else if !isReady(site) {
				done = false
			}
		}

		if done {
			return unreachableSites, nil
		}
		if err := wait.For(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}
