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
	var texts []string
	check := Warn("pulls", "", "").withCause(cause.PullRule) // The detail and the fix are filled in below.
	numReasons := 0

	pending, _ := d.Refs.PendingRefs()
	for p := range pending {
		if !causes.IsPullRule(p.GetTrouble()) {
			continue
		}
		if p.GetState() == refs.Failed {
			check.State = CheckFail
		}

		// Several refs can have the same reason, which is listed only once.
		text := causes.Reason(p).GetText()
		if !slices.Contains(texts, text) {
			numReasons++
			if numReasons <= overview.MaxPushesNamed {
				texts = append(texts, text)
				check.Fix = p.GetTrouble().GetMend()
			}
		}
	}
	if numReasons == 0 {
		return nil
	}

	if numReasons > len(texts) {
		texts = append(texts, fmt.Sprintf("%d more", numReasons-len(texts)))
	}
	check.Detail = strings.Join(texts, "; ")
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

// checkRescans warns about projects with staged releases in which Harbor scans an image again, and refuses
// pulls until the scan ends. That happens after each move of a tag, or after the end of a hold.
//
// A project is affected if it has two settings: pulls require a scan report (rules.Scanned), and images are
// scanned on push (rules.ScanOnPush).
func (d *Doctor) checkRescans(ctx context.Context) (checks []Check) {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()

	var rescanningProjects []string
	needsScanReports := false
	asked := map[string]bool{}

	// Marked yields only the unusual records, which include those of staged images.
	for rec := range d.Desired.Catalog().Marked() {
		project := d.Explainer.ProjectHere(rec.GetRepository())
		if asked[project] || !desired.HoldsContent(rec) || len(asked) == maxProjectsAsked {
			continue
		}
		asked[project] = true
		rules, err := d.Registry.PullRules(ctx, rec.GetRepository())
		if err != nil || !rules.Scanned {
			continue
		}
		needsScanReports = true
		if rules.ScanOnPush {
			rescanningProjects = append(rescanningProjects, project)
		}
	}

	if needsScanReports {
		checks = d.checkScansOfHolds(ctx)
	}

	// Headquarters gets no warning, because it needs the scan on push for the images that people push there.
	if len(rescanningProjects) == 0 || d.Config.Headquarters() {
		return checks
	}
	return append(checks, Warn("registry: scan on push",
		fmt.Sprintf("in %s (%s), Harbor scans an image again when a tag moves to it, and refuses pulls until that scan ends",
			phrase.Count(len(rescanningProjects), "project"), strings.Join(rescanningProjects, ", ")),
		`turn off "Automatically scan images on push" there; the agent asks for the scans that are missing`))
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
