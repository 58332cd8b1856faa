package settings

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxNamed is the maximum number of names that one warning lists.
const maxNamed = 5

// keepAll is the value of subscribe.keep with which a group keeps all images.
const keepAll = 0

// RemovedProtections returns one sentence for each protection that a change of the settings removes. A
// protection is removed if the new settings allow something that the old ones prevent, such as a promotion
// without an approval. groups are the groups of the fabric.
//
// It compares the effective values for each repository and group, and not the documents. So it reports a
// protection that another document now overrides, but not one that has only moved to another document.
func RemovedProtections(before, after Settings, groups []*catalogv1.Group) []string {
	report := &lossReport{affectedGroups: map[string][]string{}}
	for _, g := range groups {
		report.groups = append(report.groups, group{
			path:   g.GetPath(),
			before: before.valuesOf(g),
			after:  after.valuesOf(g),
		})
	}

	report.comparePolicies(before.Policies, after.Policies)
	report.compareAccess(before.Access, after.Access)
	report.comparePlans(before, after)
	report.compareBudgets(before.Budgets, after.Budgets)
	report.compareGroupValues()
	report.comparePullRules(before.Groups, after.Groups)
	return report.lines()
}

// group is a group of the fabric with its values before and after a change.
type group struct {
	path          string
	before, after *catalogv1.GroupValues
}

// valuesOf returns the values that apply to a group under the settings s. They result from the group's own
// configuration and the Group documents.
func (s Settings) valuesOf(g *catalogv1.Group) *catalogv1.GroupValues {
	// Own has the values of the group's own configuration. Agents that are too old for Group documents send
	// none.
	if g.GetOwn() == nil {
		return &catalogv1.GroupValues{Labels: g.GetLabels()}
	}
	return groupconfig.Resolve(g.GetOwn(), &catalogv1.GroupConfigs{Configs: s.Groups}, g.GetPath())
}

// lossReport collects one sentence for each protection that is lost. Groups that lose the same protection
// share a sentence.
type lossReport struct {
	groups    []group  // all groups of the fabric
	sentences []string // in the order in which they were added
	// affectedGroups maps each sentence to the paths of the groups that it is about. The value is nil for a
	// sentence that is not about particular groups.
	affectedGroups map[string][]string
}

// add adds a sentence unless the report already has it, and returns the sentence.
func (l *lossReport) add(format string, args ...any) string {
	text := fmt.Sprintf(format, args...)
	if _, known := l.affectedGroups[text]; !known {
		l.sentences = append(l.sentences, text)
		l.affectedGroups[text] = nil
	}
	return text
}

// addForGroup adds a sentence, and records that it is about the group g.
func (l *lossReport) addForGroup(g group, format string, args ...any) {
	text := l.add(format, args...)
	l.affectedGroups[text] = append(l.affectedGroups[text], g.path)
}

// lines returns the sentences. Each sentence about particular groups begins with the names of these groups.
func (l *lossReport) lines() (lines []string) {
	for _, text := range l.sentences {
		if paths := l.affectedGroups[text]; len(paths) > 0 {
			text = phrase.List(paths, maxNamed) + ": " + text
		}
		lines = append(lines, text)
	}
	return lines
}

// compareGroupValues reports the lost protections that keep images in a group's registry, or keep them out of
// it.
func (l *lossReport) compareGroupValues() {
	for _, g := range l.groups {
		l.compareKeep(g)
		l.compareFilters(g)
		l.compareDrift(g, "changed", g.before.GetDriftChanged(), g.after.GetDriftChanged())
		l.compareDrift(g, "deleted", g.before.GetDriftDeleted(), g.after.GetDriftDeleted())
	}
}

// compareKeep reports a change of subscribe.keep, the number of newest images that a group keeps of each
// repository. A lower number removes images, and without any limit the registry can fill up.
func (l *lossReport) compareKeep(g group) {
	if lowersKeep(g.before, g.after) {
		l.addForGroup(g, "subscribe.keep is no longer %d but %d; older images are removed", g.before.GetKeep(), g.after.GetKeep())
	}
	if g.before.GetKeep() > 0 && g.after.GetKeep() == keepAll {
		l.addForGroup(g, "subscribe.keep no longer limits the number of images")
	}
}

// compareFilters reports the repositories and tags that a group's subscription no longer keeps out.
func (l *lossReport) compareFilters(g group) {
	before, after := g.before, g.after

	if limitsRepositories(before) && !limitsRepositories(after) {
		l.addForGroup(g, "subscribe.repositories no longer limits the repositories")
	}
	// uncovered returns the old patterns that match something which the new patterns do not.
	if lost := uncovered(before.GetExclude().GetPatterns(), after.GetExclude().GetPatterns()); len(lost) > 0 {
		l.addForGroup(g, "subscribe.exclude no longer keeps out %s", phrase.List(lost, maxNamed))
	}

	if limitsTags(before) && !limitsTags(after) {
		l.addForGroup(g, "subscribe.tags no longer limits the tags")
	} else if lost := missingFrom(before.GetTags().GetExclude(), after.GetTags().GetExclude()); len(lost) > 0 {
		l.addForGroup(g, "subscribe.tags no longer excludes %s", phrase.List(lost, maxNamed))
	}
}

// comparePullRules reports the protections that are lost in the section "pull" of the Group documents: a login
// that is no longer required, or a warning about private projects that is no longer given.
func (l *lossReport) comparePullRules(before, after []*catalogv1.GroupConfig) {
	oldConfigs := &catalogv1.GroupConfigs{Configs: before}
	newConfigs := &catalogv1.GroupConfigs{Configs: after}
	for _, g := range l.groups {
		old := pull.Setting(oldConfigs, g.path)
		next := pull.Setting(newConfigs, g.path)

		if old.GetPrivate() == pull.PrivateLogin && next.GetPrivate() != pull.PrivateLogin {
			l.addForGroup(g, "private projects no longer need a login")
		}
		if old.GetPrivate() != pull.PrivateOpen && next.GetPrivate() == pull.PrivateOpen {
			l.addForGroup(g, "private projects that everybody can pull there are no longer reported")
		}
		if lost := uncovered(old.GetLogin().GetPatterns(), next.GetLogin().GetPatterns()); len(lost) > 0 {
			l.addForGroup(g, "pull.login no longer requires a login for %s", phrase.List(lost, maxNamed))
		}
	}
}

// lowersKeep reports whether subscribe.keep was set, and now keeps fewer images.
func lowersKeep(before, after *catalogv1.GroupValues) bool {
	wasSet := before.Keep != nil
	if !wasSet || after.GetKeep() == keepAll {
		return false
	}
	return before.GetKeep() == keepAll || after.GetKeep() < before.GetKeep()
}

// limitsRepositories reports whether a group subscribes only to some repositories.
func limitsRepositories(v *catalogv1.GroupValues) bool {
	return v.GetRepositories() != nil && !slices.Contains(v.GetRepositories().GetPatterns(), pattern.Everything)
}

// limitsTags reports whether a group's filter for tags has any condition, apart from including all tags.
func limitsTags(v *catalogv1.GroupValues) bool {
	// Remove the condition that limits nothing from a copy. A message without any other field has the size 0.
	filter := proto.CloneOf(v.GetTags())
	if slices.Contains(filter.GetInclude(), "*") {
		filter.Include = nil
	}
	return proto.Size(filter) > 0
}

// compareDrift reports if a group reacts less strictly to drift, which is a tag that somebody has changed or
// deleted in its registry. key is "changed" or "deleted". From the strictest, the reactions are "repair",
// which is the default, "report" and "accept".
func (l *lossReport) compareDrift(g group, key, before, after string) {
	before = cmp.Or(before, "repair")
	after = cmp.Or(after, "repair")
	wasLaxest := before == "accept"
	isStrictest := after == "repair"
	if before == after || wasLaxest || isStrictest {
		return
	}
	l.addForGroup(g, "a tag that is %s in the registry is no longer %sed", key, before) // "repaired" or "reported"
}

// missingFrom returns the items that other does not contain. It compares plain strings, whereas uncovered
// compares patterns.
func missingFrom(items, other []string) []string {
	return slices.DeleteFunc(slices.Clone(items), func(item string) bool { return slices.Contains(other, item) })
}
