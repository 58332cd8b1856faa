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

// maxNamed is the number of names that a note lists.
const maxNamed = 3

func some(names []string) string { return phrase.List(names, maxNamed) }

// supply is what headquarters would deliver in place of some rules.
type supply struct {
	publish     *catalogv1.PublishSettings           // of headquarters; nil: not known
	groups      map[string]*adminv1.DescribeResponse // the groups that the rules connect
	unpublished map[int64][]string                   // by rule: some repositories that only Harbor has
}

// review finds what fanout would do differently from a rule. The report shows its notes, and a cutover is
// refused because of them.
type review struct {
	*state
	supply supply
	rule   harborRule

	notes []string
	// unseen means that the sites may show other images than they have reported.
	unseen bool
}

func (s *state) review(x harborRule, sup supply) *review {
	r := &review{state: s, supply: sup, rule: x, notes: []string{}}
	r.checkSites()
	r.checkSource()
	r.checkLeftOver()
	r.checkSettings()
	r.checkMasters()
	r.checkSelection()
	r.checkNames()
	r.checkGroups()
	r.checkUnpublished()
	return r
}

func (r *review) note(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}

// noteList adds a note that begins its arguments with some names, unless there are none.
func (r *review) noteList(format string, names []string, args ...any) {
	if len(names) > 0 {
		r.note(format, append([]any{some(names)}, args...)...)
	}
}

// fromHeadquarters reports whether the registry that sends is known to belong to headquarters.
func (r *review) fromHeadquarters() bool {
	return len(r.rule.from) > 0 && !r.fabric.below[r.rule.from[0]]
}

func (r *review) checkSites() {
	for _, m := range r.fabric.at(r.rule.sites) {
		if text := doubt(m); text != "" {
			r.notes = append(r.notes, text)
			r.unseen = true
		}
	}
}

// doubt returns why the report of a site can't be relied on, or "" if it can.
func doubt(m member) string {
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
		const fix = ". To fix it, "
		return strings.TrimSuffix(m.Site+" is degraded: "+m.Reason+fix+m.Mend, fix)
	}
	return ""
}

func (r *review) checkSource() {
	if len(r.rule.selected) > 0 || r.fromHeadquarters() {
		return
	}
	r.note("headquarters has no image in %s, so fanout would deliver nothing",
		strings.Join(rules.Repositories(r.rule.policy), ", "))
	if len(r.rule.from) == 0 {
		r.note("no site has the registry that sends, so its names for images are not known. " +
			"fanoutctl tree --wide shows the addresses")
	}
}

func (r *review) checkLeftOver() {
	text := "fanout still delivers %s, which a rule of this name sent earlier, and a cutover of this rule ends that"
	if !r.rule.noted() {
		text += ". To keep it, give this rule another name in Harbor first"
	}
	r.noteList(text, r.leftOver(r.rule))
}

// checkSettings notes filters and triggers that fanout does not have, and who propagates deletions.
func (r *review) checkSettings() {
	policy := *r.rule.policy
	if r.tagsAgree() {
		policy.Filters = slices.DeleteFunc(slices.Clone(policy.Filters),
			func(f harbor.Filter) bool { return f.Type == harbor.FilterTag })
	}
	for _, text := range rules.Differences(&policy) {
		r.note("the rule %s", text)
	}
	switch everywhere := r.supply.publish.GetDeletes() == "propagate"; {
	case r.supply.publish == nil || everywhere == r.rule.policy.Deletes():
	case everywhere:
		r.note("the rule keeps what headquarters deletes, and fanout deletes it everywhere: see publish.deletes")
	default:
		r.note("the rule deletes what headquarters deletes, and fanout keeps it, " +
			"unless headquarters has publish: {deletes: propagate}")
	}
}

func (r *review) checkMasters() {
	if masters := r.masters(r.rule); len(masters) > 0 {
		r.note("users also push to %s. If that Harbor has a rule that sends images back, "+
			"it may move tags back to older images: replace it right afterwards", strings.Join(masters, ", "))
	}
}

// checkSelection notes where the patterns of a takeover select more or less than the rule.
func (r *review) checkSelection() {
	r.checkTags()
	r.noteList("fanout would also deliver %s, since no pattern leaves them out", r.rule.beyond)
	r.noteList("of the repositories like %s, fanout would only deliver those that exist now", r.rule.alone)
}

// checkNames notes one repository that would get another name at a site than it gets from the rule. A rule can
// give two repositories the same name, and fanout can't.
func (r *review) checkNames() {
	mixed := ""
	for _, site := range r.rule.sites {
		names, _ := rename.New(r.fabric.names[site])
		owners := map[string]string{} // the repositories on whose names both agree, by these names
		for _, repository := range r.rule.selected {
			if want, ok := r.rule.Destination(repository); ok && names.Name(repository) == want {
				owners[want] = repository
			}
		}
		for _, repository := range r.rule.selected {
			want, ok := r.rule.Destination(repository)
			switch have := names.Name(repository); {
			case !ok || have == want:
			case owners[want] != "":
				mixed = fmt.Sprintf("the rule mixes %s and %s in %s; fanout does not: at %s, the first is %s",
					repository, owners[want], want, site, have)
			default:
				r.note("at %s, fanout names a repository %s, and the rule %s. "+
					"Set registry.names there; fanoutctl harbor import-rules writes it", site, have, want)
				return
			}
		}
	}
	if mixed != "" {
		r.notes = append(r.notes, mixed)
	}
}

// checkGroups notes what the rule's groups would not get. Headquarters gets everything.
func (r *review) checkGroups() {
	for _, g := range r.fabric.groups {
		if !isBelow(g) || !r.rule.reaches(g) {
			continue
		}
		d := r.supply.groups[g.Group]
		granted := func(name string) bool { return catalog.MayHave(r.access, g.Group, name) }
		subscribed := func(name string) bool { return d.GetDemand() == nil || catalog.MatchScope(d.GetDemand(), name) }
		if slices.ContainsFunc(r.rule.selected, func(name string) bool { return !granted(name) || !subscribed(name) }) {
			r.unseen = true
		}
		r.noteList("nobody would deliver %s to %s, since headquarters does not grant it: see fanoutctl get access -o yaml",
			r.rule.outside(granted), g.Group)
		r.noteList("nobody would deliver %s to %s, which does not subscribe to it: "+
			"add it to subscribe.repositories of all agents there, and restart them", r.rule.outside(subscribed), g.Group)
		if keep := int(d.GetKeep()); keep > 0 && r.maxTagCount() > keep {
			r.note("%s keeps only the newest tags of each repository (subscribe.keep: %d), and the rule sends all",
				g.Group, keep)
		}
	}
}

// outside returns what a group does not get of a rule: a pattern if it gets nothing of it or nothing new, and
// otherwise repositories.
func (x harborRule) outside(gets func(string) bool) (names []string) {
	for _, p := range x.patterns {
		all := filter(x.selected, func(name string) bool { return catalog.MatchPatterns([]string{p}, nil, name) })
		lacks := filter(all, func(name string) bool { return !gets(name) })
		// A star matches itself, so a pattern without other wildcards can be compared like a name.
		if !strings.ContainsAny(p, `{[?\`) && !gets(p) && (len(lacks) == len(all) || len(lacks) == 0) {
			lacks = []string{p}
		}
		names = append(names, lacks...)
	}
	return distinct(names)
}

// maxTagCount returns the largest number of tags that one of the rule's repositories has at headquarters.
func (r *review) maxTagCount() (maxCount int) {
	tags := map[string]int{}
	for _, ref := range r.images {
		tags[ref.Repository]++
	}
	for _, repository := range r.rule.selected {
		maxCount = max(maxCount, tags[repository])
	}
	return maxCount
}

func (r *review) checkUnpublished() {
	names := r.supply.unpublished[r.rule.policy.ID]
	r.unseen = r.unseen || len(names) > 0
	if r.fromHeadquarters() {
		r.noteList("nobody would deliver %s, which headquarters has not published: see fanoutctl publish --existing", names)
	} else {
		r.noteList("nobody would deliver %s, which headquarters does not have: push such images there", names)
	}
}

// unknownOf returns those repositories of Harbor that a rule sends, and that are not in the catalog. A rule that
// pulls has none: its source is another Harbor, which may need another login.
func (s *state) unknownOf(x harborRule, repositories []string) []string {
	if x.policy.Pulls() {
		return nil
	}
	known := map[string]bool{x.Source(registry.MarkerRepository): true, x.Source(registry.ScratchRepository): true}
	for _, repository := range s.repositories {
		known[x.Source(repository)] = true
	}
	return filter(repositories, func(name string) bool { return x.Sends(name) && !known[name] })
}

// The following checks are only in the report. A cutover ends what they find.

// checkBoth notes why Harbor and fanout both deliver images of the rule.
func (r *review) checkBoth() {
	x := r.rule
	switch live := r.fabric.live(x.sites); {
	case !x.enabled():
	case r.replaced(x):
		r.note("the rule is enabled again, so Harbor and fanout both deliver, and tags may go back to older images: " +
			"run the cutover again, or undo it")
	case len(live) > 0:
		r.noteList("Harbor and fanout both deliver, and tags may go back to older images, since these sites are not "+
			`in shadow mode: %s. Set "mode: shadow" there and restart the agents, or replace the rule`, live)
	default:
		others := namesOf(r.overlapping(x, r.replaced))
		for _, t := range r.delivering(x) {
			if name := r.title(t); !slices.Contains(others, name) {
				others = append(others, name)
			}
		}
		r.noteList("Harbor and fanout both deliver some images, and their tags may go back to older ones, "+
			"since fanout has replaced %s: replace this rule, too", others)
	}
}

// checkHolds notes that the rule copies the tags by which fanout keeps content in the registry that sends.
func (r *review) checkHolds() {
	holds := func(m member) bool { return !inShadowMode(m) || len(m.takeovers) > 0 }
	x := r.rule
	if x.enabled() && x.Tag(registry.HoldPrefix+"0123456789ab") && slices.ContainsFunc(r.fabric.at(x.from), holds) {
		r.note("the rule also copies the tags %s*, by which fanout keeps deleted images for some days. "+
			"If the rule is to stay, let its tag filter exclude them", registry.HoldPrefix)
	}
}
