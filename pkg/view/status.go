package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Status is the document of `status`.
type Status struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf"`
	// Groups are those at the top of what is described.
	Groups []string `json:"groups"`
	// WholeFabric is set if rollouts, conflicts and deletions are included. Only headquarters knows them.
	WholeFabric  bool `json:"wholeFabric"`
	Sites        int  `json:"sites"`
	HealthySites int  `json:"healthySites"`
	// Decisions wait for a person. Unhealthy has an entry for each cause, the most frequent first.
	Decisions []statusItem `json:"decisions"`
	Unhealthy []statusItem `json:"unhealthy"`
	// Rollouts are the active ones that wait for nobody.
	Rollouts []statusItem `json:"rollouts"`
	// BytesLeft have still to come to some sites, which SitesFetching counts.
	BytesLeft     int64 `json:"bytesLeft"`
	SitesFetching int   `json:"sitesFetching"`
}

// statusItem is something to know about some sites, groups or refs, with the command to run next.
type statusItem struct {
	About   []string `json:"about"`
	Summary string   `json:"summary"`
	Command string   `json:"command"`
}

// statusShown bounds the items of a section, and statusNames the names of an item, in the text.
const statusShown, statusNames = 5, 3

// These causes of a site's state are decisions, too.
const causeDeletion, causeSubscription = "deletion-waits", "subscription-waits"

// WholeFabric reports whether the tree is that of headquarters, with a root.
func (t Tree) WholeFabric() bool {
	return t.NoRoot == "" && slices.ContainsFunc(t.Groups, func(g Group) bool { return parentPath(g.Group) == "" })
}

// StatusOf sums up the documents of other commands. All but the tree may be empty.
func StatusOf(t Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) Status {
	d := Status{SchemaVersion: SchemaVersion, AsOf: t.AsOf, WholeFabric: t.WholeFabric(), Groups: []string{},
		Decisions: []statusItem{}, Unhealthy: []statusItem{}, Rollouts: []statusItem{}}
	for _, g := range t.Groups { // parents come first
		if !slices.ContainsFunc(d.Groups, func(top string) bool { return grouppath.Within(g.Group, top) }) {
			d.Groups = append(d.Groups, g.Group)
		}
	}
	for _, r := range rollouts.Rollouts {
		about, summary := []string{r.title()}, nonEmptyJoin(nonEmptyJoin(r.Phase, ", wave ", r.place()), ": ", r.Reason)
		if groups := t.leftBehind(r); len(groups) > 0 {
			d.Decisions = append(d.Decisions, statusItem{groups, "may still serve " + r.title() + ", which was rolled back",
				"fanoutctl rollout show " + r.ID})
		}
		switch {
		case r.Ended != nil:
		case r.Phase == catalog.RolloutAwaitingApproval:
			d.Decisions = append(d.Decisions, statusItem{about, summary, "fanoutctl rollout approve " + r.ID})
		case len(r.Awaited) > 0: // the reason offers to skip them, which is not the first thing to try
			d.Decisions = append(d.Decisions, statusItem{about, summary, "fanoutctl rollout show " + r.ID})
		case r.Phase == catalog.RolloutPaused: // to resume it would accept its failures
			d.Decisions = append(d.Decisions, statusItem{about, summary, "fanoutctl rollout show " + r.ID})
		default:
			d.Rollouts = append(d.Rollouts, statusItem{about, summary, "fanoutctl rollout watch " + r.ID})
		}
	}
	for _, c := range conflicts.Conflicts {
		d.decide(c.Ref, "two pushes to the same tag conflict", "fanoutctl conflicts")
	}
	held := false
	for _, x := range deletions.Deletions {
		if x.State == "held" {
			held = true
			d.decide(x.Ref, "the deletion waits for approval", "fanoutctl deletions list")
		}
	}
	d.addSites(t, func(m Member) bool {
		cause := cmp.Or(m.ExactCause, m.Cause)
		return cause == causeSubscription || cause == causeDeletion && held ||
			states.Site(m.State) == states.Conflict && len(conflicts.Conflicts) > 0
	})
	if t.AccessOpenSince != nil {
		d.decide("all users", "no roles apply, so everybody may do everything", "fanoutctl access apply -f FILE")
	}
	return d
}

// leftBehind returns the groups that a rollback has not reached. It leaves out those that have left the tree, and those
// whose tags fanout does not change.
func (t Tree) leftBehind(r RolloutSummary) (groups []string) {
	for _, g := range t.Groups {
		if slices.Contains(r.LeftBehind, g.Group) && slices.ContainsFunc(g.Members, r.changesTagsAt) {
			groups = append(groups, g.Group)
		}
	}
	return groups
}

// changesTagsAt reports whether a rollout can change tags at a site. In shadow mode, that needs a takeover.
func (r RolloutSummary) changesTagsAt(m Member) bool {
	return m.Mode == "" || slices.ContainsFunc(r.Refs, func(x RolloutRef) bool {
		repository, _, _ := strings.Cut(x.Ref, ":")
		return catalog.MatchPatterns(strings.Split(m.TakenOver, ", "), nil, repository)
	})
}

// decide adds a name to the decision with a summary. The command is that for the first name.
func (d *Status) decide(name, summary, command string) {
	i := slices.IndexFunc(d.Decisions, func(item statusItem) bool { return item.Summary == summary })
	if i < 0 {
		d.Decisions = append(d.Decisions, statusItem{[]string{name}, summary, command})
	} else if about := d.Decisions[i].About; about[len(about)-1] != name { // equal names follow each other
		d.Decisions[i].About = append(about, name)
	}
}

// addDecisions adds what a person must decide or set at a site. It returns the site's other warnings.
func (d *Status) addDecisions(group string, m Member) []string {
	if m.ExactCause == causeSubscription {
		d.decide(group, "the changed subscription waits for approval, which apply --allow-removals gives to Group documents",
			"fanoutctl deletions list --group "+group)
	}
	if m.Faults != "" {
		d.decide(m.Site, "the settings have faults", "fanoutctl tree "+group)
	}
	if end := m.CertificateExpires; end != nil && d.AsOf != nil && !m.CertificateRenews && end.After(*d.AsOf) &&
		end.Sub(*d.AsOf) < certificateSoon {
		d.decide(m.Site, "the certificate expires soon",
			fmt.Sprintf("fanoutctl ca issue --ca-dir DIR --out DIR --group %s --site %s", group, m.Site))
		m.CertificateExpires = nil
	}
	if m.RegistryOpen {
		d.decide(m.Site, "everybody can push to the registry", "fanoutctl tree "+group)
	}
	if m.ExistingImages > 0 {
		d.decide(m.Site, "images from before fanout are not published", "fanoutctl publish --existing --dry-run")
	}
	return m.warnings(d.AsOf)
}

// addSites counts the sites, and lists what `tree --unhealthy` shows, except for sites that only wait for a decision.
func (d *Status) addSites(t Tree, waits func(Member) bool) {
	type problem struct{ name, state, reason string }
	var causes []string
	problems := map[string][]problem{}
	add := func(cause string, p problem) {
		if problems[cause] = append(problems[cause], p); len(problems[cause]) == 1 {
			causes = append(causes, cause)
		}
	}
	cutOff := t.CutOff
	for _, g := range t.Groups {
		explained := goesWell(g.State, g.LagSeconds)
		for _, m := range g.Members {
			if d.Sites++; m.BytesLeft > 0 {
				d.BytesLeft, d.SitesFetching = d.BytesLeft+m.BytesLeft, d.SitesFetching+1
			}
			if (Picture{Tree: t}).well(m) {
				d.HealthySites++
			}
			well := goesWell(m.State, m.LagSeconds)
			if warnings := d.addDecisions(g.Group, m); !well && !waits(m) {
				add(m.State+" "+cmp.Or(m.ExactCause, m.Cause), problem{m.Site, m.State, m.Reason})
			} else if len(warnings) > 0 {
				add("warning", problem{m.Site, "warning", strings.Join(warnings, ", and ")})
			}
			explained = explained || !well
			if !well && m.Cause == "no-parent" {
				cutOff = nil // the site says it
			}
		}
		if !explained {
			add("group "+g.State, problem{g.Group, g.State, g.Reason})
		}
	}
	for _, cause := range causes {
		first := problems[cause][0]
		item := statusItem{Summary: nonEmptyJoin(first.state, ": ", first.reason), Command: d.command("tree") + " --unhealthy"}
		for _, p := range problems[cause] {
			if item.About = append(item.About, p.name); p.reason != first.reason {
				item.Summary = first.state + " (" + nonEmptyJoin(first.name, ": ", first.reason) + ")"
			}
		}
		if len(item.About) == 1 && d.WholeFabric { // at headquarters, describe needs a role for all groups
			item.Command = "fanoutctl describe " + first.name
		}
		d.Unhealthy = append(d.Unhealthy, item)
	}
	slices.SortStableFunc(d.Unhealthy, func(a, b statusItem) int { return cmp.Compare(len(b.About), len(a.About)) })
	if cutOff != nil {
		d.Unhealthy = append(d.Unhealthy, statusItem{[]string{cutOff.Group}, "not attached to a parent", "fanoutctl doctor"})
	}
}

// command returns a command for the groups that the status describes.
func (d Status) command(name string) string {
	if d.WholeFabric || len(d.Groups) != 1 {
		return "fanoutctl " + name
	}
	return "fanoutctl " + name + " " + d.Groups[0]
}

// Well reports whether all is healthy, and nothing waits for a person.
func (d Status) Well() bool { return len(d.Decisions)+len(d.Unhealthy) == 0 }

// Text returns a summary, and a section for each list that has items.
func (d Status) Text(s Style) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %d of %s healthy.", Clean(strings.Join(d.Groups, ", ")), d.HealthySites, Plural(d.Sites, "site"))
	if d.Well() {
		b.WriteString(" Nothing waits for a person.")
	}
	b.WriteString("\n")
	if !d.WholeFabric {
		b.WriteString("Rollouts and conflicts are left out: only headquarters' status has them.\n")
	}
	section := func(title string, items []statusItem) {
		if len(items) > 0 {
			b.WriteString("\n" + s.paint(bold, title) + "\n")
		}
		if n := len(items) - statusShown; n > 1 {
			more := statusItem{[]string{fmt.Sprintf("and %d more", n)}, "", d.command("status") + " -o yaml"}
			items = append(items[:statusShown:statusShown], more)
		}
		for _, item := range items {
			text := nonEmptyJoin(phrase.List(item.About, statusNames), ": ", item.Summary)
			fmt.Fprintf(&b, "  %s\n    $ %s\n", Clean(text), s.paint(cyan, Clean(item.Command)))
		}
	}
	section("Waiting for a person", d.Decisions)
	section("Unhealthy", d.Unhealthy)
	section("Rollouts", d.Rollouts)
	if d.BytesLeft > 0 {
		section("Backlog", []statusItem{{[]string{Plural(d.SitesFetching, "site")}, Bytes(d.BytesLeft) + " left", d.command("links")}})
	}
	return b.String()
}
