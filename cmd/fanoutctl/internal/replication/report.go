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

// Report compares the destinations of all rules with what fanout would deliver there. It lists the runs that
// have failed since a time.
func (m Migration) Report(ctx context.Context, since time.Time) (doc view.ShadowReport, err error) {
	s, err := m.read(ctx)
	if err != nil {
		return doc, err
	}
	sup, err := m.readSupply(ctx, s, s.rules)
	if err != nil {
		return doc, err
	}
	o, err := m.observe(ctx, s, since)
	if err != nil {
		return doc, err
	}
	return s.report(sup, o), nil
}

// Differs reports whether a report has images that differ at headquarters or at the destination of a rule.
func Differs(doc view.ShadowReport) bool {
	return len(doc.Headquarters) > 0 ||
		slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return len(r.Differences) > 0 })
}

// Incomplete reports whether some images were not compared.
func Incomplete(doc view.ShadowReport) bool {
	return len(doc.Notes) > 0 || slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return r.Unknown })
}

// observation is what a report needs beyond the state and the supply.
type observation struct {
	backlogs map[string]backlog           // by site
	runs     map[int64][]harbor.Execution // by rule, newest first
	labels   map[image]labels             // of the images that differ, if a rule selects by label
}

// backlog is what a site does not show as the catalog says.
type backlog struct {
	differences []view.ShadowDifference
	partial     bool // the site has more than it reports
}

// image is one in Harbor. Its reference is a tag or a digest.
type image struct{ repository, reference string }

type labels struct {
	names   []string
	missing bool // Harbor does not have the image
}

// selected returns the differences at the sites of a rule whose repository and tag it selects.
func (o observation) selected(x harborRule) []view.ShadowDifference {
	found := []view.ShadowDifference{}
	for _, site := range x.sites {
		for _, d := range o.backlogs[site].differences {
			if ref, err := catalog.ParseRef(d.Ref); err == nil && x.Repository(ref.Repository) && x.Tag(ref.Tag) {
				found = append(found, d)
			}
		}
	}
	return found
}

func (s *state) report(sup supply, o observation) view.ShadowReport {
	doc := view.ShadowReport{SchemaVersion: view.SchemaVersion, AsOf: s.fabric.asOf, Rules: []view.ShadowRule{}}
	listed := map[view.ShadowDifference]bool{}
	for _, x := range s.rules {
		part := s.reportRule(x, sup, o)
		doc.Rules = append(doc.Rules, part)
		for _, d := range part.Differences {
			listed[d] = true
		}
	}
	for _, t := range s.orphans() {
		if s.isOwn(t) && s.matters(t) {
			doc.Deleted = append(doc.Deleted, s.title(t))
		}
	}
	for _, m := range s.fabric.watching() {
		b := o.backlogs[m.Site]
		rest := filter(b.differences, func(d view.ShadowDifference) bool { return !listed[d] })
		if s.fabric.below[m.Site] {
			doc.Others = append(doc.Others, rest...)
			continue
		}
		doc.Headquarters = append(doc.Headquarters, rest...)
		if text := doubt(m); text != "" {
			doc.Notes = append(doc.Notes, text)
		}
		if b.partial {
			doc.Notes = append(doc.Notes, m.Site+" has more differences than it reports")
		}
	}
	return doc
}

func (s *state) reportRule(x harborRule, sup supply, o observation) view.ShadowRule {
	out := view.ShadowRule{
		Rule:         x.policy.Name,
		Enabled:      x.enabled(),
		Replaced:     s.replaced(x),
		Repositories: rules.Repositories(x.policy),
		Destination:  x.destination,
		Sites:        append([]string{}, x.sites...),
		Differences:  o.selected(x),
		Partial:      slices.ContainsFunc(x.sites, func(site string) bool { return o.backlogs[site].partial }),
	}
	r := s.review(x, sup)
	out.Unfinished = x.noted() && !out.Replaced && !out.Enabled
	if out.Unfinished {
		r.note("nobody delivers these images: run the cutover again, or undo it")
	}
	r.checkBoth()
	r.checkHolds()
	if x.ByLabel() && len(out.Differences) > 0 {
		out.Differences = r.withLabels(out.Differences, o.labels)
	}
	out.Notes = r.notes
	out.Unknown = r.unseen
	equal := len(out.Sites) > 0 && len(out.Differences) == 0 && !out.Partial && !out.Unknown
	out.Failures = failedRuns(o.runs[x.policy.ID], equal)
	return out
}

// withLabels removes the differences whose labels the rule does not select. It notes where labels are unknown.
func (r *review) withLabels(all []view.ShadowDifference, known map[image]labels) []view.ShadowDifference {
	if r.rule.policy.Pulls() {
		r.note("labels were not compared, since they are in another Harbor")
		return all
	}
	missing := 0
	all = slices.DeleteFunc(all, func(d view.ShadowDifference) bool {
		l := known[r.rule.imageOf(d)]
		if l.missing {
			missing++
		}
		return !l.missing && !r.rule.Labels(l.names)
	})
	if missing > 0 {
		r.note("this Harbor does not have %d of the images below, so their labels were not compared", missing)
	}
	return all
}

// failedRuns returns the runs that have failed. repaired means that the destination lacks nothing now.
func failedRuns(runs []harbor.Execution, repaired bool) []view.FailedRun {
	failed := []view.FailedRun{}
	for _, e := range runs {
		switch {
		case e.Status == "Failed":
			failed = append(failed, view.FailedRun{
				Started:  e.Started,
				Tasks:    e.Total,
				Failed:   e.Failed,
				Message:  e.Message,
				Repaired: repaired,
			})
		case e.Status == "Succeed" && e.Trigger != harbor.TriggerEvent: // it sent all that was missing, not one push
			repaired = true
		}
	}
	return failed
}
