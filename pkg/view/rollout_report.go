package view

import (
	"cmp"
	"fmt"
	"html/template"
	"io"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// auditReport is the content of `rollout report`, which documents a rollout for an audit. The Markdown and the
// HTML form are both made from it, so they have the same sections. The template reportPage uses the names of
// the fields.
type auditReport struct {
	Title    string
	Facts    [][2]string // pairs of a name and a value
	Sections []reportTable
}

// reportTable is one section of an auditReport.
type reportTable struct {
	Title string
	None  string // the text that replaces the table if there are no rows
	Head  []string
	Rows  [][]string
}

// auditReport collects the facts and sections of the report. It makes the facts and all cells safe to print.
func (r Rollout) auditReport() auditReport {
	var sections []reportTable
	if notes := r.releaseNotesReport(); len(notes.Rows) > 0 {
		sections = append(sections, notes)
	}
	sections = append(sections, r.imagesReport(), r.gatesReport(), r.exceptionsReport())
	sections = append(sections, r.workloadsReport()...)
	sections = append(sections, r.sitesReport(), r.stepsReport())

	for _, t := range sections {
		for _, row := range t.Rows {
			for i := range row {
				row[i] = Clean(row[i])
			}
		}
	}
	return auditReport{Title: "Rollout " + r.ID + ": " + r.Phase, Facts: r.reportFacts(), Sections: sections}
}

// reportFacts returns the names and values at the top of the report. It leaves out those without a value.
func (r Rollout) reportFacts() (facts [][2]string) {
	addFact := func(name, value string) {
		if value != "" {
			facts = append(facts, [2]string{name, Clean(value)})
		}
	}

	if r.Release != nil {
		addFact("Release", r.Release.String())
	}
	// TrimSuffix drops the separator before an actor or a reason that is empty.
	addFact("Started", strings.TrimSuffix(timeText(r.Started)+" by "+r.Actor, " by "))
	addFact("Ended", timeText(r.Ended))
	addFact("Plan", r.Plan)
	addFact("Reason", r.Reason)
	if u := r.Undone; u != nil {
		addFact("Rolled back", strings.TrimSuffix(timeText(u.At)+" by "+u.By+": "+u.Reason, ": "))
	}
	if r.PastFreezes != nil {
		addFact("Also frozen groups", timeText(r.PastFreezes.At)+" "+r.PastFreezes.text())
	}
	addFact("As of", timeText(r.AsOf))
	return facts
}

// releaseNotesReport has a row for each line of the notes in the release file.
func (r Rollout) releaseNotesReport() reportTable {
	section := reportTable{Title: "Release notes", Head: []string{"Notes"}}
	for _, line := range r.Release.noteLines() {
		section.Rows = append(section.Rows, []string{line})
	}
	return section
}

// imagesReport lists the promoted refs.
func (r Rollout) imagesReport() reportTable {
	section := reportTable{Title: "Images", Head: []string{"Ref", "Digest", "From"}}
	for _, x := range r.Refs {
		section.Rows = append(section.Rows, []string{x.Ref, x.Digest, x.Source})
	}
	for _, x := range r.Unchanged {
		section.Rows = append(section.Rows, []string{x.Ref, x.Digest, "unchanged"})
	}
	return section
}

// gatesReport lists the approvals and checks of all waves, with their results.
func (r Rollout) gatesReport() reportTable {
	section := reportTable{
		Title: "Approvals and checks",
		None:  "The plan has none.",
		Head:  []string{"Wave", "Gate", "Result", "By", "Time", "Detail"},
	}

	for _, w := range r.Waves {
		for _, g := range w.Gates {
			result := g.Result
			if g.Skipped != "" {
				result = "skipped"
			}
			gate := g.When + " the wave: " + g.Kind
			section.Rows = append(section.Rows, []string{w.Name, gate, result, g.By, timeText(g.At), g.reportDetail()})
		}
	}
	return section
}

// reportDetail describes what a gate has checked, the answers that it got, and why a person has skipped it.
// Each of these parts may be empty, so separators that are left over are trimmed.
func (g RolloutGate) reportDetail() string {
	detail := strings.TrimPrefix(g.URL+" "+g.Detail, " ")
	if g.Metric != nil {
		detail += " " + g.Metric.Query
		for _, a := range g.Metric.Answers {
			detail += fmt.Sprintf("; %s: %s", timeText(a.At), a.text())
		}
	}
	if g.Skipped != "" {
		detail = strings.TrimSpace(detail) + "; skipped: " + g.Skipped
	}
	return strings.Trim(detail, "; ")
}

// exceptionsReport lists where the rollout departed from its plan:
//
//   - refs that are shared with a later rollout, or were taken over by one (see RolloutRef)
//   - groups without a wave
//   - rules and checks that a person decided to ignore
//   - groups that have not succeeded, or that needed several attempts
func (r Rollout) exceptionsReport() reportTable {
	section := reportTable{
		Title: "Exceptions",
		None:  "Each group got the release.",
		Head:  []string{"Wave", "Group", "State", "Since", "Reason"},
	}
	addForAllGroups := func(wave, state string, at *time.Time, reason string) {
		section.Rows = append(section.Rows, []string{wave, "all", state, timeText(at), reason})
	}

	// A ref that was superseded only after the end did not affect this rollout, so it gets no row.
	for _, x := range r.Refs {
		switch {
		case x.Shared:
			addForAllGroups("all", "stayed", nil /* at */, x.Ref+" is needed by rollout "+x.SupersededBy)
		case x.SupersededBy != "" && !x.supersededAfterEnd:
			addForAllGroups("all", "superseded", nil /* at */, x.Ref+" was taken over by rollout "+x.SupersededBy)
		}
	}

	for _, g := range r.WithoutWave {
		section.Rows = append(section.Rows, []string{"none", g, "left out", "", "the plan has no wave for it"})
	}

	for _, w := range r.Waves {
		// Past names the rule that a person decided to ignore, such as "window".
		for _, x := range w.Exceptions {
			addForAllGroups(w.Name, "continued past "+x.Past, x.At, "by "+x.By+": "+x.Reason)
		}
		for _, g := range w.Gates {
			if g.Skipped != "" {
				addForAllGroups(w.Name, "continued past "+catalog.PastCheck, g.At, "by "+g.By+": "+g.Skipped)
			}
		}

		for _, g := range w.Groups {
			if g.Phase == catalog.GroupSucceeded && g.Attempts <= 1 {
				continue
			}
			reason := g.Reason
			if g.Attempts > 1 {
				reason = strings.TrimPrefix(fmt.Sprintf("%s; got the release %s", reason, Times(g.Attempts)), "; ")
			}
			section.Rows = append(section.Rows, []string{w.Name, g.Group, g.Phase, timeText(g.Since), reason})
		}
	}

	return section
}

// sitesReport lists the state of each ref at each site. A site that was rolled back gets an additional row for
// the time in which it had the release.
func (r Rollout) sitesReport() reportTable {
	section := reportTable{
		Title: "Sites",
		None:  "No site has reported.",
		Head:  []string{"Site", "Group", "Ref", "State", "Digest", "Since", "Reason"},
	}

	promotedDigests := map[string]string{}
	for _, x := range r.Refs {
		promotedDigests[x.Ref] = x.Digest
	}

	for _, s := range r.Sites {
		// Got is the time of the delivery, and is set only if the site was rolled back since.
		if s.Got != nil {
			digest := cmp.Or(promotedDigests[s.Ref], "none")
			section.Rows = append(section.Rows, []string{
				s.Site, s.Group, s.Ref, string(states.Delivered), digest, timeText(s.Got), "until it was rolled back",
			})
		}
		section.Rows = append(section.Rows, []string{
			s.Site, s.Group, s.Ref, s.State, cmp.Or(s.Digest, "none"), timeText(s.Time), s.Reason,
		})
	}
	return section
}

// stepsReport lists the history of the rollout.
func (r Rollout) stepsReport() reportTable {
	section := reportTable{Title: "History", None: "No steps are stored.", Head: []string{"Time", "By", "Step"}}
	for _, s := range r.Steps {
		section.Rows = append(section.Rows, []string{timeText(s.At), s.Actor, s.Text})
	}
	return section
}

// markdownEscaper escapes the characters that Markdown, or HTML inside it, would treat as markup.
var markdownEscaper = strings.NewReplacer(
	"\\", "\\\\",
	"`", "\\`",
	"*", "\\*",
	"_", "\\_",
	"[", "\\[",
	"]", "\\]",
	"<", "&lt;",
	">", "&gt;",
	"&", "&amp;",
	"|", "\\|",
	"~", "\\~",
	"#", "\\#",
	"!", "\\!",
	"$", "\\$",
)

// Markdown returns a report about the rollout for an audit, in Markdown.
func (r Rollout) Markdown() string {
	doc := r.auditReport()
	var out strings.Builder
	out.WriteString("# " + markdownEscaper.Replace(doc.Title) + "\n\n")
	for _, f := range doc.Facts {
		out.WriteString("- " + f[0] + ": " + markdownEscaper.Replace(f[1]) + "\n")
	}

	for _, t := range doc.Sections {
		out.WriteString("\n## " + t.Title + "\n\n")
		if len(t.Rows) == 0 {
			out.WriteString(t.None + "\n")
			continue
		}

		out.WriteString("| " + strings.Join(t.Head, " | ") + " |\n|" + strings.Repeat(" --- |", len(t.Head)) + "\n")
		for _, row := range t.Rows {
			cells := make([]string, len(row))
			for i, c := range row {
				cells[i] = markdownEscaper.Replace(c)
			}
			out.WriteString("| " + strings.Join(cells, " | ") + " |\n")
		}
	}

	return out.String()
}

// reportPage formats an auditReport as HTML.
var reportPage = template.Must(template.New("report").Parse(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>{{.Title}}</title>
<style>
body { font: 15px/1.4 system-ui, sans-serif; margin: 2em }
table { border-collapse: collapse }
th, td { border: 1px solid #999; padding: .2em .5em; text-align: left; vertical-align: top; overflow-wrap: anywhere }
</style>
<h1>{{.Title}}</h1>
<ul>{{range .Facts}}
<li>{{index . 0}}: {{index . 1}}</li>{{end}}
</ul>{{range .Sections}}
<h2>{{.Title}}</h2>{{if .Rows}}
<table>
<tr>{{range .Head}}<th>{{.}}</th>{{end}}</tr>{{range .Rows}}
<tr>{{range .}}<td>{{.}}</td>{{end}}</tr>{{end}}
</table>{{else}}
<p>{{.None}}</p>{{end}}{{end}}
</html>
`))

// WriteHTML writes the same report as [Rollout.Markdown], as an HTML page that needs no other files.
func (r Rollout) WriteHTML(w io.Writer) error { return reportPage.Execute(w, r.auditReport()) }
