// Package tagrules finds the rules of a Harbor for tag retention and immutable tags that work against fanout, and
// says what to change. "fanoutctl harbor setup" and "fanoutctl doctor" both use it.
//
// Harbor applies retention to each repository that a rule names. There it deletes every image that no rule retains
// and that has no immutable tag. An image is as new as its newest tag. Untagged artifacts count like images, and so do
// cosign's attestations and SBOMs. Signatures do not.
package tagrules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Examples of the tags that fanout adds.
var (
	pinPrefix = catalog.PinRef("", "").Tag
	pinTag    = pinPrefix + strings.Repeat("0a", 32)
	holdTag   = registry.HoldPrefix + strings.Repeat("0a", 6)
	markerTag = "site-" + strings.Repeat("0a", 8)
)

// Project is a project of Harbor, and what fanout keeps in it.
type Project struct {
	Name                 string
	Retention, Immutable []harbor.TagRule
	// Repositories are those that fanout uses; none: they are not known, and may be any.
	Repositories []Repository
}

// Repository is what a site keeps in a repository.
type Repository struct {
	// Name is without the project.
	Name string
	// Own means that it is fanout's own, so that nothing else here matters.
	Own bool
	// Images has the tags of each image, without fanout's own tags. The newest image is first.
	Images [][]string
	// Moving are tags that have had several images.
	Moving []string
	// Untagged means that images lose their last tag when it moves, and stay as untagged artifacts.
	Untagged bool
	// Attached are the tags of cosign's attestations and SBOMs that one image can have. Harbor counts each as an artifact.
	Attached []string
	// Staged means that a rollback may move or delete its tags.
	Staged bool
	// Pins and Holds report whether it has tags of that kind.
	Pins, Holds bool
	// Redated is the number of older images that have a tag, and were pinned after the newest one was pushed.
	Redated int
	// Describe, if set, fills in all fields but Name, Own and Holds. It is called only if a rule applies to the repository.
	// If it returns false, the repository is not judged.
	Describe func(*Repository) bool
}

// Finding is something that works against fanout.
type Finding struct {
	Projects     []string
	Problem, Fix string
	// Latent means that it does no harm until somebody pins or purges an image.
	Latent bool
}

// Where names the projects.
func (f Finding) Where() string {
	if len(f.Projects) == 1 {
		return "project " + f.Projects[0]
	}
	return "projects " + phrase.List(f.Projects, 10)
}

// Evaluate returns what works against the agent with a configuration. Projects with the same problem share a finding.
func Evaluate(cfg *config.Config, projects []Project) (findings []Finding) {
	type key struct {
		problem, fix string
		latent       bool
	}
	index := map[key]int{}
	for _, p := range projects {
		for _, f := range evaluateProject(cfg, p) {
			k := key{f.Problem, f.Fix, f.Latent}
			if _, known := index[k]; !known {
				index[k] = len(findings)
				findings = append(findings, f)
			}
			same := &findings[index[k]]
			same.Projects = append(same.Projects, p.Name)
		}
	}
	return findings
}

// evaluateProject returns one finding for each change that a project needs, however many repositories need it.
func evaluateProject(cfg *config.Config, p Project) (findings []Finding) {
	repositories := p.Repositories
	if len(repositories) == 0 {
		repositories = exampleRepositories(p)
	}
	for _, repo := range repositories {
		checker := repoChecker{cfg, repo, rulesFor(p.Retention, repo.Name), rulesFor(p.Immutable, repo.Name)}
		if repo.Describe != nil && (len(checker.retention)+len(checker.immutable) == 0 || !repo.Describe(&checker.Repository)) {
			continue
		}
		for _, f := range checker.runChecks() {
			switch i := slices.IndexFunc(findings, func(g Finding) bool { return g.Fix == f.Fix }); {
			case f.Problem == "":
			case i < 0:
				findings = append(findings, f)
			case findings[i].Latent:
				findings[i] = f
			}
		}
	}
	return findings
}

// exampleRepositories returns a repository for each rule of a project. Its newest image has a tag for each retention rule, as
// the authors of the rules must expect.
func exampleRepositories(p Project) (out []Repository) {
	for _, r := range slices.Concat(p.Retention, p.Immutable) {
		name := selectorOf(r.Scope["repository"]).example()
		newest := []string{"1.0"}
		for _, r := range rulesFor(p.Retention, name) {
			if tag := r.tags.example(); !strings.HasPrefix(tag, "fanout-") && r.template != templateAlways {
				newest = append(newest, tag)
			}
		}
		out = append(out, Repository{
			Name:     name,
			Images:   [][]string{newest},
			Moving:   []string{"latest"},
			Untagged: true,
		})
	}
	return out
}

// repoChecker is a repository at a site, with the rules that apply to it. Its checks return the zero Finding if all
// is well.
type repoChecker struct {
	cfg *config.Config
	Repository
	retention, immutable []rule
}

func (c repoChecker) runChecks() []Finding {
	if c.Own {
		return c.checkOwnRepository()
	}
	return []Finding{c.checkDeletesRequired(), c.checkRetainsTooFew(), c.checkDeletesNewest(), c.checkOwnTagsRetained(), c.checkRedated(),
		c.checkCountsUntagged(), c.checkKeepsUntagged(), c.checkOwnTagsImmutable(), c.checkUserTagsImmutable()}
}

// retainedCount returns among how many of the newest images an image with some tags must be, to be safe from retention.
func (c repoChecker) retainedCount(tags ...string) (n int) {
	if _, immutable := findSelecting(c.immutable, tags...); immutable || len(c.retention) == 0 {
		return unlimited
	}
	for _, r := range c.retention {
		switch {
		case !r.selects(tags...):
		case r.template == templateAlways:
			return unlimited
		case r.template == templateLatestPushed:
			n = max(n, r.amount/c.artifactsPerImage(r))
		}
	}
	return n
}

// artifactsPerImage returns how many of a rule's places one image can take, with its attestations.
func (c repoChecker) artifactsPerImage(r rule) int {
	n := 1
	for _, tag := range c.Attached {
		if r.selects(tag) {
			n++
		}
	}
	return n
}

// retainedCountWithAttached is retained for an image together with its attestations.
func (c repoChecker) retainedCountWithAttached(tags []string) int {
	n := c.retainedCount(tags...)
	for _, tag := range c.Attached {
		n = min(n, c.retainedCount(tag))
	}
	return n
}

// attachedNote explains why a rule retains fewer images than its number says, or is empty.
func (c repoChecker) attachedNote() string {
	if len(c.Attached) == 0 {
		return ""
	}
	return "; Harbor takes each of cosign's tags .att and .sbom for an artifact of its own"
}

// minRetainedCount returns how many of the newest images are safe from retention, whichever tags they have.
func (c repoChecker) minRetainedCount() int {
	n := unlimited
	for _, tags := range c.Images {
		n = min(n, c.retainedCountWithAttached(tags))
	}
	return n
}

// deletingRule returns the retention rule that a finding names: one that does not retain always, if there is one.
func (c repoChecker) deletingRule() rule {
	if r, found := findRule(c.retention, func(r rule) bool { return r.template != templateAlways }); found {
		return r
	}
	return c.retention[0]
}

// ruleRetainingNewest returns a rule that retains a number of the newest images. It must name no further repositories, since Harbor
// would begin to delete in them.
func (c repoChecker) ruleRetainingNewest(n int) rule {
	return rule{
		template:     templateLatestPushed,
		amount:       n * (1 + len(c.Attached)),
		repositories: c.deletingRule().repositories,
		tags:         selector{ownPattern, true},
	}
}

func (c repoChecker) checkOwnRepository() (out []Finding) {
	const fix = ", or let it exclude fanout's own repositories held, marker and doctor"
	if min(c.retainedCount(holdTag), c.retainedCount(markerTag)) < unlimited {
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

// checkDeletesRequired finds a rule that deletes what the site restores or reports.
func (c repoChecker) checkDeletesRequired() Finding {
	retained := c.minRetainedCount()
	keep := c.cfg.Subscribe.Keep
	drift := c.cfg.Drift.Deleted
	if c.cfg.Headquarters() || drift == "accept" || retained == unlimited || keep > 0 && retained >= keep {
		return Finding{}
	}
	consequence := "delivers them again"
	fix := "set drift.deleted: accept in the agent's configuration"
	if drift == "report" {
		consequence = "reports them as drift"
	}
	if keep > 0 {
		fix = "delete the rule, since subscribe.keep already removes old images, or add the rule " + c.ruleRetainingNewest(keep).describeAsNew()
	} else if retained > 0 {
		fix += fmt.Sprintf(", or subscribe.keep: %d", retained)
	}
	return Finding{
		Fix: fix,
		Problem: fmt.Sprintf(
			"the rule %s deletes images that this site must have, and after each run the agent %s%s", c.deletingRule(), consequence,
			c.attachedNote()),
	}
}

// checkRetainsTooFew finds a rule that overrules subscribe.keep.
func (c repoChecker) checkRetainsTooFew() Finding {
	keep := c.cfg.Subscribe.Keep
	if c.cfg.Drift.Deleted != "accept" || c.minRetainedCount() >= keep {
		return Finding{}
	}
	return Finding{
		Problem: fmt.Sprintf("the rule %s can retain fewer than the %d images of subscribe.keep%s", c.deletingRule(), keep,
			c.attachedNote()),
		Fix: "lower subscribe.keep, or add the rule " + c.ruleRetainingNewest(keep).describeAsNew(),
	}
}

// checkDeletesNewest finds a rule by age, by pulls or for other tags, which can delete the newest image.
func (c repoChecker) checkDeletesNewest() Finding {
	// With subscribe.keep, another finding asks for a rule that retains more.
	if len(c.Images) == 0 || c.retainedCountWithAttached(c.Images[0]) > 0 || c.cfg.Subscribe.Keep > 0 {
		return Finding{}
	}
	consequence := "the agent delivers it again after each run"
	if c.cfg.Headquarters() {
		consequence = "new sites do not get it"
		if c.cfg.Publish.Deletes == "propagate" {
			consequence = "the deletion is propagated to all sites"
		}
	}
	return Finding{
		Fix: "add the rule " + c.ruleRetainingNewest(1).describeAsNew(),
		Problem: fmt.Sprintf(
			"the rule %s can delete the newest image of a repository, and then %s%s", c.deletingRule(), consequence, c.attachedNote()),
	}
}

// ownTags returns examples of fanout's tags that the repository has. If it has none, it can still get a pin.
func (c repoChecker) ownTags() []string {
	if c.Holds {
		return []string{pinTag, holdTag}
	}
	return []string{pinTag}
}

// ownPattern matches all tags of fanout. A rule can have only one pattern, so the advice also covers holds that come later.
const ownPattern = "fanout-*"

// ownTagsFinding returns a finding about ownTags. does is what a rule does to them.
func (c repoChecker) ownTagsFinding(r rule, effect, fix string) Finding {
	tags := pinPrefix + "* of pinned digests"
	if c.Holds {
		tags = registry.HoldPrefix + "* of held images, and " + tags
	}
	return Finding{Problem: fmt.Sprintf("the rule %s %s the tags %s", r, effect, tags), Fix: fix, Latent: !c.Pins && !c.Holds}
}

// checkOwnTagsRetained finds rules that delete pins and holds, or count them as releases.
func (c repoChecker) checkOwnTagsRetained() Finding {
	var effects, fixes []string
	r, counted := findRule(c.retention, func(r rule) bool { return r.retainsByCount() && r.selects(c.ownTags()...) })
	if counted && c.minRetainedCount() < unlimited {
		effects = append(effects, "counts")
		fixes = append(fixes,
			"let that rule exclude the tags "+ownPattern+" with "+untaggedBox+" ticked")
	}
	if slices.ContainsFunc(c.ownTags(), func(tag string) bool { return c.retainedCount(tag) < unlimited }) {
		if len(effects) == 0 {
			r = c.deletingRule()
		}
		effects = append(effects, "can delete")
		retainingRule := rule{template: templateAlways, repositories: r.repositories, tags: selector{pattern: ownPattern}}
		fixes = append(fixes, "add the rule "+retainingRule.describeAsNew())
	}
	if len(effects) == 0 {
		return Finding{}
	}
	return c.ownTagsFinding(r, strings.Join(effects, " and "), strings.Join(fixes, ", and "))
}

// checkRedated finds a rule for which pinned images fill all places. No rule can exclude them while they have other tags.
func (c repoChecker) checkRedated() Finding {
	if len(c.Images) == 0 {
		return Finding{}
	}
	n := c.retainedCount(c.Images[0]...)
	if n == 0 || n > c.Redated {
		return Finding{}
	}
	return Finding{
		Problem: fmt.Sprintf("Harbor dates an image by its newest tag, so the rule %s takes %s of %s for newer than the "+
			"newest release", c.deletingRule(), phrase.Count(c.Redated, "pinned image"), c.Name),
		Fix: fmt.Sprintf("let the rule retain %d artifacts", (n+c.Redated)*c.artifactsPerImage(c.deletingRule())),
	}
}

// checkCountsUntagged finds a rule in which untagged artifacts take the places of releases. There can be any number of them.
func (c repoChecker) checkCountsUntagged() Finding {
	countsUntagged := func(r rule) bool { return r.template == templateLatestPushed && r.untagged }
	r, found := findRule(c.retention, countsUntagged)
	if !found || !c.Untagged {
		return Finding{}
	}
	wanted := c.minRetainedCount()
	if keep := c.cfg.Subscribe.Keep; keep > 0 {
		wanted = min(wanted, keep)
	}
	worstCase := c
	worstCase.retention = slices.Clone(c.retention)
	for i, r := range worstCase.retention {
		if countsUntagged(r) {
			worstCase.retention[i].amount = min(r.amount, c.artifactsPerImage(r)) // only the newest image is safe
		}
	}
	if worstCase.minRetainedCount() >= wanted {
		return Finding{}
	}
	return Finding{
		Fix: r.omitUntaggedFix(),
		Problem: fmt.Sprintf("the rule %s also counts untagged artifacts, so it "+
			"deletes releases to retain the images that a moving tag has left", r),
	}
}

// checkKeepsUntagged finds a rule that is meant for fanout's tags, and retains all untagged artifacts, too.
func (c repoChecker) checkKeepsUntagged() Finding {
	r, found := findRule(c.retention, func(r rule) bool {
		return r.template == templateAlways && r.untagged && !r.tags.excludes && strings.HasPrefix(r.tags.pattern, "fanout-")
	})
	if !found {
		return Finding{}
	}
	return Finding{Fix: r.omitUntaggedFix(), Problem: fmt.Sprintf("the rule %s also retains every untagged image forever", r)}
}

// checkOwnTagsImmutable finds a rule under which pins and holds can't end.
func (c repoChecker) checkOwnTagsImmutable() Finding {
	r, found := findSelecting(c.immutable, c.ownTags()...)
	if !found {
		return Finding{}
	}
	return c.ownTagsFinding(r, "prevents the agent from removing", "let the rule for immutable tags exclude "+ownPattern)
}

// checkUserTagsImmutable finds a rule under which the agent can't move or delete the team's tags.
func (c repoChecker) checkUserTagsImmutable() Finding {
	r, found := findSelecting(c.immutable, c.Moving...)
	if found && (c.Staged || !c.cfg.Headquarters()) { // otherwise it only refuses the team's push
		tag := c.Moving[slices.IndexFunc(c.Moving, r.tags.selects)]
		return Finding{
			Problem: fmt.Sprintf("the rule %s prevents the agent from moving tags such as %s", r, tag),
			Fix:     "let the rule exclude the tags that move, unless they are also immutable at headquarters",
		}
	}
	tags := slices.Concat(c.Images...)
	switch r, found = findSelecting(c.immutable, tags...); {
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
