package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Status is the document of `status`.
type Status struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf"`
	// Groups are those at the top of what is described.
	Groups       []string `json:"groups"`
	Sites        int      `json:"sites"`
	HealthySites int      `json:"healthySites"`
	// Decisions wait for a person. Unhealthy has an entry for each cause, the most frequent first.
	Decisions []StatusItem `json:"decisions"`
	Unhealthy []StatusItem `json:"unhealthy"`
	// Rollouts are the active ones that wait for nobody.
	Rollouts []StatusItem `json:"rollouts"`
	// BytesLeft have still to come to some sites, which SitesFetching counts.
	BytesLeft     int64 `json:"bytesLeft"`
	SitesFetching int   `json:"sitesFetching"`
}

// StatusItem is something to know about some sites, groups or refs, with the command to run next.
type StatusItem struct {
	About   []string `json:"about"`
	Summary string   `json:"summary"`
	Command string   `json:"command"`
}

// statusShown bounds the items of a section, and statusNames the names of an item, in the text.
const statusShown, statusNames = 5, 3

// StatusOf sums up the documents of other commands. All but the tree may be empty.
func StatusOf(t Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) Status {
	d := Status{SchemaVersion: SchemaVersion, AsOf: t.AsOf, Groups: []string{}, Decisions: []StatusItem{}, Rollouts: []StatusItem{}}
	d.addTree(t)
	for _, r := range rollouts.Rollouts {
		if r.Ended != nil {
			continue
		}
		item := StatusItem{[]string{r.title()}, r.Phase + ", wave " + r.place(), "fanoutctl rollout watch " + r.ID}
		if verb := map[string]string{catalog.RolloutAwaitingApproval: "approve", catalog.RolloutPaused: "resume"}[r.Phase]; verb != "" {
			item.Summary, item.Command = strings.TrimSuffix(item.Summary+": "+r.Reason, ": "), "fanoutctl rollout "+verb+" "+r.ID
			d.Decisions = append(d.Decisions, item)
		} else {
			d.Rollouts = append(d.Rollouts, item)
		}
	}
	var conflicting, deleted, narrowed []string
	for _, s := range deletions.Subscriptions {
		narrowed = append(narrowed, s.Group)
	}
	for _, c := range conflicts.Conflicts {
		conflicting = append(conflicting, c.Ref)
	}
	for _, x := range deletions.Deletions {
		if x.State == "held" {
			deleted = append(deleted, x.Ref)
		}
	}
	for _, item := range []StatusItem{
		{conflicting, "two pushes to the same tag conflict", "fanoutctl conflicts"},
		{deleted, "the deletion waits for approval", "fanoutctl deletions list"},
		{narrowed, "the changed subscription waits for approval", "fanoutctl deletions list"},
	} {
		if len(item.About) > 0 {
			d.Decisions = append(d.Decisions, item)
		}
	}
	return d
}

// addTree counts the sites, and lists what `tree --unhealthy` shows.
func (d *Status) addTree(t Tree) {
	d.Unhealthy = []StatusItem{}
	causes, known := map[string]int{}, map[string]bool{}
	add := func(name, cause, summary string) {
		i, seen := causes[cause]
		if !seen {
			i, causes[cause] = len(d.Unhealthy), len(d.Unhealthy)
			d.Unhealthy = append(d.Unhealthy, StatusItem{Summary: summary, Command: "fanoutctl describe " + name})
		} else if item := &d.Unhealthy[i]; item.Command != "fanoutctl tree --unhealthy" {
			item.Summary, item.Command = item.About[0]+" is "+item.Summary, "fanoutctl tree --unhealthy"
		}
		d.Unhealthy[i].About = append(d.Unhealthy[i].About, name)
	}
	for _, g := range t.Groups {
		known[g.Group] = true
	}
	for _, g := range t.Groups {
		if !known[g.Parent] {
			d.Groups = append(d.Groups, g.Group)
		}
		explained := goesWell(g.State, g.LagSeconds)
		for _, m := range g.Members {
			if d.Sites++; m.BytesLeft > 0 {
				d.BytesLeft, d.SitesFetching = d.BytesLeft+m.BytesLeft, d.SitesFetching+1
			}
			switch warnings := m.warnings(t.AsOf); {
			case !goesWell(m.State, m.LagSeconds):
				add(m.Site, m.State+" "+cmp.Or(m.ExactCause, m.Cause), strings.TrimSuffix(m.State+": "+m.Reason, ": "))
				explained = true
			case m.Faults != "":
				add(m.Site, "faults", m.State+", but its settings have faults: "+m.Faults)
			case len(warnings) > 0:
				add(m.Site, "warnings", m.State+", but "+strings.Join(warnings, ", and "))
			default:
				d.HealthySites++
			}
		}
		if !explained {
			add(g.Group, "group "+g.State, strings.TrimSuffix(g.State+": "+g.Reason, ": "))
		}
	}
	slices.SortStableFunc(d.Unhealthy, func(a, b StatusItem) int { return cmp.Compare(len(b.About), len(a.About)) })
}

// Well reports whether all is healthy, and nothing waits for a person.
func (d Status) Well() bool { return len(d.Decisions)+len(d.Unhealthy) == 0 }

// Text returns a summary, and a section for each list that has items.
func (d Status) Text(Style) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %d of %s healthy.", Clean(strings.Join(d.Groups, ", ")), d.HealthySites, phrase.Count(d.Sites, "site"))
	if len(d.Decisions) == 0 {
		b.WriteString(" No decision waits for a person.")
	}
	b.WriteString("\n")
	section := func(title, more string, items []StatusItem) {
		if len(items) > 0 {
			b.WriteString("\n" + title + ":\n")
		}
		for _, item := range items[:min(len(items), statusShown)] {
			about := strings.Join(item.About[:min(len(item.About), statusNames)], ", ")
			if n := len(item.About) - statusNames; n > 0 {
				about += fmt.Sprintf(" and %d more", n)
			}
			if len(item.About) > 1 && title == "Unhealthy" {
				item.Summary = "for example, " + item.Summary
			}
			fmt.Fprintf(&b, "  %s: %s\n    %s\n", Clean(about), Clean(item.Summary), Clean(item.Command))
		}
		if n := len(items) - statusShown; n > 0 {
			fmt.Fprintf(&b, "  and %d more\n    %s\n", n, more)
		}
	}
	section("Waiting for a person", "fanoutctl status -o yaml", d.Decisions)
	section("Unhealthy", "fanoutctl tree --unhealthy", d.Unhealthy)
	section("Rollouts", "fanoutctl rollout list", d.Rollouts)
	if d.BytesLeft > 0 {
		fmt.Fprintf(&b, "\nBacklog:\n  %s for %s\n    fanoutctl links\n", Bytes(d.BytesLeft), phrase.Count(d.SitesFetching, "site"))
	}
	return b.String()
}
