package replication

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file finds out whether fanout would deliver the same images as one of Harbor's replication rules. The result is
// a review with notes, which are sentences for the user. They are unrelated to the cutover note, which is the remark
// that a cutover writes into the description of a rule.
//
// A rule sends from a source registry to a destination registry. A takeover makes the sites of that destination deliver
// in place of the rule, although they are in shadow mode. The rule is then "replaced".

// maxNamed is the maximum number of names that a note lists.
const maxNamed = 3

// shortList formats names for a sentence, and lists at most maxNamed of them.
func shortList(names []string) string { return phrase.List(names, maxNamed) }

// deliveryFacts contains the facts that determine what headquarters would deliver in place of a set of rules.
type deliveryFacts struct {
	// publish contains the publish settings of headquarters. It is nil if they are not known.
	publish *catalogv1.PublishSettings
	// groups describes headquarters and the groups at either end of a rule, by path.
	groups map[string]*adminv1.DescribeResponse
	// unpublished lists, by rule ID, up to maxNamed repositories that the rule sends and that the catalog lacks.
	unpublished map[int64][]string
}

// review compares one rule with what fanout would do in its place. The checks add a note for each difference.
// The report displays the notes. A cutover is refused if there are any, unless it is forced.
type review struct {
	*state
	facts deliveryFacts
	rule  harborRule

	notes []string
	// mayDiffer means that the sites may serve other images than their reports indicate, so the list of
	// differences may be incomplete.
	mayDiffer bool
}

// review runs the checks that a report and a cutover have in common.
func (s *state) review(rule harborRule, facts deliveryFacts) *review {
	r := &review{state: s, facts: facts, rule: rule, notes: []string{}}
	r.checkSites()
	r.checkSource()
	r.checkLeftOver()
	r.checkSettings()
	r.checkDeletions()
	r.checkWritableDestinations()
	r.checkSelection()
	r.checkNames()
	r.checkGroups()
	r.checkUnpublished()
	return r
}

func (r *review) note(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

// noteList adds a note about names, unless names is empty. The list of names is the first argument for format,
// and args follow it.
func (r *review) noteList(format string, names []string, args ...any) {
	if len(names) > 0 {
		r.note(format, append([]any{shortList(names)}, args...)...)
	}
}

// sendsFromHeadquarters reports whether the rule's source registry is known to belong to headquarters.
func (r *review) sendsFromHeadquarters() bool {
	return len(r.rule.sourceSites) > 0 && !r.fabric.isSiteBelowHeadquarters[r.rule.sourceSites[0]]
}

// checkSites adds a note for each destination site whose report is unreliable.
func (r *review) checkSites() {
	for _, m := range r.fabric.membersNamed(r.rule.destinationSites) {
		if text := whyUnreliable(m); text != "" {
			r.notes = append(r.notes, text)
			r.mayDiffer = true
		}
	}
}

// whyUnreliable returns why the report of a site can't be relied on, or "" if it can. In these texts, "show"
// means that the site's registry serves an image.
func whyUnreliable(m member) string {
	switch states.Site(m.State) {
	case states.Unreachable:
		since := ""
		if m.LastContact != nil {
			since = " since " + m.LastContact.UTC().Format(time.DateTime+"Z")
		}
		return m.Site + " does not answer" + since +
			": it may show other images than it has reported, and nobody would deliver there"
	case states.SiteUnknown:
		return m.Site + " has not reported yet what it shows"
	case states.Degraded:
		text := m.Site + " is degraded: " + m.Reason
		if m.Mend != "" {
			text += ". To fix it, " + m.Mend
		}
		return text
	}
	return ""
}

// checkSource adds a note if the rule selects no repository of headquarters, and its source is not known to be
// headquarters.
func (r *review) checkSource() {
	if len(r.rule.selectedRepositories) > 0 || r.sendsFromHeadquarters() {
		return
	}
	r.note("headquarters has no image in %s, so fanout would deliver nothing",
		strings.Join(rules.Repositories(r.rule.policy), ", "))
	if len(r.rule.sourceSites) == 0 {
		r.note("no site has the registry that sends, so its names for images are not known. " +
			"fanoutctl tree --wide shows the addresses")
	}
}

// checkLeftOver adds a note if fanout delivers repositories under the rule's name that the rule does not send.
// That happens if somebody has changed the rule after a cutover, or has reused its name.
func (r *review) checkLeftOver() {
	text := "fanout still delivers %s, which a rule of this name sent earlier, and a cutover of this rule ends that"
	if !r.rule.hasCutoverNote() {
		text += ". To keep it, give this rule another name in Harbor first"
	}
	r.noteList(text, r.leftOverPatterns(r.rule))
}

// checkSettings adds notes for the rule's filters and triggers that fanout does not have.
func (r *review) checkSettings() {
	// Tag filters make no difference if the destination groups have the same filters. They are then left out of a
	// copy of the rule.
	policy := *r.rule.policy
	if r.tagFiltersAgree() {
		policy.Filters = slices.DeleteFunc(slices.Clone(policy.Filters),
			func(f harbor.Filter) bool { return f.Type == harbor.FilterTag })
	}
	for _, text := range rules.Differences(&policy) {
		r.note("the rule %s", text)
	}
}

// checkDeletions adds a note if only one of the rule and fanout propagates deletions.
func (r *review) checkDeletions() {
	if r.facts.publish == nil {
		return // fanout's setting is not known
	}

	fanoutDeletes := r.facts.publish.GetDeletes() == "propagate"
	ruleDeletes := r.rule.policy.Deletes()
	switch {
	case fanoutDeletes && !ruleDeletes:
		r.note("the rule keeps what headquarters deletes, and fanout deletes it everywhere: see publish.deletes")
	case ruleDeletes && !fanoutDeletes:
		r.note("the rule deletes what headquarters deletes, and fanout keeps it, " +
			"unless headquarters has publish: {deletes: propagate}")
	}
}

// checkWritableDestinations adds a note if the rule sends to another registry of headquarters.
func (r *review) checkWritableDestinations() {
	if sites := r.writableDestinations(r.rule); len(sites) > 0 {
		r.note("users also push to %s. If that Harbor has a rule that sends images back, "+
			"it may move tags back to older images: replace it right afterwards", strings.Join(sites, ", "))
	}
}

// checkSelection adds notes if fanout would select more or fewer images than the rule does.
func (r *review) checkSelection() {
	r.checkTags()
	r.noteList("fanout would also deliver %s, since no pattern leaves them out", r.rule.extraRepositories)
	r.noteList("of the repositories like %s, fanout would only deliver those that exist now", r.rule.individualRepositories)
}

// nameDifference is a repository to which fanout would give another name at a site than the rule does.
type nameDifference struct {
	site, repository     string
	ruleName, fanoutName string
	// collidesWith is another repository to which both the rule and fanout give ruleName, or "".
	collidesWith string
}

// checkNames adds at most one note about the names of repositories at the destination. It prefers a difference
// that the site's setting registry.names can fix. That setting can't fix a collision, where the rule gives two
// repositories the same name.
func (r *review) checkNames() {
	var lastCollision *nameDifference
	for _, site := range r.rule.destinationSites {
		for _, d := range r.nameDifferencesAt(site) {
			if d.collidesWith == "" {
				r.note("at %s, fanout names a repository %s, and the rule %s. "+
					"Set registry.names there; fanoutctl harbor import-rules writes it", d.site, d.fanoutName, d.ruleName)
				return
			}
			lastCollision = &d
		}
	}

	if d := lastCollision; d != nil {
		r.note("the rule mixes %s and %s in %s; fanout does not: at %s, the first is %s",
			d.repository, d.collidesWith, d.ruleName, d.site, d.fanoutName)
	}
}

// nameDifferencesAt returns the rule's repositories to which fanout would give another name at a site.
func (r *review) nameDifferencesAt(site string) (differences []nameDifference) {
	renames, _ := rename.New(r.fabric.renameRules[site]) // the site has already validated its rename rules
	repositoryByAgreedName := r.rule.agreedNames(renames.Name)

	for _, repository := range r.rule.selectedRepositories {
		ruleName, isSent := r.rule.Destination(repository)
		fanoutName := renames.Name(repository)
		if isSent && fanoutName != ruleName {
			differences = append(differences, nameDifference{
				site:         site,
				repository:   repository,
				ruleName:     ruleName,
				fanoutName:   fanoutName,
				collidesWith: repositoryByAgreedName[ruleName],
			})
		}
	}
	return differences
}

// agreedNames finds the repositories to which the rule and fanoutName give the same name at the destination.
// It returns them by that name.
func (r harborRule) agreedNames(fanoutName func(repository string) string) map[string]string {
	repositories := map[string]string{}
	for _, repository := range r.selectedRepositories {
		ruleName, ok := r.Destination(repository)
		if ok && fanoutName(repository) == ruleName {
			repositories[ruleName] = repository
		}
	}
	return repositories
}

// checkGroups checks each destination group. It skips headquarters, which gets everything.
func (r *review) checkGroups() {
	for _, g := range r.fabric.groups {
		if isBelowHeadquarters(g) && r.rule.sendsToGroup(g) {
			r.checkGroup(g.Group)
		}
	}
}

// checkGroup adds notes for the images that a group would not get because of its grant or its subscription.
func (r *review) checkGroup(group string) {
	// demand has the repositories to which the group and the groups below it subscribe. nil means all.
	demand := r.facts.groups[group].GetDemand()
	isSubscribed := func(name string) bool { return demand == nil || catalog.MatchScope(demand, name) }
	isGranted := func(name string) bool { return catalog.MayHave(r.access, group, name) }

	// The sites compare only the repositories that their group gets.
	isWithheld := func(name string) bool { return !isGranted(name) || !isSubscribed(name) }
	if slices.ContainsFunc(r.rule.selectedRepositories, isWithheld) {
		r.mayDiffer = true
	}

	r.noteList("nobody would deliver %s to %s, since headquarters does not grant it: see fanoutctl get access -o yaml",
		r.rule.undelivered(isGranted), group)
	r.noteList("nobody would deliver %s to %s, which does not subscribe to it: "+
		"add it to subscribe.repositories of all agents there, and restart them", r.rule.undelivered(isSubscribed), group)

	// keep is how many of the newest tags of each repository the group keeps. 0 means all.
	if keep := int(r.facts.groups[group].GetKeep()); keep > 0 && r.maxTagCount() > keep {
		r.note("%s keeps only the newest tags of each repository (subscribe.keep: %d), and the rule sends all",
			group, keep)
	}
}

// undelivered returns the repositories and patterns of the rule that a group does not get. isDelivered reports
// whether the group gets a repository.
func (r harborRule) undelivered(isDelivered func(string) bool) (names []string) {
	for _, pattern := range r.patterns {
		names = append(names, r.undeliveredOf(pattern, isDelivered)...)
	}
	return distinct(names)
}

// undeliveredOf returns what a group does not get of one pattern, such as "shop/**". That is either a list of
// existing repositories, such as "shop/db", or the pattern itself.
func (r harborRule) undeliveredOf(pattern string, isDelivered func(string) bool) []string {
	matching := filter(r.selectedRepositories, func(name string) bool {
		return catalog.MatchPatterns([]string{pattern}, nil /* exclude */, name)
	})
	missing := filter(matching, func(name string) bool { return !isDelivered(name) })

	// To learn whether the group would get new repositories, the pattern is tried as the name of one. That works
	// only if its wildcards are stars, because a star also matches a literal star.
	hasOnlyStars := !strings.ContainsAny(pattern, `{[?\`)
	missesNewRepositories := hasOnlyStars && !isDelivered(pattern)
	if !missesNewRepositories {
		return missing
	}

	// The pattern says it best if the group gets nothing of it, or misses only the new repositories.
	if len(missing) == len(matching) || len(missing) == 0 {
		return []string{pattern}
	}
	return missing
}

// maxTagCount returns the largest number of tags that one of the rule's repositories has at headquarters.
func (r *review) maxTagCount() (maxCount int) {
	tags := map[string]int{}
	for _, ref := range r.images {
		tags[ref.Repository]++
	}
	for _, repository := range r.rule.selectedRepositories {
		maxCount = max(maxCount, tags[repository])
	}
	return maxCount
}

// checkUnpublished adds a note if the rule sends repositories that are not in the catalog.
func (r *review) checkUnpublished() {
	names := r.facts.unpublished[r.rule.policy.ID]
	if len(names) == 0 {
		return
	}

	r.mayDiffer = true
	if r.sendsFromHeadquarters() {
		r.noteList("nobody would deliver %s, which headquarters has not published: see fanoutctl publish --existing", names)
	} else {
		r.noteList("nobody would deliver %s, which headquarters does not have: push such images there", names)
	}
}

// unpublishedRepositories filters Harbor's repositories, and keeps those that the rule sends and that are not
// in the catalog. It returns nil for a rule that pulls, because its source is another Harbor, which may need
// another login.
func (s *state) unpublishedRepositories(rule harborRule, repositories []string) []string {
	if rule.policy.Pulls() {
		return nil
	}

	// known has names in the rule's source registry, into which rule.Source translates those of headquarters. The
	// agent's own repositories count as known, although they are not in the catalog.
	known := map[string]bool{
		rule.Source(registry.MarkerRepository):  true,
		rule.Source(registry.ScratchRepository): true,
	}
	for _, repository := range s.repositories {
		known[rule.Source(repository)] = true
	}
	return filter(repositories, func(name string) bool { return rule.Sends(name) && !known[name] })
}

// Only the report runs checkDoubleDelivery and checkHolds, because a cutover resolves what they find.

// checkDoubleDelivery adds a note if both Harbor and fanout deliver images of the rule.
func (r *review) checkDoubleDelivery() {
	rule := r.rule
	nonShadow := r.fabric.nonShadowSites(rule.destinationSites)

	switch {
	case !rule.isEnabled():
		// Harbor delivers nothing.
	case r.isReplaced(rule):
		r.note("the rule is enabled again, so Harbor and fanout both deliver, and tags may go back to older images: " +
			"run the cutover again, or undo it")
	case len(nonShadow) > 0:
		r.noteList("Harbor and fanout both deliver, and tags may go back to older images, since these sites are not "+
			`in shadow mode: %s. Set "mode: shadow" there and restart the agents, or replace the rule`, nonShadow)
	default:
		// This rule is not replaced, but fanout may deliver the same images in place of other rules.
		r.noteList("Harbor and fanout both deliver some images, and their tags may go back to older ones, "+
			"since fanout has replaced %s: replace this rule, too", r.replacedOverlaps())
	}
}

// replacedOverlaps returns the names of the replaced rules that send some of the same images as this rule. Rules
// that this Harbor does not have are found through their takeovers.
func (r *review) replacedOverlaps() []string {
	names := ruleNames(r.overlappingRules(r.rule, r.isReplaced))
	for _, t := range r.overlappingTakeovers(r.rule) {
		if name := r.displayName(t); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// checkHolds adds a note if the rule copies holds. These are the extra tags with which the agent of the source
// registry protects images from garbage collection.
func (r *review) checkHolds() {
	const sampleHoldTag = registry.HoldPrefix + "0123456789ab"
	copiesHolds := r.rule.isEnabled() && r.rule.Tag(sampleHoldTag)
	if !copiesHolds {
		return
	}

	// A site in shadow mode creates holds only once it delivers under a takeover.
	createsHolds := func(m member) bool { return !inShadowMode(m) || len(m.takeovers) > 0 }
	if slices.ContainsFunc(r.fabric.membersNamed(r.rule.sourceSites), createsHolds) {
		r.note("the rule also copies the tags %s*, by which fanout keeps deleted images for some days. "+
			"If the rule is to stay, let its tag filter exclude them", registry.HoldPrefix)
	}
}
