package diagnose

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// checkPulls lists the reasons for which the registry refuses to serve pending refs because of a pull rule,
// such as Harbor's rule against vulnerable images. The check fails if the delivery of such a ref has failed,
// and is a warning otherwise. It returns nil if there are no such refs.
func (d *Doctor) checkPulls() []Check {
	var (
		reasons     []string
		fix         string // the fix for the last listed reason
		numUnlisted int    // the refs whose reason did not fit into the list
		hasFailed   bool
	)

	pending, _ := d.Refs.PendingRefs()
	for p := range pending {
		if !causes.IsPullRule(p.GetTrouble()) {
			continue
		}
		if p.GetState() == refs.Failed {
			hasFailed = true
		}

		reason := causes.Reason(p).GetText()
		switch {
		case slices.Contains(reasons, reason):
			// Several refs can have the same reason, which is listed only once.
		case len(reasons) < overview.MaxPushesNamed:
			reasons = append(reasons, reason)
			fix = p.GetTrouble().GetMend()
		default:
			numUnlisted++
		}
	}
	if len(reasons) == 0 {
		return nil
	}

	if numUnlisted > 0 {
		reasons = append(reasons, fmt.Sprintf("%d more", numUnlisted))
	}
	check := Warn("pulls", strings.Join(reasons, "; "), fix).withCause(cause.PullRule)
	if hasFailed {
		check.State = CheckFail
	}
	return []Check{check}
}

// checkPullsBelow warns about each site below this group that reports pulls refused by a rule. Only the leader
// has the reports of these sites.
func (d *Doctor) checkPullsBelow() (out []Check) {
	for _, h := range d.Node.Health().Sites {
		if t := h.GetTrouble(); h.GetGroup() != d.Config.Group && causes.IsPullRule(t) {
			out = append(out, Warn("pulls at "+h.GetSite(), t.GetSummary(), t.GetMend()))
		}
	}
	return out
}

// maxProjectsAsked limits the number of projects whose rules checkRescans requests.
const maxProjectsAsked = 20

// checkRescans warns about projects in which Harbor scans an image again, and refuses pulls until the scan ends.
// That happens after each move of a tag, and after the end of a hold, which is an extra tag that protects a staged
// image from garbage collection.
//
// A project is affected if it has two settings: pulls require a scan report, and images are scanned on push.
func (d *Doctor) checkRescans(ctx context.Context) []Check {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()

	requiresScans, rescanningProjects := d.readScanRules(ctx)
	if !requiresScans {
		return nil
	}
	checks := d.checkScansOfHolds(ctx)

	// Headquarters gets no warning, because it needs the scan on push for the images that people push there.
	if len(rescanningProjects) == 0 || d.Config.Headquarters() {
		return checks
	}
	return append(checks, Warn("registry: scan on push",
		fmt.Sprintf("in %s (%s), Harbor scans an image again when a tag moves to it, and refuses pulls until that scan ends",
			phrase.Count(len(rescanningProjects), "project"), strings.Join(rescanningProjects, ", ")),
		`turn off "Automatically scan images on push" there; the agent asks for the scans that are missing`))
}

// readScanRules reads the rules of the projects that have held images. requiresScans reports whether any of them
// requires a scan report for pulls. rescanningProjects lists those that, in addition, scan on push. A project whose
// rules can't be read is skipped.
func (d *Doctor) readScanRules(ctx context.Context) (requiresScans bool, rescanningProjects []string) {
	asked := map[string]bool{}

	// Marked yields only the unusual records, which include those of staged images.
	for rec := range d.Desired.Catalog().Marked() {
		if len(asked) == maxProjectsAsked {
			break
		}
		project := d.Explainer.ProjectHere(rec.GetRepository())
		if asked[project] || !desired.HoldsContent(rec) {
			continue
		}
		asked[project] = true

		rules, err := d.Registry.PullRules(ctx, rec.GetRepository())
		if err != nil || !rules.Scanned {
			continue
		}
		requiresScans = true
		if rules.ScanOnPush {
			rescanningProjects = append(rescanningProjects, project)
		}
	}
	return requiresScans, rescanningProjects
}

// checkScansOfHolds warns if Harbor scans the copies of images in registry.HeldRepository.
func (d *Doctor) checkScansOfHolds(ctx context.Context) []Check {
	rules, err := d.Registry.PullRules(ctx, registry.HeldRepository)
	if err != nil || !rules.ScanOnPush {
		return nil // checkHolds reports a project that can't be read
	}
	return []Check{Warn("registry: scans of holds",
		"Harbor scans held images, and discards the result when a hold ends. It then refuses the image in each project that "+
			"prevents vulnerable images",
		`turn off "Automatically scan images on push" in the project `+d.Explainer.ProjectHere(registry.HeldRepository))}
}
