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

// Judge returns what works against the agent with a configuration. Projects with the same problem share a finding.
func Judge(cfg *config.Config, projects []Project) (out []Finding) {
	type key struct {
		problem, fix string
		latent       bool
	}
	index := map[key]int{}
	for _, p := range projects {
		for _, f := range judgeProject(cfg, p) {
			k := key{f.Problem, f.Fix, f.Latent}
			if _, known := index[k]; !known {
				index[k] = len(out)
				out = append(out, f)
			}
			same := &out[index[k]]
			same.Projects = append(same.Projects, p.Name)
		}
	}
	return out
}

// judgeProject returns one finding for each change that a project needs, however many repositories need it.
func judgeProject(cfg *config.Config, p Project) (out []Finding) {
	repositories := p.Repositories
	if len(repositories) == 0 {
		repositories = examples(p)
	}
	for _, repo := range repositories {
		c := repoCase{cfg, repo, rulesFor(p.Retention, repo.Name), rulesFor(p.Immutable, repo.Name)}
		if repo.Describe != nil && (len(c.retention)+len(c.immutable) == 0 || !repo.Describe(&c.Repository)) {
			continue
		}
		for _, f := range c.judge() {
			switch i := slices.IndexFunc(out, func(g Finding) bool { return g.Fix == f.Fix }); {
			case f.Problem == "":
			case i < 0:
				out = append(out, f)
			case out[i].Latent:
				out[i] = f
			}
		}
	}
	return out
}

// examples returns a repository for each rule of a project. Its newest image has a tag for each retention rule, as
// the authors of the rules must expect.
func examples(p Project) (out []Repository) {
	for _, r := range slices.Concat(p.Retention, p.Immutable) {
		name := selectorOf(r.Scope["repository"]).example()
		newest := []string{"1.0"}
		for _, r := range rulesFor(p.Retention, name) {
			if tag := r.tags.example(); !strings.HasPrefix(tag, "fanout-") && r.template != always {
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

// repoCase is a repository at a site, with the rules that apply to it. Its checks return the zero Finding if all
// is well.
type repoCase struct {
	cfg *config.Config
	Repository
	retention, immutable []rule
}

func (c repoCase) judge() []Finding {
	if c.Own {
		return c.own()
	}
	return []Finding{c.fights(), c.retainsTooFew(), c.losesNewest(), c.ownTagsRetained(), c.redated(),
		c.countsUntagged(), c.keepsUntagged(), c.ownTagsImmutable(), c.blocks()}
}

// retained returns among how many of the newest images an image with some tags must be, to be safe from retention.
func (c repoCase) retained(tags ...string) (n int) {
	if _, immutable := covering(c.immutable, tags...); immutable || len(c.retention) == 0 {
		return unlimited
	}
	for _, r := range c.retention {
		switch {
		case !r.selects(tags...):
		case r.template == always:
			return unlimited
		case r.template == latestPushed:
			n = max(n, r.n/c.places(r))
		}
	}
	return n
}

// places returns how many of a rule's places one image can take, with its attestations.
func (c repoCase) places(r rule) int {
	n := 1
	for _, tag := range c.Attached {
		if r.selects(tag) {
			n++
		}
	}
	return n
}

// whole is retained for an image together with its attestations.
func (c repoCase) whole(tags []string) int {
	n := c.retained(tags...)
	for _, tag := range c.Attached {
		n = min(n, c.retained(tag))
	}
	return n
}

// attachedNote explains why a rule retains fewer images than its number says, or is empty.
func (c repoCase) attachedNote() string {
	if len(c.Attached) == 0 {
		return ""
	}
	return "; Harbor takes each of cosign's tags .att and .sbom for an artifact of its own"
}

// allRetained returns how many of the newest images are safe from retention, whichever tags they have.
func (c repoCase) allRetained() int {
	n := unlimited
	for _, tags := range c.Images {
		n = min(n, c.whole(tags))
	}
	return n
}

// deleting returns the retention rule that a finding names: one that does not retain always, if there is one.
func (c repoCase) deleting() rule {
	if r, found := find(c.retention, func(r rule) bool { return r.template != always }); found {
		return r
	}
	return c.retention[0]
}

// newest returns a rule that retains a number of the newest images. It must name no further repositories, since Harbor
// would begin to delete in them.
func (c repoCase) newest(n int) rule {
	return rule{
		template:     latestPushed,
		n:            n * (1 + len(c.Attached)),
		repositories: c.deleting().repositories,
		tags:         selector{ownPattern, true},
	}
}

func (c repoCase) own() (out []Finding) {
	const fix = ", or let it exclude fanout's own repositories held, marker and doctor"
	if min(c.retained(holdTag), c.retained(markerTag)) < unlimited {
		out = append(out, Finding{
			Fix: "delete the retention rule" + fix,
			Problem: fmt.Sprintf(
				"the rule %s deletes what fanout holds for rollbacks, undo and pins, or its marker", c.deleting()),
		})
	}
	if r, found := covering(c.immutable, holdTag, markerTag); found {
		out = append(out, Finding{
			Fix: "delete the rule for immutable tags" + fix,
			Problem: fmt.Sprintf(
				"the rule %s prevents fanout from releasing what it holds, or from moving its marker", r),
		})
	}
	return out
}

// fights finds a rule that deletes what the site restores or reports.
func (c repoCase) fights() Finding {
	n := c.allRetained()
	keep := c.cfg.Subscribe.Keep
	drift := c.cfg.Drift.Deleted
	if c.cfg.Headquarters() || drift == "accept" || n == unlimited || keep > 0 && n >= keep {
		return Finding{}
	}
	then := "delivers them again"
	fix := "set drift.deleted: accept in the agent's configuration"
	if drift == "report" {
		then = "reports them as drift"
	}
	if keep > 0 {
		fix = "delete the rule, since subscribe.keep already removes old images, or add the rule " + c.newest(keep).advice()
	} else if n > 0 {
		fix += fmt.Sprintf(", or subscribe.keep: %d", n)
	}
	return Finding{
		Fix: fix,
		Problem: fmt.Sprintf(
			"the rule %s deletes images that this site must have, and after each run the agent %s%s", c.deleting(), then,
			c.attachedNote()),
	}
}

// retainsTooFew finds a rule that overrules subscribe.keep.
func (c repoCase) retainsTooFew() Finding {
	keep := c.cfg.Subscribe.Keep
	if c.cfg.Drift.Deleted != "accept" || c.allRetained() >= keep {
		return Finding{}
	}
	return Finding{
		Problem: fmt.Sprintf("the rule %s can retain fewer than the %d images of subscribe.keep%s", c.deleting(), keep,
			c.attachedNote()),
		Fix: "lower subscribe.keep, or add the rule " + c.newest(keep).advice(),
	}
}

// losesNewest finds a rule by age, by pulls or for other tags, which can delete the newest image.
func (c repoCase) losesNewest() Finding {
	// With subscribe.keep, another finding asks for a rule that retains more.
	if len(c.Images) == 0 || c.whole(c.Images[0]) > 0 || c.cfg.Subscribe.Keep > 0 {
		return Finding{}
	}
	then := "the agent delivers it again after each run"
	if c.cfg.Headquarters() {
		then = "new sites do not get it"
		if c.cfg.Publish.Deletes == "propagate" {
			then = "the deletion is propagated to all sites"
		}
	}
	return Finding{
		Fix: "add the rule " + c.newest(1).advice(),
		Problem: fmt.Sprintf(
			"the rule %s can delete the newest image of a repository, and then %s%s", c.deleting(), then, c.attachedNote()),
	}
}

// ownTags returns examples of fanout's tags that the repository has. If it has none, it can still get a pin.
func (c repoCase) ownTags() []string {
	if c.Holds {
		return []string{pinTag, holdTag}
	}
	return []string{pinTag}
}

// ownPattern matches all tags of fanout. A rule can have only one pattern, so the advice also covers holds that come later.
const ownPattern = "fanout-*"

// ownFinding returns a finding about ownTags. does is what a rule does to them.
func (c repoCase) ownFinding(r rule, does, fix string) Finding {
	tags := pinPrefix + "* of pinned digests"
	if c.Holds {
		tags = registry.HoldPrefix + "* of held images, and " + tags
	}
	return Finding{Problem: fmt.Sprintf("the rule %s %s the tags %s", r, does, tags), Fix: fix, Latent: !c.Pins && !c.Holds}
}

// ownTagsRetained finds rules that delete pins and holds, or count them as releases.
func (c repoCase) ownTagsRetained() Finding {
	var does, fixes []string
	r, counted := find(c.retention, func(r rule) bool { return r.counts() && r.selects(c.ownTags()...) })
	if counted && c.allRetained() < unlimited {
		does = append(does, "counts")
		fixes = append(fixes,
			"let that rule exclude the tags "+ownPattern+" with "+box+" ticked")
	}
	if slices.ContainsFunc(c.ownTags(), func(tag string) bool { return c.retained(tag) < unlimited }) {
		if len(does) == 0 {
			r = c.deleting()
		}
		does = append(does, "can delete")
		keeps := rule{template: always, repositories: r.repositories, tags: selector{pattern: ownPattern}}
		fixes = append(fixes, "add the rule "+keeps.advice())
	}
	if len(does) == 0 {
		return Finding{}
	}
	return c.ownFinding(r, strings.Join(does, " and "), strings.Join(fixes, ", and "))
}

// redated finds a rule for which pinned images fill all places. No rule can exclude them while they have other tags.
func (c repoCase) redated() Finding {
	if len(c.Images) == 0 {
		return Finding{}
	}
	n := c.retained(c.Images[0]...)
	if n == 0 || n > c.Redated {
		return Finding{}
	}
	return Finding{
		Problem: fmt.Sprintf("Harbor dates an image by its newest tag, so the rule %s takes %s of %s for newer than the "+
			"newest release", c.deleting(), phrase.Count(c.Redated, "pinned image"), c.Name),
		Fix: fmt.Sprintf("let the rule retain %d artifacts", (n+c.Redated)*c.places(c.deleting())),
	}
}

// countsUntagged finds a rule in which untagged artifacts take the places of releases. There can be any number of them.
func (c repoCase) countsUntagged() Finding {
	counts := func(r rule) bool { return r.template == latestPushed && r.untagged }
	r, found := find(c.retention, counts)
	if !found || !c.Untagged {
		return Finding{}
	}
	wanted := c.allRetained()
	if keep := c.cfg.Subscribe.Keep; keep > 0 {
		wanted = min(wanted, keep)
	}
	others := c
	others.retention = slices.Clone(c.retention)
	for i, r := range others.retention {
		if counts(r) {
			others.retention[i].n = min(r.n, c.places(r)) // only the newest image is safe
		}
	}
	if others.allRetained() >= wanted {
		return Finding{}
	}
	return Finding{
		Fix: r.leaveUntagged(),
		Problem: fmt.Sprintf("the rule %s also counts untagged artifacts, so it "+
			"deletes releases to retain the images that a moving tag has left", r),
	}
}

// keepsUntagged finds a rule that is meant for fanout's tags, and retains all untagged artifacts, too.
func (c repoCase) keepsUntagged() Finding {
	r, found := find(c.retention, func(r rule) bool {
		return r.template == always && r.untagged && !r.tags.excludes && strings.HasPrefix(r.tags.pattern, "fanout-")
	})
	if !found {
		return Finding{}
	}
	return Finding{Fix: r.leaveUntagged(), Problem: fmt.Sprintf("the rule %s also retains every untagged image forever", r)}
}

// ownTagsImmutable finds a rule under which pins and holds can't end.
func (c repoCase) ownTagsImmutable() Finding {
	r, found := covering(c.immutable, c.ownTags()...)
	if !found {
		return Finding{}
	}
	return c.ownFinding(r, "prevents the agent from removing", "let the rule for immutable tags exclude "+ownPattern)
}

// blocks finds a rule under which the agent can't move or delete the team's tags.
func (c repoCase) blocks() Finding {
	r, found := covering(c.immutable, c.Moving...)
	if found && (c.Staged || !c.cfg.Headquarters()) { // otherwise it only refuses the team's push
		tag := c.Moving[slices.IndexFunc(c.Moving, r.tags.selects)]
		return Finding{
			Problem: fmt.Sprintf("the rule %s prevents the agent from moving tags such as %s", r, tag),
			Fix:     "let the rule exclude the tags that move, unless they are also immutable at headquarters",
		}
	}
	tags := slices.Concat(c.Images...)
	switch r, found = covering(c.immutable, tags...); {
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
