package view

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/states"
)

// Picture is a Tree with the options for its text. The options do not affect JSON and YAML, which contain the
// whole tree.
//
// The text is a table with a row for each group, followed by indented rows for its sites and for the groups
// below it. A subtree is a group with all groups below it. To fold a subtree is to hide it, and to count it in
// a summary row such as "… 2 groups, 3 sites: synced". Tree.arrange puts the groups in order, and Picture.rows
// builds the rows.
type Picture struct {
	Tree
	// Depth is the number of levels to display, or 0 for all levels. Hidden subtrees are summarized in one
	// line.
	Depth int `json:"-"`
	// Fold hides healthy subtrees. Unhealthy hides them too, and also hides the healthy sites of the other
	// groups. Sites that are syncing count as healthy.
	Fold, Unhealthy bool `json:"-"`
	// Wide adds columns for registries, disks, certificates and versions.
	Wide bool `json:"-"`
}

// Text returns a table in which each group is listed below its parent, with its sites.
func (t Tree) Text(s Style) string { return Picture{Tree: t}.Text(s) }

// Text returns the table of groups and sites, followed by the fixes for their problems, a summary and
// warnings.
func (p Picture) Text(s Style) string {
	return p.table(s) +
		p.todos().text(s, maxTodos) + "\n" +
		p.Summary() + "\n" +
		p.agentVersionsText() +
		unpublishedSummary(s, p.Unpublished, p.UnpublishedTotal) +
		p.existingImagesText() +
		p.openRegistriesText(s) +
		p.faultsText(s) +
		p.Limits.text(s, p.AsOf) +
		unreadText(s, p.Unread, p.AsOf)
}

// todos returns the fixes for the problems in the tree, and for the reasons why sites wait.
func (p Picture) todos() *todos {
	var out todos
	for _, prob := range p.Problems() {
		addProblemFix(&out, prob)
	}

	// Add the fixes (Mend) that sites report without having a problem, for example while they wait.
	for _, g := range p.Groups {
		for _, m := range g.Members {
			if states.Site(m.State).IsSilent() {
				continue // Its last report may be out of date.
			}
			isListed := slices.Contains(out.subjectsByFix[m.Mend], Clean(m.Site))
			if !isListed {
				out.add(m.Site, m.Mend)
			}
		}
	}
	return &out
}

// addProblemFix adds the fix for a problem to the section "What to do". A fix makes sense alone only if a row of
// the table describes the problem. Otherwise the summary of the problem goes before it.
func addProblemFix(out *todos, prob Problem) {
	fixWithSummary := prob.Summary + "; " + prob.Fix
	switch {
	case prob.State != "":
		// The problem is the state of a site or a group, which its row already describes.
		out.add(prob.Subject.name(), prob.Fix)
	case problem.KindOf(prob.Cause).NotInTree:
		// The problem does not concern delivery, so the tree leaves it out.
	case prob.concernsOnlyAffected():
		for _, group := range prob.Affected {
			out.add(group, fixWithSummary)
		}
	case mayLackRow(prob) && prob.Fix != "":
		out.add(prob.Subject.name(), fixWithSummary)
	case prob.Severity == SeverityDecision:
		// Decisions are printed in paragraphs of their own.
	default:
		out.add(prob.Subject.name(), prob.Fix)
	}
}

// mayLackRow reports whether the table may have no row that describes the problem.
func mayLackRow(prob Problem) bool {
	if prob.Subject.Site == "" {
		return true
	}

	// A site's row may also say nothing of a notice, which is less severe than an error, and whose fix needs more
	// than a command (StatusHasFix).
	kind := problem.KindOf(prob.Cause)
	return kind.StatusHasFix && kind.Severity != problem.Error
}

// table returns the table of groups and sites. If the style folds long tables, healthy groups may only be
// counted.
func (p Picture) table(s Style) string {
	head := append([]string{"GROUP / SITE"}, p.statusHeadings()...)
	rows := p.rows()
	hiddenHealthy := 0
	if s.shouldFold(len(rows)) {
		rows = p.problemsFirst().rows()
		hiddenHealthy = p.countFoldableGroups()
	}

	if !p.Wide {
		head, rows = dropOptionalColumns(s.Width, head, rows)
	}

	hiddenStates := slices.Repeat([]string{"healthy"}, hiddenHealthy)
	return table(s, head, rows) + foldedText("hidden group", hiddenStates, false /* hasDisplayedRows */)
}

// statusHeadings returns the headings of the columns that follow the name of a group or a site.
func (p Picture) statusHeadings() []string {
	head := []string{"STATE", "REVISION", "LAG", "REFS LEFT", "BYTES LEFT", "RATE", "ETA"}
	if p.Wide {
		head = append(head, "REGISTRY", "DISK", "CERTIFICATE", "VERSION")
	}
	return append(head, "CONTACT", "REASON")
}

// problemsFirst returns a copy of p that hides healthy subtrees, and lists unhealthy subtrees before their
// siblings.
func (p Picture) problemsFirst() Picture {
	all := p.arrange()
	concerns := map[string]concern{}
	for i, placed := range all {
		if p.allHealthy(all[i:subtreeEnd(all, i)]) {
			concerns[placed.group.Group] = concernNone
		} else {
			concerns[placed.group.Group] = concernWarning
		}
	}

	// Move the unhealthy groups to the front. The healthy groups stay in the tree, and Fold hides them.
	unhealthyGroups, healthyGroups := triage(p.Groups, func(g Group) concern { return concerns[g.Group] })
	p.Groups = slices.Concat(unhealthyGroups, healthyGroups)
	p.Fold = true
	return p
}

// countFoldableGroups counts the groups that Fold hides, without those that the options Depth and Unhealthy hide
// anyway.
func (p Picture) countFoldableGroups() int {
	if p.Unhealthy {
		return 0 // It hides all groups that Fold hides.
	}

	count := 0
	all := p.arrange()
	for i, placed := range all {
		isTop := placed.depth == 0
		isWithinDepth := p.Depth == 0 || placed.depth < p.Depth
		if !isTop && isWithinDepth && p.allHealthy(all[i:subtreeEnd(all, i)]) {
			count++
		}
	}
	return count
}

// rows returns a row for each displayed group and site. Hidden subtrees that follow each other at the same
// depth share one summary row.
func (p Picture) rows() (rows [][]cell) {
	remaining := p.arrange()
	for len(remaining) > 0 {
		if hidden := p.leadingHiddenSubtrees(remaining); len(hidden) > 0 {
			rows = append(rows, hiddenGroupsRow(hidden))
			remaining = remaining[len(hidden):]
			continue
		}

		rows = append(rows, p.groupRow(remaining[0]))
		rows = append(rows, p.siteRows(remaining[0])...)
		remaining = remaining[1:]
	}
	return rows
}

// leadingHiddenSubtrees returns the beginning of groups, as far as it consists of hidden subtrees at the depth
// of the first group. The result is empty if the first group is displayed.
func (p Picture) leadingHiddenSubtrees(groups []placedGroup) []placedGroup {
	end := 0
	for end < len(groups) && groups[end].depth == groups[0].depth {
		subtree := groups[end:subtreeEnd(groups, end)]
		if !p.hidesSubtree(subtree) {
			break
		}
		end += len(subtree)
	}
	return groups[:end]
}

// hiddenGroupsRow returns the summary row for hidden groups, indented like the first of them.
func hiddenGroupsRow(hidden []placedGroup) []cell {
	folded := foldedGroups{depth: hidden[0].depth}
	for _, placed := range hidden {
		folded.addGroup(placed.group)
	}
	return folded.row()
}

// siteRows returns the rows for the sites of a group. With the option Unhealthy, the healthy sites share one
// summary row at the end.
func (p Picture) siteRows(placed placedGroup) (rows [][]cell) {
	healthySites := foldedGroups{depth: placed.depth + 1}
	for _, m := range placed.group.Members {
		if p.Unhealthy && problem.SiteIsHealthy(m.facts(), p.AsOf) {
			healthySites.addSite(m)
		} else {
			rows = append(rows, p.memberRow(placed, m))
		}
	}
	if healthySites.sites > 0 {
		rows = append(rows, healthySites.row())
	}
	return rows
}

// hidesSubtree reports whether the options hide a subtree. The slice has the top group of the subtree first,
// followed by all groups below it. A group at the top level is never hidden.
func (p Picture) hidesSubtree(subtree []placedGroup) bool {
	depth := subtree[0].depth
	if p.Depth > 0 && depth >= p.Depth {
		return true
	}

	hidesHealthy := p.Fold || p.Unhealthy
	return hidesHealthy && depth > 0 && p.allHealthy(subtree)
}

// subtreeEnd returns the index after the last group below all[i], so that all[i:end] is the subtree of that
// group. The groups must be in the order that Tree.arrange returns.
func subtreeEnd(all []placedGroup, i int) int {
	end := i + 1
	for end < len(all) && all[end].depth > all[i].depth {
		end++
	}
	return end
}

// allHealthy reports whether all of the groups and their sites are healthy.
func (p Picture) allHealthy(groups []placedGroup) bool {
	for _, placed := range groups {
		if !problem.GroupIsHealthy(placed.group.facts(), p.AsOf) {
			return false
		}
	}
	return true
}

// foldedGroups collects the numbers for a summary row, which stands for hidden groups or for the hidden sites
// of one group.
type foldedGroups struct {
	// depth is the level to which the row is indented.
	depth int

	groups    int
	sites     int
	bytesLeft int64
	accepted  acceptedTags

	// stateOrder has the keys of sitesByState in the order of their first appearance.
	stateOrder   []string
	sitesByState map[string]int
}

func (f *foldedGroups) addGroup(g Group) {
	f.groups++
	for _, m := range g.Members {
		f.addSite(m)
	}
}

func (f *foldedGroups) addSite(m Member) {
	f.sites++
	f.bytesLeft += m.BytesLeft
	f.accepted = f.accepted.plus(m)

	if f.sitesByState == nil {
		f.sitesByState = map[string]int{}
	}
	if f.sitesByState[m.State] == 0 {
		f.stateOrder = append(f.stateOrder, m.State)
	}
	f.sitesByState[m.State]++
}

// row returns the summary row. It has a single cell, which spans all columns on a terminal.
func (f *foldedGroups) row() []cell {
	return []cell{{text: strings.Repeat("  ", f.depth) + f.text(), color: dim}}
}

// text returns a summary such as "… 2 groups, 3 sites: 2 synced, 1 syncing". If all sites are in the same
// state, it names the state without a number.
func (f *foldedGroups) text() string {
	text := "… "
	if f.groups > 0 {
		text += Plural(f.groups, "group") + ", "
	}
	text += Plural(f.sites, "site")

	var parts []string
	if len(f.stateOrder) == 1 {
		parts = append(parts, f.stateOrder[0])
	} else {
		for _, st := range f.stateOrder {
			parts = append(parts, fmt.Sprintf("%d %s", f.sitesByState[st], st))
		}
	}
	if f.bytesLeft > 0 {
		parts = append(parts, Bytes(f.bytesLeft)+" left")
	}
	parts = append(parts, f.accepted.text()...)

	if len(parts) == 0 {
		return text
	}
	return text + ": " + strings.Join(parts, ", ")
}

// groupRow returns the row of a group. The columns that apply only to sites are empty.
func (p Picture) groupRow(placed placedGroup) []cell {
	group := placed.group
	name := nonEmptyJoin(group.Group, " ", group.DisplayName)
	hasUnusualParent := group.Parent != "" && group.Parent != parentPath(group.Group)
	if hasUnusualParent {
		name += " (attached to " + group.Parent + ")"
	}

	groupState := stateCell(group.State)
	isWorseBelow := group.Worst != "" && group.Worst != group.State && group.WorstAt != group.Group
	if isWorseBelow {
		groupState = cell{text: group.State + ", below: " + group.Worst, color: stateColor(group.Worst)}
	}

	revision := countText(group.Revision)
	lag := lagText(group.Lag, group.LagSeconds)
	if hasNeverReported(group.State, group.Revision) {
		revision = ""
		lag = ""
	}

	row := []cell{
		{text: strings.Repeat("  ", placed.depth) + name, color: bold},
		groupState,
		number(revision),
		number(lag),
		plain(""), // REFS LEFT
		number(bytesText(group.BytesLeft)),
		plain(""), // RATE
		number(etaText(group.EtaSeconds)),
	}
	if p.Wide {
		row = append(row, plain(""), plain(""), plain(""), plain("")) // REGISTRY, DISK, CERTIFICATE, VERSION
	}

	// The reason of a site is displayed in the row of that site, so leave it out here.
	reason := group.reasonWithoutMember()
	// A group has the state of its worst site, so it can be unreachable although its leader (Root) answers.
	// Point that out.
	if states.Site(group.State) == states.Unreachable && group.Answers {
		reason = nonEmptyJoin("root "+group.Root+" answers", "; ", reason)
	}
	return append(row, plain(ago(p.AsOf, group.LastContact)), plain(reason))
}

// hasNeverReported reports whether a group or a site has never sent a report. Its revision is then unknown
// rather than 0.
func hasNeverReported(state string, revision uint64) bool {
	return revision == 0 && states.Site(state).IsSilent()
}

// nameWithRoles returns the name of the site, followed by its roles in its group.
func (m Member) nameWithRoles(group Group) string {
	name := m.Site
	switch m.Site {
	case group.Root: // the leader
		name += " (root)"
	case group.Carrier: // the member that fetches content from the parent group
		name += " (carrier)"
	}

	// A witness is a member without a registry. It needs no mark if the column STATE already says "witness".
	isWitness := m.RegistryType == "none"
	if m.Standby {
		name += " (standby)"
	} else if isWitness && states.Site(m.State) != states.Witness {
		name += " (witness)"
	}
	return name
}

// memberRow returns the row of the site m, which is a member of the placed group.
func (p Picture) memberRow(placed placedGroup, m Member) []cell {
	name := plain(strings.Repeat("  ", placed.depth+1) + m.nameWithRoles(placed.group))
	return append([]cell{name}, p.statusCells(m)...)
}

// statusCells returns the cells of a site below statusHeadings.
func (p Picture) statusCells(m Member) []cell {
	lag := ""
	if m.Lag > 0 || m.LagSeconds >= 1 {
		lag = lagText(m.Lag, m.LagSeconds)
	}
	revision := countText(m.Revision)
	if hasNeverReported(m.State, m.Revision) {
		revision = ""
	}

	row := []cell{
		stateCell(m.State),
		number(revision),
		number(lag),
		number(nonzeroText(m.Pending)),
		number(bytesText(m.BytesLeft)),
		number(rateText(m.Rate)),
		number(etaText(m.EtaSeconds)),
	}
	if p.Wide {
		certificate := untilText(p.AsOf, m.CertificateExpires)
		row = append(row, plain(m.Registry), plain(disksText(m)), plain(certificate), plain(m.versionText()))
	}

	remarks := m.remarks(p.AsOf)
	if m.Platforms != "" {
		remarks = append(remarks, "receives only "+m.Platforms)
	}

	// The only mode is "shadow". TakenOver lists the replication rules of Harbor in whose place fanout already
	// delivers.
	if m.Mode != "" {
		remarks = append(remarks, nonEmptyJoin(m.Mode+" mode", ", except for the rules ", m.TakenOver))
	}
	return append(row, plain(ago(p.AsOf, m.LastContact)), plain(strings.Join(remarks, "; ")))
}

// nonEmptyJoin joins text and more with the separator. If more is empty, it returns only text.
func nonEmptyJoin(text, separator, more string) string {
	if more == "" {
		return text
	}
	return text + separator + more
}

// acceptedTags counts the tags that differ from the catalog, and that the settings or the shadow mode leave as
// they are.
type acceptedTags struct{ missing, changed uint64 }

// plus returns the sum of a and the accepted tags of a site.
func (a acceptedTags) plus(m Member) acceptedTags {
	return acceptedTags{missing: a.missing + m.AcceptedMissing, changed: a.changed + m.AcceptedChanged}
}

// text describes the accepted tags. The result is a slice, so that callers can append it to a list: it has one
// element, or none if no tag differs.
func (a acceptedTags) text() []string {
	var parts []string
	if a.missing > 0 {
		parts = append(parts, Plural(int(a.missing), "tag")+" missing")
	}
	if a.changed > 0 {
		parts = append(parts, Plural(int(a.changed), "tag")+" changed")
	}

	if len(parts) == 0 {
		return nil
	}
	return []string{strings.Join(parts, " and ") + " (accepted)"}
}

// remarks returns the texts for the column REASON of a site: warnings first, then the reasons for its state,
// and then the accepted tags.
func (m Member) remarks(now *time.Time) []string {
	var warnings []string
	reasons := nonEmpty(m.Reason)

	// Only the summaries are used, so the path of the group can be empty.
	for _, p := range problem.OfSite(m.facts(), "" /* group */, now) {
		summary := p.Summary.GetText()
		switch {
		case summary == m.Reason, p.Severity == problem.Decision:
			// The reason is already in the list, and decisions are printed below the table.
		case p.State == "":
			// The problem is not the site's state, but something in addition to it.
			warnings = append(warnings, summary)
		default:
			reasons = append(reasons, summary)
		}
	}
	return slices.Concat(warnings, reasons, acceptedTags{}.plus(m).text())
}

// disksText returns the free and total space on the disk of the spool, and on the disk of an embedded
// registry. The second disk is left out if its text is the same.
func disksText(m Member) string {
	var texts []string
	for _, d := range []*Disk{m.Disk, m.RegistryDisk} {
		if d == nil {
			continue
		}
		text := Bytes(d.Free) + " of " + Bytes(d.Total)
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, ", registry ")
}

// untilText describes an expiry time relative to now. It returns the time itself if now is nil, and "" if then
// is nil.
func untilText(now, then *time.Time) string {
	switch {
	case then == nil:
		return ""
	case now == nil:
		return timeText(then)
	case !then.After(*now):
		return "expired"
	}
	return "expires in " + durationText(then.Sub(*now))
}

// maxDurationSeconds limits a number of seconds to half of what a Duration can hold, so that the conversion can't
// overflow.
const maxDurationSeconds = math.MaxInt64 / 2e9

// secondsText formats a number of seconds as a duration.
func secondsText(seconds float64) string {
	return durationText(time.Duration(min(seconds, maxDurationSeconds) * float64(time.Second)))
}

// lagText returns the number of revisions by which a group or a site is behind, followed by the lag in time. A
// time below one second is displayed only if revisions are missing.
func lagText(lag uint64, seconds float64) string {
	text := countText(lag)
	isBehind := lag > 0 && seconds > 0
	if seconds >= 1 || isBehind {
		text += " (" + secondsText(seconds) + ")"
	}
	return text
}

// etaText formats the estimated time until all content has arrived. It returns "" if there is no estimate.
func etaText(seconds float64) string {
	if seconds <= 0 {
		return ""
	}
	return secondsText(seconds)
}

// nonEmpty returns a slice that contains s, or nil if s is empty.
func nonEmpty(s string) []string {
	if s == "" {
		return nil
	}
	return []string{s}
}

// Summary returns one line with the numbers of groups and sites, and the number of sites in each state.
func (t Tree) Summary() string {
	var stateOrder []string
	counts := map[string]int{}
	sites := 0
	accepted := acceptedTags{}
	for _, g := range t.Groups {
		for _, m := range g.Members {
			sites++
			accepted = accepted.plus(m)
			if counts[m.State] == 0 {
				stateOrder = append(stateOrder, m.State)
			}
			counts[m.State]++
		}
	}

	parts := make([]string, 0, len(stateOrder))
	for _, st := range stateOrder {
		parts = append(parts, fmt.Sprintf("%d %s", counts[st], Clean(st)))
	}
	parts = append(parts, accepted.text()...)

	text := Plural(len(t.Groups), "group") + ", " + Plural(sites, "site")
	if len(parts) > 0 {
		text += ": " + strings.Join(parts, ", ")
	}
	return text + asOfSuffix(t.AsOf)
}

// placedGroup is a group with its level in the displayed tree. The top level has the depth 0.
type placedGroup struct {
	group Group
	depth int
}

// arrange returns the groups in depth-first order, so that each group is followed by the groups below it.
// t.Groups may be in any order.
func (t Tree) arrange() []placedGroup {
	tops, children := t.topsAndChildren()
	walk := groupWalk{children: children, seen: map[string]bool{}}
	for _, g := range tops {
		walk.visit(g, 0)
	}

	// Groups can name each other as parents while the tree changes. No top group leads to such a cycle, so the
	// first group that is still left goes to the top level, too.
	for _, g := range t.Groups {
		walk.visit(g, 0)
	}
	return walk.placed
}

// topsAndChildren returns the groups without a known parent, and the other groups by the path of their parent.
func (t Tree) topsAndChildren() (tops []Group, children map[string][]Group) {
	known := map[string]bool{}
	for _, g := range t.Groups {
		known[g.Group] = true
	}

	children = map[string][]Group{}
	for _, g := range t.Groups {
		parent := g.Parent
		if parent == "" && !g.Answers {
			// A leader that does not respond can't report its parent, so assume the parent from the group's
			// path.
			parent = parentPath(g.Group)
		}
		if parent == "" || !known[parent] || parent == g.Group {
			tops = append(tops, g)
			continue
		}
		children[parent] = append(children[parent], g)
	}
	return tops, children
}

// groupWalk collects groups in depth-first order.
type groupWalk struct {
	children map[string][]Group
	seen     map[string]bool
	placed   []placedGroup
}

// visit places a group and the groups below it. It skips the groups that already have a place.
func (w *groupWalk) visit(g Group, depth int) {
	if w.seen[g.Group] {
		return
	}
	w.seen[g.Group] = true
	w.placed = append(w.placed, placedGroup{group: g, depth: depth})
	for _, child := range w.children[g.Group] {
		w.visit(child, depth+1)
	}
}

// parentPath returns the path of a group without its last element. It returns "" for headquarters.
func parentPath(group string) string {
	i := strings.LastIndexByte(group, '/')
	if i < 0 {
		return ""
	}
	return group[:i]
}
