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

// Picture is a Tree with the options for its text. As a document, it is the whole tree.
type Picture struct {
	Tree
	// Depth is the number of levels to show; 0 means all. Hidden subtrees are summarized in one line.
	Depth int `json:"-"`
	// Fold hides healthy subtrees; Unhealthy also hides healthy sites. Sites that are syncing count as
	// healthy.
	Fold, Unhealthy bool `json:"-"`
	// Wide also shows registries, disks, certificates and versions.
	Wide bool `json:"-"`
}

// Text returns a table of groups below their parents, with their sites.
func (t Tree) Text(s Style) string { return Picture{Tree: t}.Text(s) }

// Text returns the table.
func (p Picture) Text(s Style) string {
	return p.table(s) + p.todos().text(s, maxTodos) + "\n" +
		p.Summary() + "\n" + unpublishedSummary(s, p.Unpublished, p.UnpublishedTotal) +
		p.existingImagesText() + p.openRegistriesText(s) + p.faultsText(s) + p.Limits.text(s, p.AsOf) + unreadText(s, p.Unread, p.AsOf)
}

// todos returns what to do about the problems, and about what sites wait for.
func (p Picture) todos() *todos {
	var out todos
	for _, x := range p.Problems() {
		kind := problem.KindOf(x.Cause)
		isNotice := kind.StatusHasFix && kind.Severity != problem.Error
		needsSummary := x.Subject.Site == "" || isNotice // no row may show it
		switch {
		case x.State != "":
			out.add(x.Subject.name(), x.Fix)
		case kind.NotInTree:
		case x.concernsOnlyAffected():
			for _, group := range x.Affected {
				out.add(group, x.Summary+"; "+x.Fix)
			}
		case needsSummary && x.Fix != "":
			out.add(x.Subject.name(), x.Summary+"; "+x.Fix)
		case x.Severity != SeverityDecision: // decisions have paragraphs of their own
			out.add(x.Subject.name(), x.Fix)
		}
	}
	for _, g := range p.Groups {
		for _, m := range g.Members {
			if listed := slices.Contains(out.subjectsByFix[m.Mend], Clean(m.Site)); !listed && !states.Site(m.State).Silent() {
				out.add(m.Site, m.Mend)
			}
		}
	}
	return &out
}

func (p Picture) table(s Style) string {
	head := []string{"GROUP / SITE", "STATE", "REVISION", "LAG", "REFS LEFT", "BYTES LEFT", "RATE", "ETA"}
	if p.Wide {
		head = append(head, "REGISTRY", "DISK", "CERTIFICATE", "VERSION")
	}
	head = append(head, "CONTACT", "REASON")
	rows := p.rows()
	healthy := 0
	if s.folds(len(rows)) {
		p, healthy = p.problemsFirst()
		rows = p.rows()
	}
	if !p.Wide {
		head, rows = narrowed(s.Width, head, rows)
	}
	return table(s, head, rows) + foldedText("hidden group", slices.Repeat([]string{"healthy"}, healthy), false)
}

// problemsFirst returns a folded picture in which the groups on the path to a problem come before their siblings.
// healthy is the number of groups that only this folding hides.
func (p Picture) problemsFirst() (_ Picture, healthy int) {
	all := p.arrange()
	concerns := map[string]concern{}
	for i, at := range all {
		if !p.allWell(all[i:subtree(all, i)]) {
			concerns[at.group.Group] = concernWarning
			continue
		}
		concerns[at.group.Group] = concernNone
		if !p.Unhealthy && at.depth > 0 && (p.Depth == 0 || at.depth < p.Depth) {
			healthy++
		}
	}
	displayed, hidden := triage(p.Groups, func(g Group) concern { return concerns[g.Group] })
	p.Groups = slices.Concat(displayed, hidden)
	p.Fold = true
	return p, healthy
}

func (p Picture) rows() (rows [][]cell) {
	all := p.arrange()
	var folded foldedGroups
	flush := func() {
		if folded.groups > 0 {
			rows = append(rows, folded.row())
		}
		folded = foldedGroups{}
	}
	for i := 0; i < len(all); {
		at, end := all[i], subtree(all, i)
		hide := p.Depth > 0 && at.depth >= p.Depth || (p.Fold || p.Unhealthy) && at.depth > 0 && p.allWell(all[i:end])
		if folded.groups > 0 && (!hide || folded.depth != at.depth) {
			flush()
		}
		if hide {
			folded.depth = at.depth
			for _, x := range all[i:end] {
				folded.add(x.group)
			}
			i = end
			continue
		}
		rows = append(rows, p.groupRow(at))
		well := foldedGroups{depth: at.depth + 1} // the hidden sites of a group that is shown
		for _, m := range at.group.Members {
			if p.Unhealthy && problem.SiteIsHealthy(m.facts(), p.AsOf) {
				well.site(m)
			} else {
				rows = append(rows, p.memberRow(at, m))
			}
		}
		if well.sites > 0 {
			rows = append(rows, well.row())
		}
		i++
	}
	flush()
	return rows
}

// subtree returns the end of the groups below the i-th.
func subtree(all []placed, i int) int {
	end := i + 1
	for end < len(all) && all[end].depth > all[i].depth {
		end++
	}
	return end
}

func (p Picture) allWell(all []placed) bool {
	return !slices.ContainsFunc(all, func(x placed) bool { return !problem.GroupIsHealthy(x.group.facts(), p.AsOf) })
}

// foldedGroups summarizes hidden groups, or hidden sites of a group.
type foldedGroups struct {
	depth, groups, sites int
	left                 int64 // in bytes
	accepted             accepted
	order                []string
	counts               map[string]int
}

func (f *foldedGroups) add(g Group) {
	f.groups++
	for _, m := range g.Members {
		f.site(m)
	}
}

func (f *foldedGroups) site(m Member) {
	f.sites++
	f.left += m.BytesLeft
	f.accepted = f.accepted.with(m)
	if f.counts == nil {
		f.counts = map[string]int{}
	}
	if f.counts[m.State] == 0 {
		f.order = append(f.order, m.State)
	}
	f.counts[m.State]++
}

func (f *foldedGroups) row() []cell {
	return []cell{{text: strings.Repeat("  ", f.depth) + f.text(), color: dim}}
}

func (f *foldedGroups) text() string {
	text := "… "
	if f.groups > 0 {
		text += Plural(f.groups, "group") + ", "
	}
	text += Plural(f.sites, "site")
	var parts []string
	for _, st := range f.order {
		parts = append(parts, fmt.Sprintf("%d %s", f.counts[st], st))
		if len(f.order) == 1 {
			parts = []string{st}
		}
	}
	if f.left > 0 {
		parts = append(parts, Bytes(f.left)+" left")
	}
	parts = append(parts, f.accepted.text()...)
	if len(parts) == 0 {
		return text
	}
	return text + ": " + strings.Join(parts, ", ")
}

func (p Picture) groupRow(at placed) []cell {
	g := at.group
	name := nonEmptyJoin(g.Group, " ", g.DisplayName)
	if up := parentPath(g.Group); g.Parent != "" && g.Parent != up {
		name += " (attached to " + g.Parent + ")"
	}
	st := state(g.State)
	if g.Worst != "" && g.Worst != g.State && g.WorstAt != g.Group {
		st = cell{text: g.State + ", below: " + g.Worst, color: stateColor(g.Worst)}
	}
	revision := count(g.Revision)
	lag := lagText(g.Lag, g.LagSeconds)
	if unheard(g.State, g.Revision) {
		revision = ""
		lag = ""
	}
	row := []cell{
		{text: strings.Repeat("  ", at.depth) + name, color: bold}, st, number(revision), number(lag),
		plain(""), number(bytesText(g.BytesLeft)), plain(""), number(etaText(g.EtaSeconds)),
	}
	if p.Wide {
		row = append(row, plain(""), plain(""), plain(""), plain(""))
	}
	reason := g.reasonWithoutMember()                            // that of a site is in its row
	if states.Site(g.State) == states.Unreachable && g.Answers { // a group has the state of its worst site
		reason = nonEmptyJoin("root "+g.Root+" answers", "; ", reason)
	}
	return append(row, plain(ago(p.AsOf, g.LastContact)), plain(reason))
}

// unheard reports whether a group or site has never reported, so that its revision is unknown and not 0.
func unheard(state string, revision uint64) bool {
	return revision == 0 && states.Site(state).Silent()
}

func (p Picture) memberRow(at placed, m Member) []cell {
	g := at.group
	name := m.Site
	if m.Site == g.Root {
		name += " (root)"
	}
	if m.Site == g.Carrier && g.Carrier != g.Root {
		name += " (carrier)"
	}
	if m.Standby {
		name += " (standby)"
	} else if m.RegistryType == "none" && states.Site(m.State) != states.Witness {
		name += " (witness)"
	}
	lag := ""
	if m.Lag > 0 || m.LagSeconds >= 1 {
		lag = lagText(m.Lag, m.LagSeconds)
	}
	revision := count(m.Revision)
	if unheard(m.State, m.Revision) {
		revision = ""
	}
	row := []cell{
		plain(strings.Repeat("  ", at.depth+1) + name), state(m.State), number(revision), number(lag), number(nonzero(m.Pending)),
		number(bytesText(m.BytesLeft)), number(rate(m.Rate)), number(etaText(m.EtaSeconds)),
	}
	if p.Wide {
		row = append(row, plain(m.Registry), plain(disksText(m)), plain(untilText(p.AsOf, m.CertificateExpires)), plain(m.Version))
	}
	why := m.remarks(p.AsOf)
	if m.Platforms != "" {
		why = append(why, "receives only "+m.Platforms)
	}
	if m.Mode != "" {
		why = append(why, nonEmptyJoin(m.Mode+" mode", ", except for the rules ", m.TakenOver))
	}
	return append(row, plain(ago(p.AsOf, m.LastContact)), plain(strings.Join(why, "; ")))
}

// nonEmptyJoin returns a text, and another one behind a separator if there is one.
func nonEmptyJoin(text, separator, more string) string {
	if more == "" {
		return text
	}
	return text + separator + more
}

// accepted counts the tags that differ from the catalog and are left like that.
type accepted struct{ missing, changed uint64 }

func (a accepted) with(m Member) accepted {
	return accepted{a.missing + m.AcceptedMissing, a.changed + m.AcceptedChanged}
}

// text returns one text, or none if no tag differs.
func (a accepted) text() []string {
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

// remarks returns what is shown beside the state of a site.
func (m Member) remarks(now *time.Time) []string {
	var warnings []string
	reasons := nonEmpty(m.Reason)
	for _, p := range problem.OfSite(m.facts(), "", now) {
		switch summary := p.Summary.GetText(); {
		case summary == m.Reason, p.Severity == problem.Decision: // decisions are below the table
		case p.State == "":
			warnings = append(warnings, summary)
		default:
			reasons = append(reasons, summary)
		}
	}
	return slices.Concat(warnings, reasons, accepted{}.with(m).text())
}

func disksText(m Member) string {
	var out []string
	for _, d := range []*Disk{m.Disk, m.RegistryDisk} {
		if d != nil {
			text := Bytes(d.Free) + " of " + Bytes(d.Total)
			if len(out) == 0 || out[0] != text {
				out = append(out, text)
			}
		}
	}
	return strings.Join(out, ", registry ")
}

// untilText returns how long it is until then.
func untilText(now, then *time.Time) string {
	switch {
	case then == nil:
		return ""
	case now == nil:
		return stamp(then)
	case !then.After(*now):
		return "expired"
	}
	return "expires in " + span(then.Sub(*now))
}

func lagText(lag uint64, seconds float64) string {
	text := count(lag)
	if seconds >= 1 || lag > 0 && seconds > 0 {
		text += " (" + span(time.Duration(min(seconds, math.MaxInt64/2e9)*float64(time.Second))) + ")"
	}
	return text
}

func etaText(seconds float64) string {
	if seconds <= 0 {
		return ""
	}
	return span(time.Duration(min(seconds, math.MaxInt64/2e9) * float64(time.Second)))
}

func nonEmpty(s string) []string {
	if s == "" {
		return nil
	}
	return []string{s}
}

// Summary counts the sites by state.
func (t Tree) Summary() string {
	var order []string
	counts := map[string]int{}
	sites := 0
	left := accepted{}
	for _, g := range t.Groups {
		for _, m := range g.Members {
			sites++
			left = left.with(m)
			if counts[m.State] == 0 {
				order = append(order, m.State)
			}
			counts[m.State]++
		}
	}
	parts := make([]string, 0, len(order))
	for _, st := range order {
		parts = append(parts, fmt.Sprintf("%d %s", counts[st], Clean(st)))
	}
	parts = append(parts, left.text()...)
	text := Plural(len(t.Groups), "group") + ", " + Plural(sites, "site")
	if len(parts) > 0 {
		text += ": " + strings.Join(parts, ", ")
	}
	return text + asOf(t.AsOf)
}

type placed struct {
	group Group
	depth int
}

// arrange puts each group below its parent, in any order of the input. Groups without a known parent are at
// the top level, and so are groups that name each other as parents, which can happen during a change.
func (t Tree) arrange() []placed {
	known := map[string]bool{}
	for _, g := range t.Groups {
		known[g.Group] = true
	}
	children := map[string][]Group{}
	var tops []Group
	for _, g := range t.Groups {
		up := g.Parent
		if up == "" && !g.Answers {
			up = parentPath(g.Group) // it may still be attached, but its root doesn't respond
		}
		if up == "" || !known[up] || up == g.Group {
			tops = append(tops, g)
			continue
		}
		children[up] = append(children[up], g)
	}
	var out []placed
	seen := map[string]bool{}
	var walk func(g Group, depth int)
	walk = func(g Group, depth int) {
		if seen[g.Group] {
			return
		}
		seen[g.Group] = true
		out = append(out, placed{g, depth})
		for _, child := range children[g.Group] {
			walk(child, depth+1)
		}
	}
	for _, g := range tops {
		walk(g, 0)
	}
	for _, g := range t.Groups {
		walk(g, 0)
	}
	return out
}

func parentPath(group string) string {
	i := strings.LastIndexByte(group, '/')
	return group[:max(i, 0)]
}
