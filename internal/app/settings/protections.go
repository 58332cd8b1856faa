package settings

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxNamed bounds the names in one warning.
const maxNamed = 5

// RemovedProtections returns a sentence for each thing that some settings prevent and the next ones allow. It compares
// what applies to each repository and group, not the documents. So it finds a protection that another document now
// hides, and says nothing about one that has only moved to another document. groups are those of the fabric.
func RemovedProtections(before, after Settings, groups []*catalogv1.Group) []string {
	l := &losses{groupsOf: map[string][]string{}}
	for _, g := range groups {
		l.groups = append(l.groups, group{g.GetPath(), before.valuesOf(g), after.valuesOf(g)})
	}
	l.ofPolicies(before.Policies, after.Policies)
	l.ofAccess(before.Access, after.Access)
	l.ofPlans(before, after)
	l.ofBudgets(before.Budgets, after.Budgets)
	l.ofGroups()
	l.ofPulls(before.Groups, after.Groups)
	for i, text := range l.texts {
		if paths := l.groupsOf[text]; len(paths) > 0 {
			l.texts[i] = phrase.List(paths, maxNamed) + ": " + text
		}
	}
	return l.texts
}

// group is a group of the fabric with its values before and after a change.
type group struct {
	path          string
	before, after *catalogv1.GroupValues
}

func (s Settings) valuesOf(g *catalogv1.Group) *catalogv1.GroupValues {
	if g.GetOwn() == nil { // its agents are too old for Group documents
		return &catalogv1.GroupValues{Labels: g.GetLabels()}
	}
	return groupconfig.Resolve(g.GetOwn(), &catalogv1.GroupConfigs{Configs: s.Groups}, g.GetPath())
}

// losses collects the sentences. Groups that lose the same protection share one.
type losses struct {
	groups   []group
	texts    []string
	groupsOf map[string][]string // has a key for each text
}

func (l *losses) add(format string, args ...any) string {
	text := fmt.Sprintf(format, args...)
	if _, known := l.groupsOf[text]; !known {
		l.texts = append(l.texts, text)
		l.groupsOf[text] = nil
	}
	return text
}

func (l *losses) addFor(g group, format string, args ...any) {
	text := l.add(format, args...)
	l.groupsOf[text] = append(l.groupsOf[text], g.path)
}

func (l *losses) ofBudgets(before, after []*catalogv1.Budget) {
	for _, g := range l.groups {
		was := budget.Of(before, g.path, g.before.GetLabels(), nil)
		is := budget.Of(after, g.path, g.after.GetLabels(), nil)
		if loss := scheduleLoss(was.Link, is.Link, "the link"); loss != "" {
			l.addFor(g, "budget %s no longer %s", was.Name, loss)
		}
		if loss := scheduleLoss(was.Children, is.Children, "the links to the children"); loss != "" {
			l.addFor(g, "budget %s no longer %s", was.Name, loss)
		}
		if was.Name != "" && !was.UrgentExceeds && is.UrgentExceeds {
			l.addFor(g, "budget %s no longer limits urgent images", was.Name)
		}
	}
}

// scheduleLoss says what a schedule did to some links that the next one does not, or returns "". A higher rate is
// still a limit.
func scheduleLoss(was, is budget.Schedule, links string) (loss string) {
	start := time.Date(2026, time.January, 5, 0, 0, 0, 0, time.UTC) // any week in which no clock changes
	end := start.AddDate(0, 0, 7)
	when := ""
	if !is.Next(start).IsZero() {
		when = " at some times of the week"
	}
	for _, s := range []budget.Schedule{was, is} {
		for t := start; !t.IsZero() && t.Before(end); t = s.Next(t) {
			switch old, next := was.At(t), is.At(t); {
			case old == 0 && next != 0:
				return "shuts " + links + when + "; content that waits is sent"
			case old != budget.Unlimited && next == budget.Unlimited:
				loss = "limits " + links + when + "; content is sent at full speed"
			}
		}
	}
	return loss
}

// ofGroups compares what keeps images in a registry, or out of it.
func (l *losses) ofGroups() {
	for _, g := range l.groups {
		was := g.before
		is := g.after
		keepsFewer := is.GetKeep() > 0 && (was.GetKeep() == 0 || is.GetKeep() < was.GetKeep())
		if was.Keep != nil && keepsFewer {
			l.addFor(g, "subscribe.keep is no longer %d but %d; older images are removed", was.GetKeep(), is.GetKeep())
		}
		if was.GetKeep() > 0 && is.GetKeep() == 0 {
			l.addFor(g, "subscribe.keep no longer limits the number of images")
		}
		if limitsRepositories(was) && !limitsRepositories(is) {
			l.addFor(g, "subscribe.repositories no longer limits the repositories")
		}
		if lost := uncovered(was.GetExclude().GetPatterns(), is.GetExclude().GetPatterns()); len(lost) > 0 {
			l.addFor(g, "subscribe.exclude no longer keeps out %s", phrase.List(lost, maxNamed))
		}
		if limitsTags(was) && !limitsTags(is) {
			l.addFor(g, "subscribe.tags no longer limits the tags")
		} else if lost := missing(was.GetTags().GetExclude(), is.GetTags().GetExclude()); len(lost) > 0 {
			l.addFor(g, "subscribe.tags no longer excludes %s", phrase.List(lost, maxNamed))
		}
		l.ofDrift(g, "changed", was.GetDriftChanged(), is.GetDriftChanged())
		l.ofDrift(g, "deleted", was.GetDriftDeleted(), is.GetDriftDeleted())
	}
}

func (l *losses) ofPulls(before, after []*catalogv1.GroupConfig) {
	was := &catalogv1.GroupConfigs{Configs: before}
	is := &catalogv1.GroupConfigs{Configs: after}
	for _, g := range l.groups {
		old := pull.Setting(was, g.path)
		next := pull.Setting(is, g.path)
		if old.GetPrivate() == pull.PrivateLogin && next.GetPrivate() != pull.PrivateLogin {
			l.addFor(g, "private projects no longer need a login")
		}
		if old.GetPrivate() != pull.PrivateOpen && next.GetPrivate() == pull.PrivateOpen {
			l.addFor(g, "private projects that everybody can pull there are no longer reported")
		}
		if lost := uncovered(old.GetLogin().GetPatterns(), next.GetLogin().GetPatterns()); len(lost) > 0 {
			l.addFor(g, "pull.login no longer requires a login for %s", phrase.List(lost, maxNamed))
		}
	}
}

func limitsRepositories(v *catalogv1.GroupValues) bool {
	return v.GetRepositories() != nil && !slices.Contains(v.GetRepositories().GetPatterns(), pattern.Everything)
}

func limitsTags(v *catalogv1.GroupValues) bool {
	filter := proto.CloneOf(v.GetTags())
	if slices.Contains(filter.GetInclude(), "*") {
		filter.Include = nil
	}
	return proto.Size(filter) > 0
}

func (l *losses) ofDrift(g group, key, was, is string) {
	was = cmp.Or(was, "repair")
	is = cmp.Or(is, "repair")
	if was != is && was != "accept" && is != "repair" {
		l.addFor(g, "a tag that is %s in the registry is no longer %sed", key, was)
	}
}

// missing returns the items that another list lacks.
func missing(items, other []string) []string {
	return slices.DeleteFunc(slices.Clone(items), func(item string) bool { return slices.Contains(other, item) })
}
