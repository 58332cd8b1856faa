package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// Status is the document of `status`. It sums up the health of the fabric, or of a part of it.
//
// StatusOf derives the list of problems, and combines those with the same cause into one item. For example,
// three sites with full disks become one item that names the three sites. Each item goes into Decisions,
// Unhealthy or Advice, depending on its severity.
type Status struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf"`
	// Groups lists the topmost groups that the status describes. The status also covers all groups below them.
	Groups []string `json:"groups"`
	// WholeFabric is set if rollouts, conflicts and deletions are included. Only headquarters has this
	// information.
	WholeFabric  bool `json:"wholeFabric"`
	Sites        int  `json:"sites"`
	HealthySites int  `json:"healthySites"`

	// Decisions lists the problems that wait for a person, including the warnings that something expires soon.
	Decisions []statusItem `json:"decisions"`
	// Unhealthy has an entry for each cause of errors and warnings, the most frequent cause first.
	Unhealthy []statusItem `json:"unhealthy"`
	// Rollouts lists the active rollouts that do not wait for anybody.
	Rollouts []statusItem `json:"rollouts"`

	// BytesLeft is the number of bytes that the sites still have to fetch. SitesFetching is the number of
	// sites that have bytes left.
	BytesLeft     int64 `json:"bytesLeft"`
	SitesFetching int   `json:"sitesFetching"`

	// Advice lists the problems that need attention later.
	Advice []statusItem `json:"advice,omitempty"`
	// Problems is the complete list of problems. Decisions, Unhealthy and Advice are summaries of it.
	Problems []Problem `json:"problems"`

	// hasRollouts means that the rollouts are known. This can also be true for a region, if headquarters was
	// asked.
	hasRollouts bool
	// versionsLine counts the sites of each version. It is empty if all run the same version from their packages.
	versionsLine string
}

// statusItem is an entry in a list of a Status: a fact about some sites, groups or refs, with the command to
// run next.
type statusItem struct {
	// About has the names of these sites, groups or refs.
	About   []string `json:"about"`
	Summary string   `json:"summary"`
	Command string   `json:"command"`

	// manual is the place in the manual that explains the problem. It is empty if the item is not a problem.
	manual string
	// displayedNames, if it is not nil, has the names that the text displays instead of About. The text names
	// a group that is down, while About names its sites for scripts.
	displayedNames []string
}

// These constants limit the text of a Status.
const (
	// maxStatusItems is the number of items to which a long section is shortened.
	maxStatusItems = 5
	// maxStatusNames is the number of names to which the list of an item is shortened.
	maxStatusNames = 3
)

// WholeFabric reports whether the tree describes the whole fabric. For that, the tree must include
// headquarters, and the responding group must have a leader.
func (t Tree) WholeFabric() bool {
	if t.NoRoot != "" { // NoRoot says why the responding group has no leader.
		return false
	}
	return slices.ContainsFunc(t.Groups, func(g Group) bool { return isHeadquartersPath(g.Group) })
}

// isHeadquartersPath reports whether a group is headquarters, which is the only group without a parent.
func isHeadquartersPath(group string) bool { return parentPath(group) == "" }

// StatusOf builds a status from the documents of other commands. All arguments except the tree may be empty.
func StatusOf(tree Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) Status {
	status := Status{
		SchemaVersion: SchemaVersion,
		AsOf:          tree.AsOf,
		WholeFabric:   tree.WholeFabric(),
		Groups:        []string{},
		Decisions:     []statusItem{},
		Unhealthy:     []statusItem{},
		Rollouts:      []statusItem{},
		versionsLine:  tree.agentVersionsText(),
	}

	// Parents come before their children, so a group is at the top unless it is within a top group found earlier.
	for _, g := range tree.Groups {
		isBelowTop := slices.ContainsFunc(status.Groups, func(top string) bool { return grouppath.Within(g.Group, top) })
		if !isBelowTop {
			status.Groups = append(status.Groups, g.Group)
		}
		status.countSites(g)
	}

	// A caller that did not get the rollouts passes an empty document, which has no time.
	status.hasRollouts = rollouts.AsOf != nil

	status.Problems = ProblemsOf(tree, rollouts, conflicts, deletions)
	status.summarizeProblems(tree)
	status.addActiveRollouts(rollouts)
	return status
}

// summarizeProblems fills Advice, Decisions and Unhealthy from d.Problems.
func (d *Status) summarizeProblems(tree Tree) {
	for _, problems := range groupByCause(d.Problems) {
		first := problems[0]
		item := d.itemOf(problems)

		// A warning about an expiry needs a person to renew something, so it counts as a decision. Only such a
		// problem has the argument "end".
		needsRenewal := first.Severity == SeverityWarning && first.Args["end"] != ""
		switch {
		case first.Severity == SeverityAdvice:
			d.Advice = append(d.Advice, item)
		case first.Severity == SeverityDecision, needsRenewal:
			d.Decisions = append(d.Decisions, item)
		default:
			item.displayedNames = item.About
			item.About = tree.replaceSilentGroupsBySites(item.About, problems)
			d.Unhealthy = append(d.Unhealthy, item)
		}
	}

	mostNamesFirst := func(a, b statusItem) int { return cmp.Compare(len(b.About), len(a.About)) }
	slices.SortStableFunc(d.Unhealthy, mostNamesFirst)
}

// addActiveRollouts fills d.Rollouts. It leaves out the rollouts whose phase d.Problems already reports.
func (d *Status) addActiveRollouts(rollouts Rollouts) {
	hasReportedPhase := map[string]bool{}
	for _, p := range d.Problems {
		if p.State != "" { // For a rollout, State is the phase.
			hasReportedPhase[p.Subject.Rollout] = true
		}
	}

	for _, r := range rollouts.Rollouts {
		if r.Ended != nil || hasReportedPhase[r.ID] {
			continue
		}
		phase := nonEmptyJoin(r.Phase, ", wave ", r.waveText())
		d.Rollouts = append(d.Rollouts, statusItem{
			About:   []string{r.title()},
			Summary: nonEmptyJoin(phase, ": ", r.Reason),
			Command: "fanoutctl rollout watch " + r.ID,
		})
	}
}

// replaceSilentGroupsBySites returns the names in about, with silent groups replaced by their sites. Scripts need
// this, because they look for the name of a site in the list. For example, if hq/gd is down, its sites gd-a and
// gd-b take its place.
//
// problems must have at least one entry, and all entries must have the same cause.
func (t Tree) replaceSilentGroupsBySites(about []string, problems []Problem) []string {
	isSilent := silentGroupsOf(problems)
	isReplaced := map[string]bool{}
	var addedSites []string
	for _, g := range t.Groups {
		if !isSilent[g.Group] {
			continue
		}

		sites, ok := g.sitesInItsPlace(problems[0].Cause)
		isReplaced[g.Group] = ok
		for _, site := range sites {
			if !slices.Contains(about, site) {
				addedSites = append(addedSites, site)
			}
		}
	}
	if len(addedSites) == 0 {
		return about
	}

	remaining := slices.DeleteFunc(slices.Clone(about), func(name string) bool { return isReplaced[name] })
	return append(remaining, addedSites...)
}

// silentGroupsOf returns the groups that are the subject of a problem about a lack of contact, or are affected
// by one.
func silentGroupsOf(problems []Problem) map[string]bool {
	groups := map[string]bool{}
	for _, p := range problems {
		if !states.Site(p.State).IsSilent() {
			continue
		}
		groups[p.Subject.Group] = true
		for _, group := range p.Affected {
			groups[group] = true
		}
	}
	return groups
}

// sitesInItsPlace returns the sites that an item names in place of a silent group. ok is false if the item keeps
// the name of the group.
func (g Group) sitesInItsPlace(problemCause string) (sites []string, ok bool) {
	switch {
	case problem.IsDown(g.facts()):
		for _, m := range g.Members {
			sites = append(sites, m.Site)
		}
		return sites, true
	case problemCause == cause.Unheard:
		// The group's new leader still waits for reports, so only the sites that have not reported are named.
		for _, m := range g.Members {
			if problem.IsAwaited(m.facts()) {
				sites = append(sites, m.Site)
			}
		}
		return sites, true
	}
	return nil, false
}

// countSites adds the sites of a group to the totals of the status. If the group as a whole has a problem,
// none of its sites counts as healthy.
func (d *Status) countSites(g Group) {
	groupHasProblem := problem.HasOwnProblem(g.facts())
	for _, m := range g.Members {
		d.Sites++
		if problem.SiteIsHealthy(m.facts(), d.AsOf) && !groupHasProblem {
			d.HealthySites++
		}

		// The numbers of a stale site date from its last report, so they are left out.
		if m.BytesLeft > 0 && !m.Stale {
			d.BytesLeft += m.BytesLeft
			d.SitesFetching++
		}
	}
}

// groupByCause collects the problems that can share one item, because they have the same cause, severity and
// state. Problems of different rollouts never share an item.
func groupByCause(problems []Problem) (out [][]Problem) {
	index := map[[4]string]int{}
	for _, p := range problems {
		key := [4]string{p.Cause, string(p.Severity), p.State, p.Subject.Rollout}
		if _, known := index[key]; !known {
			index[key] = len(out)
			out = append(out, nil)
		}
		out[index[key]] = append(out[index[key]], p)
	}
	return out
}

// itemOf sums up problems with the same cause in one item. The first problem decides which form the item has.
func (d Status) itemOf(problems []Problem) statusItem {
	first := problems[0]
	switch {
	case first.Subject.Rollout != "":
		return rolloutProblemItem(first)
	case first.concernsOnlyAffected():
		// The problem has no subject, so the item is about the groups that it lists.
		return statusItem{
			About:   first.Affected,
			Summary: first.Summary + "; " + first.Fix,
			Command: d.command("tree") + " -o yaml",
			manual:  first.Manual,
		}
	}

	var subjects []string
	for _, p := range problems {
		subjects = append(subjects, cmp.Or(p.Subject.name(), "all users"))
	}
	return statusItem{
		About:   subjects,
		Summary: commonSummary(problems) + affectedAndFixesText(problems),
		Command: d.nextCommand(problems),
		manual:  first.Manual,
	}
}

// rolloutProblemItem returns the item for a problem of a rollout. It is about the groups that the problem
// affects, or else about the rollout itself.
func rolloutProblemItem(p Problem) statusItem {
	about := p.Affected
	if len(about) == 0 {
		about = []string{p.Args["title"]}
	}
	return statusItem{
		About:   about,
		Summary: nonEmptyJoin(p.summaryWithState(), "; ", p.Fix),
		Command: p.Command,
		manual:  p.Manual,
	}
}

// commonSummary returns the summary that all problems share. If their summaries differ, it gives the first one
// as an example.
func commonSummary(problems []Problem) string {
	first := problems[0]
	hasOtherSummary := func(p Problem) bool { return p.Summary != first.Summary }
	if !slices.ContainsFunc(problems, hasOtherSummary) {
		return first.summaryWithState()
	}

	example := nonEmptyJoin(first.Subject.name(), ": ", first.Summary)
	return cmp.Or(first.stateAndWave(), string(first.Severity)) + " (" + example + ")"
}

// summaryWithState returns the summary of the problem. If the problem has a state, that comes first.
func (p Problem) summaryWithState() string {
	if p.State == "" {
		return p.Summary
	}
	return nonEmptyJoin(p.stateAndWave(), ": ", p.Summary)
}

// stateAndWave returns the state of the problem, followed by the wave if the problem names one.
func (p Problem) stateAndWave() string { return nonEmptyJoin(p.State, ", wave ", p.Args["wave"]) }

// affectedAndFixesText returns what follows the summary of problems with the same cause: what else they affect,
// and the fixes that the item needs beside its command. Each part begins with a semicolon.
func affectedAndFixesText(problems []Problem) string {
	var affected []string
	for _, p := range problems {
		affected = append(affected, p.Affected...)
	}
	text := ""
	if len(affected) > 0 {
		text += "; this also affects " + phrase.List(affected, maxStatusNames)
	}

	// For some causes, the command alone is not enough, so add the fix.
	if first := problems[0]; problem.KindOf(first.Cause).StatusHasFix {
		text += "; " + first.Fix
	}

	// If a setting would have limited the effects of a problem, add the fix of the first such problem.
	namesLimitingSetting := func(p Problem) bool { return p.Args[problem.SettingArg] != "" }
	if i := slices.IndexFunc(problems, namesLimitingSetting); i >= 0 {
		text += "; " + problems[i].Fix
	}
	return text
}

// nextCommand returns the command that an item suggests for problems that have subjects and share a cause.
func (d Status) nextCommand(problems []Problem) string {
	first := problems[0]
	if first.Command != "" {
		return first.Command
	}

	// At headquarters, describe needs a role for all groups, so it is suggested only in a status of the whole fabric.
	if len(problems) == 1 && d.WholeFabric {
		return "fanoutctl describe " + first.Subject.name()
	}
	return d.command("tree") + " --unhealthy"
}

// command returns the command line of a fanoutctl subcommand. If the status describes a single region, the
// command is limited to that region.
func (d Status) command(name string) string {
	if d.WholeFabric || len(d.Groups) != 1 {
		return "fanoutctl " + name
	}
	return "fanoutctl " + name + " " + d.Groups[0]
}

// Well reports whether everything is healthy and nothing waits for a person.
func (d Status) Well() bool { return len(d.Decisions)+len(d.Unhealthy) == 0 }

// Text returns a summary, and a section for each list that has items.
func (d Status) Text(s Style) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %d of %s healthy.", Clean(strings.Join(d.Groups, ", ")), d.HealthySites, Plural(d.Sites, "site"))
	if d.Well() {
		b.WriteString(" Nothing waits for a person.")
	}
	b.WriteString("\n")
	b.WriteString(d.versionsLine)

	if !d.WholeFabric && !d.hasRollouts {
		b.WriteString("Rollouts and conflicts are left out: " + d.whyRolloutsAreMissing() + ".\n")
	}

	b.WriteString(d.sectionText(s, "Waiting for a person", d.Decisions))
	b.WriteString(d.sectionText(s, "Unhealthy", d.Unhealthy))
	b.WriteString(d.sectionText(s, "Advice", d.Advice))
	b.WriteString(d.sectionText(s, "Rollouts", d.Rollouts))
	if d.BytesLeft > 0 {
		backlog := statusItem{
			About:   []string{Plural(d.SitesFetching, "site")},
			Summary: Bytes(d.BytesLeft) + " left",
			Command: d.command("links"),
		}
		b.WriteString(d.sectionText(s, "Backlog", []statusItem{backlog}))
	}
	return b.String()
}

// whyRolloutsAreMissing explains a status that has no rollouts and conflicts.
func (d Status) whyRolloutsAreMissing() string {
	// Headquarters lacks them only while it has no leader, which the text calls "root".
	if len(d.Groups) == 1 && isHeadquartersPath(d.Groups[0]) {
		return "headquarters has no root"
	}
	return "only headquarters' status has them"
}

// sectionText returns a title and the first items below it, or "" if there are no items.
func (d Status) sectionText(s Style, title string, items []statusItem) string {
	if len(items) == 0 {
		return ""
	}

	// A single extra item is displayed, because "and 1 more" would take its place anyway.
	if extra := len(items) - maxStatusItems; extra > 1 {
		more := statusItem{
			About:   []string{fmt.Sprintf("and %d more", extra)},
			Command: d.command("status") + " -o yaml",
		}
		items = append(slices.Clone(items[:maxStatusItems]), more)
	}

	text := "\n" + s.paint(bold, title) + "\n"
	for _, item := range items {
		text += item.text(s)
	}
	return text
}

// text returns the lines of the item: its names and its summary, its command, and its place in the manual.
func (item statusItem) text(s Style) string {
	names := item.About
	if item.displayedNames != nil {
		names = item.displayedNames
	}

	headline := nonEmptyJoin(phrase.List(names, maxStatusNames), ": ", item.Summary)
	text := fmt.Sprintf("  %s\n    $ %s\n", Clean(headline), s.paint(cyan, Clean(item.Command)))
	if item.manual != "" {
		text += fmt.Sprintf("    %s\n", s.paint(dim, "see "+Clean(item.manual)))
	}
	return text
}
