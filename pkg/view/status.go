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
// headquarters, and the responding group must have a leader (NoRoot is empty).
func (t Tree) WholeFabric() bool {
	return t.NoRoot == "" && slices.ContainsFunc(t.Groups, func(g Group) bool { return parentPath(g.Group) == "" })
}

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
	}

	// Parents come before their children, so a group is at the top unless it is within a top group found earlier.
	for _, g := range tree.Groups {
		isBelowTop := slices.ContainsFunc(status.Groups, func(top string) bool { return grouppath.Within(g.Group, top) })
		if !isBelowTop {
			status.Groups = append(status.Groups, g.Group)
		}
		status.countSites(g)
	}

	status.Problems = ProblemsOf(tree, rollouts, conflicts, deletions)
	// A caller that did not get the rollouts passes an empty document, which has no time.
	status.hasRollouts = rollouts.AsOf != nil

	// A rollout whose phase is reported as a problem (in Problem.State) is not listed again under Rollouts.
	isListedRollout := map[string]bool{}
	for _, problems := range groupByCause(status.Problems) {
		p := problems[0]
		item := status.itemOf(problems)
		if p.State != "" {
			isListedRollout[p.Subject.Rollout] = true
		}

		// A warning about an expiry needs a person to renew something, so it counts as a decision. Only such a
		// problem has the argument "end".
		needsRenewal := p.Severity == SeverityWarning && p.Args["end"] != ""
		switch {
		case p.Severity == SeverityAdvice:
			status.Advice = append(status.Advice, item)
		case p.Severity == SeverityDecision, needsRenewal:
			status.Decisions = append(status.Decisions, item)
		default:
			item.displayedNames = item.About
			item.About = tree.replaceSilentGroupsBySites(item.About, problems)
			status.Unhealthy = append(status.Unhealthy, item)
		}
	}
	slices.SortStableFunc(status.Unhealthy, func(a, b statusItem) int { return cmp.Compare(len(b.About), len(a.About)) })

	for _, r := range rollouts.Rollouts {
		if r.Ended == nil && !isListedRollout[r.ID] {
			phase := nonEmptyJoin(r.Phase, ", wave ", r.waveText())
			status.Rollouts = append(status.Rollouts, statusItem{
				About:   []string{r.title()},
				Summary: nonEmptyJoin(phase, ": ", r.Reason),
				Command: "fanoutctl rollout watch " + r.ID,
			})
		}
	}
	return status
}

// replaceSilentGroupsBySites returns the names in about, with silent groups replaced by their sites. Scripts need this,
// because they look for the name of a site in the list. For example, if hq/gd is down, its sites gd-a and gd-b
// take its place.
//
// It looks at the groups that the problems report as silent, including the affected groups:
//
//   - A group that is down is replaced by all its sites.
//   - A group whose new leader still waits for reports is replaced by the sites that have not reported.
//
// problems must have at least one entry, and all entries must have the same cause.
func (t Tree) replaceSilentGroupsBySites(about []string, problems []Problem) []string {
	silentGroups := map[string]bool{}
	for _, p := range problems {
		if !states.Site(p.State).IsSilent() {
			continue
		}
		for _, group := range append([]string{p.Subject.Group}, p.Affected...) {
			silentGroups[group] = true
		}
	}

	var sites []string
	replacedGroups := map[string]bool{}
	for _, g := range t.Groups {
		if !silentGroups[g.Group] {
			continue
		}
		isDown := problem.IsDown(g.facts())
		awaitsReports := problems[0].Cause == cause.Unheard
		replacedGroups[g.Group] = isDown || awaitsReports
		for _, m := range g.Members {
			isMissing := isDown || (awaitsReports && problem.IsAwaited(m.facts()))
			if isMissing && !slices.Contains(about, m.Site) {
				sites = append(sites, m.Site)
			}
		}
	}

	if len(sites) == 0 {
		return about
	}
	isReplaced := func(name string) bool { return replacedGroups[name] }
	remaining := slices.DeleteFunc(slices.Clone(about), isReplaced)
	return append(remaining, sites...)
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

// itemOf sums up problems with the same cause in one item. The summary and the command come from the first
// problem.
func (d Status) itemOf(problems []Problem) statusItem {
	first := problems[0]
	stateAndWave := nonEmptyJoin(first.State, ", wave ", first.Args["wave"])
	item := statusItem{Summary: first.Summary, Command: first.Command, manual: first.Manual}
	if first.State != "" {
		item.Summary = nonEmptyJoin(stateAndWave, ": ", first.Summary)
	}

	// A problem of a rollout is about the groups that it affects, or else about the rollout itself.
	if first.Subject.Rollout != "" {
		item.About = first.Affected
		item.Summary = nonEmptyJoin(item.Summary, "; ", first.Fix)
		if len(item.About) == 0 {
			item.About = []string{first.Args["title"]}
		}
		return item
	}

	// A problem without a subject is about the groups that it lists.
	if first.concernsOnlyAffected() {
		item.About = first.Affected
		item.Summary = first.Summary + "; " + first.Fix
		item.Command = d.command("tree") + " -o yaml"
		return item
	}

	// Otherwise the item is about the subjects of all problems.
	var affected []string
	for _, p := range problems {
		item.About = append(item.About, cmp.Or(p.Subject.name(), "all users"))
		affected = append(affected, p.Affected...)
		if p.Summary != first.Summary {
			// The summaries differ, so the first one is displayed only as an example.
			example := nonEmptyJoin(first.Subject.name(), ": ", first.Summary)
			item.Summary = cmp.Or(stateAndWave, string(first.Severity)) + " (" + example + ")"
		}
	}

	if len(affected) > 0 {
		item.Summary += "; this also affects " + phrase.List(affected, maxStatusNames)
	}

	// For some causes, the command alone is not enough, so add the fix.
	if problem.KindOf(first.Cause).StatusHasFix {
		item.Summary += "; " + first.Fix
	}

	// A problem has the argument SettingArg if a setting would have limited its effects. Add the fix of the first
	// such problem.
	hasSettingArg := func(p Problem) bool { return p.Args[problem.SettingArg] != "" }
	if i := slices.IndexFunc(problems, hasSettingArg); i >= 0 {
		item.Summary += "; " + problems[i].Fix
	}

	item.Command = d.nextCommand(problems)
	return item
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

	if !d.WholeFabric && !d.hasRollouts {
		// A single top group without a parent is headquarters. Its status is then incomplete because it has no
		// leader, which the text calls "root".
		reason := "only headquarters' status has them"
		if len(d.Groups) == 1 && parentPath(d.Groups[0]) == "" {
			reason = "headquarters has no root"
		}
		b.WriteString("Rollouts and conflicts are left out: " + reason + ".\n")
	}

	writeSection := func(title string, items []statusItem) {
		if len(items) > 0 {
			b.WriteString("\n" + s.paint(bold, title) + "\n")
		}

		// A single extra item is displayed, because "and 1 more" would take its place anyway.
		if n := len(items) - maxStatusItems; n > 1 {
			more := statusItem{
				About:   []string{fmt.Sprintf("and %d more", n)},
				Command: d.command("status") + " -o yaml",
			}
			items = append(items[:maxStatusItems:maxStatusItems], more)
		}

		for _, item := range items {
			names := item.About
			if item.displayedNames != nil {
				names = item.displayedNames
			}
			text := nonEmptyJoin(phrase.List(names, maxStatusNames), ": ", item.Summary)
			fmt.Fprintf(&b, "  %s\n    $ %s\n", Clean(text), s.paint(cyan, Clean(item.Command)))
			if item.manual != "" {
				fmt.Fprintf(&b, "    %s\n", s.paint(dim, "see "+Clean(item.manual)))
			}
		}
	}

	writeSection("Waiting for a person", d.Decisions)
	writeSection("Unhealthy", d.Unhealthy)
	writeSection("Advice", d.Advice)
	writeSection("Rollouts", d.Rollouts)
	if d.BytesLeft > 0 {
		backlog := statusItem{
			About:   []string{Plural(d.SitesFetching, "site")},
			Summary: Bytes(d.BytesLeft) + " left",
			Command: d.command("links"),
		}
		writeSection("Backlog", []statusItem{backlog})
	}
	return b.String()
}
