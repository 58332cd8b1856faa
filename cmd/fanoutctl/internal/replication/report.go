package replication

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file builds the report on Harbor's replication rules, while the sites are in shadow mode: they only compare
// their registries with the catalog. A cutover replaces a rule by a takeover, under which the sites deliver in its
// place.

// Report compares the destinations of all rules with what fanout would deliver there. It also lists the runs
// of the rules that have failed since the given time.
func (m Migration) Report(ctx context.Context, since time.Time) (doc view.ShadowReport, err error) {
	s, err := m.readState(ctx)
	if err != nil {
		return doc, err
	}
	facts, err := m.readDeliveryFacts(ctx, s, s.rules)
	if err != nil {
		return doc, err
	}
	observed, err := m.observe(ctx, s, since)
	if err != nil {
		return doc, err
	}

	return s.report(facts, observed), nil
}

// Differs reports whether a report has images that differ at headquarters or at the destination of a rule.
func Differs(doc view.ShadowReport) bool {
	return len(doc.Headquarters) > 0 ||
		slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return len(r.Differences) > 0 })
}

// IsIncomplete reports whether some images were not compared. That is so in two cases:
//
//   - The report has notes of its own. Each is about a site of headquarters whose report is unreliable or partial.
//   - A rule is marked as Unknown, because its sites may serve other images than they report.
func IsIncomplete(doc view.ShadowReport) bool {
	return len(doc.Notes) > 0 || slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return r.Unknown })
}

// observation contains the facts that only a report needs, in addition to the state and the deliveryFacts.
type observation struct {
	backlogs map[string]backlog           // by site
	runs     map[int64][]harbor.Execution // by rule ID, newest first
	labels   map[image]labels             // only for differing images of rules that select by label
}

// backlog lists the refs for which a site's registry differs from the catalog.
type backlog struct {
	differences []view.ShadowDifference
	partial     bool // the site has more differences than it reports
}

// image identifies an image in Harbor. The reference is a tag or a digest.
type image struct{ repository, reference string }

// labels is the result of looking up the labels of an image in Harbor.
type labels struct {
	names   []string
	missing bool // Harbor does not have the image
}

// differencesOf returns the differences at the rule's sites for the refs whose repository and tag the rule
// selects.
func (o observation) differencesOf(rule harborRule) []view.ShadowDifference {
	found := []view.ShadowDifference{}
	for _, site := range rule.destinationSites {
		for _, d := range o.backlogs[site].differences {
			ref, err := catalog.ParseRef(d.Ref)
			if err == nil && rule.Repository(ref.Repository) && rule.Tag(ref.Tag) {
				found = append(found, d)
			}
		}
	}
	return found
}

// report builds the report from the gathered facts.
func (s *state) report(facts deliveryFacts, observed observation) view.ShadowReport {
	doc := view.ShadowReport{SchemaVersion: view.SchemaVersion, AsOf: s.fabric.asOf, Rules: []view.ShadowRule{}}
	for _, rule := range s.rules {
		doc.Rules = append(doc.Rules, s.reportRule(rule, facts, observed))
	}

	// List the rules that were deleted in this Harbor while their takeovers remain, so that fanout still
	// delivers in their place.
	for _, t := range s.orphanedTakeovers() {
		if s.isOwn(t) && s.hasEffect(t) {
			doc.Deleted = append(doc.Deleted, s.displayName(t))
		}
	}

	s.addDifferencesWithoutRule(&doc, observed)
	return doc
}

// addDifferencesWithoutRule adds the differences that none of doc.Rules lists: to doc.Headquarters for the sites
// of headquarters, and to doc.Others for the rest. For headquarters, it also notes why the list may be incomplete.
func (s *state) addDifferencesWithoutRule(doc *view.ShadowReport, observed observation) {
	listed := map[view.ShadowDifference]bool{}
	for _, rule := range doc.Rules {
		for _, d := range rule.Differences {
			listed[d] = true
		}
	}

	for _, m := range s.fabric.shadowMembers() {
		siteBacklog := observed.backlogs[m.Site]
		unlisted := filter(siteBacklog.differences, func(d view.ShadowDifference) bool { return !listed[d] })
		if s.fabric.isSiteBelowHeadquarters[m.Site] {
			doc.Others = append(doc.Others, unlisted...)
			continue
		}

		doc.Headquarters = append(doc.Headquarters, unlisted...)
		if text := whyUnreliable(m); text != "" {
			doc.Notes = append(doc.Notes, text)
		}
		if siteBacklog.partial {
			doc.Notes = append(doc.Notes, m.Site+" has more differences than it reports")
		}
	}
}

// reportRule builds the part of the report about one rule.
func (s *state) reportRule(rule harborRule, facts deliveryFacts, observed observation) view.ShadowRule {
	isPartial := func(site string) bool { return observed.backlogs[site].partial }
	out := view.ShadowRule{
		Rule:         rule.policy.Name,
		Enabled:      rule.isEnabled(),
		Replaced:     s.isReplaced(rule),
		Repositories: rules.Repositories(rule.policy),
		Destination:  rule.destination,
		Sites:        append([]string{}, rule.destinationSites...),
		Differences:  observed.differencesOf(rule),
		Partial:      slices.ContainsFunc(rule.destinationSites, isPartial),
	}

	// The review collects notes on where fanout would act differently than the rule. The checks below add to them.
	r := s.review(rule, facts)

	// A cutover first disables the rule and writes the cutover note into its description. Then it lets fanout
	// deliver. The cutover is unfinished if it was interrupted between these steps.
	out.Unfinished = rule.hasCutoverNote() && !out.Replaced && !out.Enabled
	if out.Unfinished {
		r.note("nobody delivers these images: run the cutover again, or undo it")
	}
	r.checkDoubleDelivery()
	r.checkHolds()
	if rule.ByLabel() && len(out.Differences) > 0 {
		out.Differences = r.filterByLabels(out.Differences, observed.labels)
	}

	out.Notes = r.notes
	out.Unknown = r.mayDiffer

	isFullyCompared := len(out.Sites) > 0 && !out.Partial && !out.Unknown
	isInSync := isFullyCompared && len(out.Differences) == 0
	out.Failures = failedRuns(observed.runs[rule.policy.ID], isInSync)
	return out
}

// filterByLabels removes the differences for images whose labels the rule does not select. If the labels of an
// image are unknown, it keeps the difference and adds a note.
func (r *review) filterByLabels(
	differences []view.ShadowDifference, labelsByImage map[image]labels,
) []view.ShadowDifference {
	if r.rule.policy.Pulls() {
		r.note("labels were not compared, since they are in another Harbor")
		return differences
	}

	kept := []view.ShadowDifference{}
	missing := 0
	for _, d := range differences {
		imageLabels := labelsByImage[r.rule.imageOf(d)]
		switch {
		case imageLabels.missing:
			missing++
			kept = append(kept, d)
		case r.rule.Labels(imageLabels.names): // the rule selects these labels
			kept = append(kept, d)
		}
	}

	if missing > 0 {
		r.note("this Harbor does not have %d of the images below, so their labels were not compared", missing)
	}
	return kept
}

// failedRuns returns the failed runs among runs, which are ordered newest first. isInSync means that the
// destination lacks nothing now, so all failed runs count as repaired. Otherwise only those before a
// successful full run do.
func failedRuns(runs []harbor.Execution, isInSync bool) []view.FailedRun {
	repaired := isInSync
	failed := []view.FailedRun{}
	for _, run := range runs {
		switch {
		case run.Status == "Failed":
			failed = append(failed, view.FailedRun{
				Started:  run.Started,
				Tasks:    run.Total,
				Failed:   run.Failed,
				Message:  run.Message,
				Repaired: repaired,
			})
		case run.Status == "Succeed" && run.Trigger != harbor.TriggerEvent:
			// This is a full run, which sends everything that is missing, so it has repaired all older runs. A
			// run for an event sends only one push.
			repaired = true
		}
	}
	return failed
}
