package tagrules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// These are examples of the tags that fanout adds: a pin publishes an image by its digest, a hold protects an
// image from garbage collection, and a marker reveals a wiped registry. The checks match the examples against
// the patterns of rules.
var (
	pinPrefix = catalog.PinRef("", "").Tag // without a digest, only the prefix of the tag remains
	pinTag    = pinPrefix + strings.Repeat("0a", 32)
	holdTag   = registry.HoldPrefix + strings.Repeat("0a", 6)
	markerTag = "site-" + strings.Repeat("0a", 8)
)

// repoChecker checks one repository at a site against the rules that apply to it. A check that finds no
// problem returns the zero Finding.
//
// Harbor deletes each image that no retention rule retains, so one more rule can only save images. Most checks
// compare how many images the rules retain (retainedCount) with how many the site must have. The second number
// depends on two keys of the agent's configuration:
//   - subscribe.keep is the number of newest images that the site keeps of a repository. 0 means all of them.
//   - drift.deleted is the agent's reaction when a tag is deleted in its registry: it delivers the image again,
//     which is the default, or it only reports that ("report"), or it allows it ("accept").
type repoChecker struct {
	cfg        *config.Config
	Repository // what the site keeps in the repository, such as its Images, of which the newest is first

	retention, immutable []rule // the rules that apply to the repository
}

// keptCount returns how many of the newest images the site keeps, or unlimited if it keeps all of them.
func (c repoChecker) keptCount() int {
	if keep := c.cfg.Subscribe.Keep; keep > 0 {
		return keep
	}
	return unlimited
}

// acceptsDeletions reports whether the agent lets a tag stay deleted.
func (c repoChecker) acceptsDeletions() bool { return c.cfg.Drift.Deleted == "accept" }

// runChecks returns the results of all checks, including zero Findings.
func (c repoChecker) runChecks() []Finding {
	if c.Own { // one of fanout's own repositories
		return c.checkOwnRepository()
	}
	return []Finding{
		c.checkDeletesRequired(),
		c.checkRetainsTooFew(),
		c.checkDeletesNewest(),
		c.checkOwnTagsRetained(),
		c.checkPinsDisplaceNewest(),
		c.checkCountsUntagged(),
		c.checkKeepsUntagged(),
		c.checkOwnTagsImmutable(),
		c.checkUserTagsImmutable(),
	}
}

// retainedCount returns how many of the newest images the rules retain, for images with the given tags. It
// returns unlimited if such an image is always safe, and 0 if no rule is sure to retain it.
//
// For example, a rule that retains the 10 most recently pushed artifacts gives 10. It gives only 5 if it also
// selects an SBOM of each image. A rule that retains by age or by pulls gives 0.
func (c repoChecker) retainedCount(tags ...string) (n int) {
	_, isImmutable := findSelecting(c.immutable, tags...)
	if isImmutable || len(c.retention) == 0 {
		return unlimited
	}

	for _, r := range c.retention {
		if !r.selects(tags...) {
			continue
		}
		switch r.template {
		case templateAlways:
			return unlimited
		case templateLatestPushed:
			n = max(n, r.amount/c.artifactsPerImage(r))
		}
	}
	return n
}

// canDelete reports whether retention can ever delete an image that has only the given tag.
func (c repoChecker) canDelete(tag string) bool { return c.retainedCount(tag) < unlimited }

// artifactsPerImage returns how many artifacts a rule counts for one image: the image itself, and each of its
// attestations and SBOMs that the rule selects. c.Attached has the tags of those.
func (c repoChecker) artifactsPerImage(r rule) int {
	n := 1
	for _, tag := range c.Attached {
		if r.selects(tag) {
			n++
		}
	}
	return n
}

// retainedCountWithAttached is like retainedCount, but the image only counts as safe if its attestations and
// SBOMs are safe, too.
func (c repoChecker) retainedCountWithAttached(tags []string) int {
	n := c.retainedCount(tags...)
	for _, tag := range c.Attached {
		n = min(n, c.retainedCount(tag))
	}
	return n
}

// attachedNote returns the end of a problem's text that explains why a rule retains fewer images than its
// number suggests. It returns "" if the images have no attestations or SBOMs.
func (c repoChecker) attachedNote() string {
	if len(c.Attached) == 0 {
		return ""
	}
	return "; Harbor takes each of cosign's tags .att and .sbom for an artifact of its own"
}

// minRetainedCount returns how many of the newest images are safe from retention, whichever of the
// repository's tags they have. It returns unlimited if the repository has no images.
func (c repoChecker) minRetainedCount() int {
	n := unlimited
	for _, tags := range c.Images {
		n = min(n, c.retainedCountWithAttached(tags))
	}
	return n
}

// deletingRule returns the retention rule that a finding names as the cause of a deletion. It prefers a rule
// that does not retain always. The repository must have a retention rule.
func (c repoChecker) deletingRule() rule {
	hasLimit := func(r rule) bool { return r.template != templateAlways }
	if r, found := findRule(c.retention, hasLimit); found {
		return r
	}
	return c.retention[0]
}

// ruleRetainingNewest returns a rule to suggest to the user, which retains the n newest images. It selects the
// same repositories as an existing rule, since Harbor would begin to delete images in any additional
// repository.
func (c repoChecker) ruleRetainingNewest(n int) rule {
	return rule{
		template:     templateLatestPushed,
		amount:       n * (1 + len(c.Attached)),
		repositories: c.deletingRule().repositories,
		tags:         selector{pattern: ownPattern, excludes: true},
	}
}

// checkOwnRepository finds the rules that delete the holds or the marker in one of fanout's own repositories,
// or make their tags immutable.
func (c repoChecker) checkOwnRepository() (out []Finding) {
	const fix = ", or let it exclude fanout's own repositories held, marker and doctor"
	if c.canDelete(holdTag) || c.canDelete(markerTag) {
		out = append(out, Finding{
			Fix: "delete the retention rule" + fix,
			Problem: fmt.Sprintf(
				"the rule %s deletes what fanout holds for rollbacks, undo and pins, or its marker", c.deletingRule()),
		})
	}

	if r, found := findSelecting(c.immutable, holdTag, markerTag); found {
		out = append(out, Finding{
			Fix: "delete the rule for immutable tags" + fix,
			Problem: fmt.Sprintf(
				"the rule %s prevents fanout from releasing what it holds, or from moving its marker", r),
		})
	}
	return out
}

// checkDeletesRequired finds a rule that deletes images which the site must have. After each run of the rule,
// the agent would deliver the images again, or report them as drift.
func (c repoChecker) checkDeletesRequired() Finding {
	if c.cfg.Headquarters() || c.acceptsDeletions() {
		return Finding{}
	}
	retained := c.minRetainedCount()
	if retained >= c.keptCount() {
		return Finding{}
	}

	consequence := "delivers them again"
	if c.cfg.Drift.Deleted == "report" {
		consequence = "reports them as drift"
	}
	return Finding{
		Fix: c.deletesRequiredFix(retained),
		Problem: fmt.Sprintf(
			"the rule %s deletes images that this site must have, and after each run the agent %s%s", c.deletingRule(), consequence,
			c.attachedNote()),
	}
}

// deletesRequiredFix returns the fix for checkDeletesRequired. retained is the number of images that are safe.
func (c repoChecker) deletesRequiredFix(retained int) string {
	if keep := c.cfg.Subscribe.Keep; keep > 0 {
		return "delete the rule, since subscribe.keep already removes old images, or add the rule " +
			c.ruleRetainingNewest(keep).describeAsNew()
	}

	fix := "set drift.deleted: accept in the agent's configuration"
	if retained > 0 {
		fix += fmt.Sprintf(", or subscribe.keep: %d", retained)
	}
	return fix
}

// checkRetainsTooFew finds a rule that retains fewer images than subscribe.keep asks for, at a site that
// accepts deletions.
func (c repoChecker) checkRetainsTooFew() Finding {
	keep := c.cfg.Subscribe.Keep
	if !c.acceptsDeletions() || c.minRetainedCount() >= keep {
		return Finding{}
	}
	return Finding{
		Problem: fmt.Sprintf("the rule %s can retain fewer than the %d images of subscribe.keep%s", c.deletingRule(), keep,
			c.attachedNote()),
		Fix: "lower subscribe.keep, or add the rule " + c.ruleRetainingNewest(keep).describeAsNew(),
	}
}

// checkDeletesNewest finds a rule that can delete the newest image, because it retains by age or by pulls, or
// only retains other tags.
func (c repoChecker) checkDeletesNewest() Finding {
	if len(c.Images) == 0 {
		return Finding{}
	}
	if c.cfg.Subscribe.Keep > 0 {
		return Finding{} // checkDeletesRequired or checkRetainsTooFew reports the rule
	}
	if newest := c.Images[0]; c.retainedCountWithAttached(newest) > 0 {
		return Finding{}
	}

	consequence := c.consequenceOfDeletion()
	return Finding{
		Fix: "add the rule " + c.ruleRetainingNewest(1).describeAsNew(),
		Problem: fmt.Sprintf(
			"the rule %s can delete the newest image of a repository, and then %s%s", c.deletingRule(), consequence, c.attachedNote()),
	}
}

// consequenceOfDeletion describes what happens after a rule has deleted the newest image at this site.
func (c repoChecker) consequenceOfDeletion() string {
	if !c.cfg.Headquarters() {
		return "the agent delivers it again after each run"
	}
	if c.cfg.Publish.Deletes == "propagate" {
		return "the deletion is propagated to all sites"
	}
	return "new sites do not get it"
}

// ownTags returns examples of the tags that fanout may add to the repository. They always include a pin,
// because any repository can get one later.
func (c repoChecker) ownTags() []string {
	if c.Holds {
		return []string{pinTag, holdTag}
	}
	return []string{pinTag}
}

// ownPattern matches all tags of fanout. A rule can have only one pattern, so the suggested rules use this
// one, which also covers holds that are added later.
const ownPattern = "fanout-*"

// ownTagsFinding returns a finding about the rule r and the tags of pins and holds. effect is what the rule
// does to these tags, such as "can delete".
func (c repoChecker) ownTagsFinding(r rule, effect, fix string) Finding {
	tags := pinPrefix + "* of pinned digests"
	if c.Holds {
		tags = registry.HoldPrefix + "* of held images, and " + tags
	}
	return Finding{
		Problem: fmt.Sprintf("the rule %s %s the tags %s", r, effect, tags),
		Fix:     fix,
		Latent:  !c.Pins && !c.Holds, // the rule does no harm until the repository has such tags
	}
}

// checkOwnTagsRetained finds two harmful effects of retention rules on pins and holds, and reports both in one
// finding. A rule may count these tags among the images that it retains, so that fewer of the users' images
// stay. Or the rules may delete these tags.
func (c repoChecker) checkOwnTagsRetained() Finding {
	countsOwnTags := func(r rule) bool { return r.retainsByCount() && r.selects(c.ownTags()...) }
	countingRule, found := findRule(c.retention, countsOwnTags)
	displacesImages := found && c.minRetainedCount() < unlimited
	deletesOwnTags := slices.ContainsFunc(c.ownTags(), c.canDelete)

	var blamedRule rule
	switch {
	case displacesImages:
		blamedRule = countingRule
	case deletesOwnTags:
		blamedRule = c.deletingRule()
	default:
		return Finding{}
	}

	var effects, fixes []string
	if displacesImages {
		effects = append(effects, "counts")
		fixes = append(fixes, "let that rule exclude the tags "+ownPattern+" with "+untaggedBox+" ticked")
	}
	if deletesOwnTags {
		effects = append(effects, "can delete")
		retainingRule := rule{template: templateAlways, repositories: blamedRule.repositories, tags: selector{pattern: ownPattern}}
		fixes = append(fixes, "add the rule "+retainingRule.describeAsNew())
	}
	return c.ownTagsFinding(blamedRule, strings.Join(effects, " and "), strings.Join(fixes, ", and "))
}

// checkPinsDisplaceNewest finds a rule that deletes the newest image because older images were pinned after its push.
// Harbor dates an image by its newest tag, so the pinned images use up the number that the rule retains. A
// rule can't exclude a pinned image that also has other tags, so the fix is a higher number.
func (c repoChecker) checkPinsDisplaceNewest() Finding {
	if len(c.Images) == 0 {
		return Finding{}
	}
	retained := c.retainedCount(c.Images[0]...)
	if retained == 0 {
		return Finding{} // the newest image is unsafe even without pins, and other checks report that
	}
	// Redated is the number of older images that were pinned after the push of the newest one.
	if retained > c.Redated {
		return Finding{}
	}

	blamedRule := c.deletingRule()
	neededArtifacts := (retained + c.Redated) * c.artifactsPerImage(blamedRule)
	return Finding{
		Problem: fmt.Sprintf("Harbor dates an image by its newest tag, so the rule %s takes %s of %s for newer than the "+
			"newest release", blamedRule, phrase.Count(c.Redated, "pinned image"), c.Name),
		Fix: fmt.Sprintf("let the rule retain %d artifacts", neededArtifacts),
	}
}

// checkCountsUntagged finds a rule that counts untagged artifacts, so that they displace tagged images. There
// can be any number of such artifacts.
func (c repoChecker) checkCountsUntagged() Finding {
	if !c.Untagged {
		return Finding{} // no image of the repository loses its last tag
	}
	r, found := findRule(c.retention, countsUntagged)
	if !found {
		return Finding{}
	}

	// Untagged artifacts must not displace an image that the site keeps, and that is safe without them.
	mustStay := min(c.minRetainedCount(), c.keptCount())
	if c.floodedWithUntagged().minRetainedCount() >= mustStay {
		return Finding{}
	}

	return Finding{
		Fix: r.omitUntaggedFix(),
		Problem: fmt.Sprintf("the rule %s also counts untagged artifacts, so it "+
			"deletes releases to retain the images that a moving tag has left", r),
	}
}

// countsUntagged reports whether untagged artifacts count among the most recently pushed ones that a rule retains.
func countsUntagged(r rule) bool { return r.template == templateLatestPushed && r.untagged }

// floodedWithUntagged returns a copy of c for the worst case, in which untagged artifacts use up the number of
// each rule that counts them. Such a rule then retains at most the newest image.
func (c repoChecker) floodedWithUntagged() repoChecker {
	flooded := c
	flooded.retention = slices.Clone(c.retention)
	for i, r := range c.retention {
		if countsUntagged(r) {
			flooded.retention[i].amount = min(r.amount, c.artifactsPerImage(r))
		}
	}
	return flooded
}

// checkKeepsUntagged finds a rule that is meant for fanout's tags, but also retains all untagged artifacts.
func (c repoChecker) checkKeepsUntagged() Finding {
	r, found := findRule(c.retention, func(r rule) bool {
		isForOwnTags := !r.tags.excludes && strings.HasPrefix(r.tags.pattern, "fanout-")
		return r.template == templateAlways && r.untagged && isForOwnTags
	})
	if !found {
		return Finding{}
	}
	return Finding{
		Fix:     r.omitUntaggedFix(),
		Problem: fmt.Sprintf("the rule %s also retains every untagged image forever", r),
	}
}

// checkOwnTagsImmutable finds a rule for immutable tags that prevents the agent from removing pins and holds.
func (c repoChecker) checkOwnTagsImmutable() Finding {
	r, found := findSelecting(c.immutable, c.ownTags()...)
	if !found {
		return Finding{}
	}
	return c.ownTagsFinding(r, "prevents the agent from removing", "let the rule for immutable tags exclude "+ownPattern)
}

// checkUserTagsImmutable finds a rule for immutable tags that prevents the agent from moving or deleting the
// users' tags. A blocked move is reported first. If there is none, checkDeletionsBlocked decides.
func (c repoChecker) checkUserTagsImmutable() Finding {
	// The agent moves tags at every site below headquarters, and at headquarters only in staged repositories.
	// In the other repositories of headquarters, the rule only refuses the user's own push, which is no
	// finding.
	agentMovesTags := c.Staged || !c.cfg.Headquarters()
	r, found := findSelecting(c.immutable, c.Moving...)
	if found && agentMovesTags {
		tag := c.Moving[slices.IndexFunc(c.Moving, r.tags.selects)]
		return Finding{
			Problem: fmt.Sprintf("the rule %s prevents the agent from moving tags such as %s", r, tag),
			Fix:     "let the rule exclude the tags that move, unless they are also immutable at headquarters",
		}
	}

	return c.checkDeletionsBlocked()
}

// checkDeletionsBlocked finds a rule for immutable tags that blocks the deletion of a user's tag: by a rollback,
// by subscribe.keep or by a purge.
func (c repoChecker) checkDeletionsBlocked() Finding {
	tags := slices.Concat(c.Images...)
	r, found := findSelecting(c.immutable, tags...)
	switch {
	case !found:
		return Finding{}
	case c.Staged && !c.cfg.Headquarters():
		return Finding{
			Problem: fmt.Sprintf("the rule %s blocks rollbacks, which delete the tags of the new release", r),
			Fix:     "let the rule exclude repositories with staged delivery, and make their tags immutable at headquarters only",
		}
	case c.cfg.Subscribe.Keep > 0:
		return Finding{
			Problem: fmt.Sprintf("the rule %s prevents subscribe.keep from removing old images", r),
			Fix:     "delete the rule here, and make the tags immutable at headquarters only",
		}
	}
	return Finding{
		Problem: fmt.Sprintf("the rule %s blocks unpublish and purges", r),
		Fix:     "disable the rule until they are done",
		Latent:  true,
	}
}
