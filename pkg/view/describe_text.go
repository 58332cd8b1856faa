package view

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// described writes lines with a name and a value, and sections with a heading.
type described struct {
	strings.Builder
	s Style
}

// line writes a name and a value. It omits unknown values.
func (b *described) line(name, value string) {
	if value != "" {
		fmt.Fprintf(b, "%s  %s\n", pad(name+":", 18), Clean(value))
	}
}

// list writes one value per line, with the name in front of the first.
func (b *described) list(name string, values []string) {
	for _, v := range values {
		fmt.Fprintf(b, "%s  %s\n", pad(name, 18), Clean(v))
		name = ""
	}
}

func (b *described) part(title, text string) {
	if text != "" {
		fmt.Fprintf(b, "\n%s\n%s", b.s.paint(bold, title), text)
	}
}

var kindTitles = map[string]string{"group": "Group", "site": "Site", "ref": "Ref"}

// Text returns one line for each fact, then tables, then the latest events.
func (d Describe) Text(s Style) string {
	b := &described{s: s}
	fmt.Fprintf(b, "%s %s%s\n\n", s.paint(bold, cmp.Or(kindTitles[d.Kind], Clean(d.Kind))), s.paint(bold, Clean(d.Name)), asOf(d.AsOf))
	switch {
	case d.Record != nil:
		d.writeRef(b)
	case d.Kind == "site" && d.Group != nil:
		d.writeSite(b)
	case d.Group != nil:
		d.writeGroup(b)
	}
	if len(d.Conflicts) > 0 {
		b.part("Conflicts", Conflicts{Conflicts: d.Conflicts}.Text(s))
	}
	if len(d.Rollouts) > 0 {
		b.part("Rollouts", Rollouts{AsOf: d.AsOf, Rollouts: d.Rollouts}.Text(s))
	}
	var events strings.Builder
	for _, e := range d.Events {
		events.WriteString(e.Text(s))
	}
	b.part("Events", cmp.Or(events.String(), "No recent events.\n"))
	for _, n := range d.Notes {
		b.WriteString("\n" + Clean(n) + "\n")
	}
	return b.String()
}

// writeState writes what groups and sites have in common.
func (b *described) writeState(state, reason string, revision, lag uint64, seconds float64) {
	fmt.Fprintf(b, "%s  %s\n", pad("State:", 18), b.s.paint(stateColor(state), Clean(cmp.Or(state, "unknown"))))
	b.line("Reason", reason)
	if !unheard(state, revision) {
		b.line("Revision", count(revision))
	}
	if lag > 0 || seconds >= 1 {
		b.line("Lag", lagText(lag, seconds))
	}
}

func (d Describe) writeGroup(b *described) {
	g := d.Group
	b.line("Display name", g.DisplayName)
	b.writeState(g.State, g.Reason, g.Revision, g.Lag, g.LagSeconds)
	if g.Worst != "" && g.Worst != g.State && g.WorstAt != g.Group {
		b.line("Worst below", g.Worst+" at "+g.WorstAt)
	}
	b.line("Root", cmp.Or(g.Root, "unknown"))
	b.line("Term", nonzero(g.Term))
	b.line("Carrier", g.Carrier)
	for _, members := range d.sharedRegistries {
		b.line("Shared registry", members)
	}
	switch {
	case g.Parent != "":
		attached := "Attached to"
		if g.State != "" && states.Site(g.State).Silent() && !g.Answers {
			attached = "Was attached to"
		}
		b.line(attached, g.Parent)
	case g.DetachedSince != nil:
		b.line("Attached to", "no parent since "+stamp(g.DetachedSince))
	}
	if d.Parents != nil {
		b.list("Parents:", *d.Parents)
		b.list("Fallback parents:", *d.FallbackParents)
	}
	b.line("Last contact", ago(d.AsOf, g.LastContact))
	if sub := d.Subscription; sub != nil {
		b.list("Subscription:", sub.lines())
		if lines := sub.tagLines(); len(lines) > 0 {
			b.list("Tags:", lines)
		}
		unit := "tag"
		if sub.KeepsImages {
			unit = "image"
		}
		b.line("Keeps", keepText(sub.Keep, unit))
	}
	var labels []string
	for _, k := range slices.Sorted(maps.Keys(g.Labels)) {
		labels = append(labels, k+"="+g.Labels[k])
	}
	b.line("Labels", strings.Join(labels, ", "))
	if f := g.Freeze; f != nil {
		b.line("Frozen", fmt.Sprintf("until %s by %s: %s", stamp(f.Until), f.By, f.Reason))
	}
	d.writeSettings(b)
	if len(d.Servers) > 0 {
		votes := 0
		rows := make([][]cell, 0, len(d.Servers))
		for _, m := range d.Servers {
			if m.Voter {
				votes++
			}
			rows = append(rows, []cell{plain(m.Site), plain(cmp.Or(m.Role, "unknown")),
				plain(voteText(m.Voter)), plain(m.RaftAddress), plain(m.FabricAddress), plain(m.ID)})
		}
		b.part(fmt.Sprintf("Voters (majority: %d of %d)", votes/2+1, votes), table(b.s, []string{"SITE", "ROLE", "VOTE", "RAFT", "FABRIC", "ID"}, rows))
	}
	b.part("Members", Picture{Tree: Tree{AsOf: d.AsOf, Groups: []Group{*g}}, Wide: true}.table(b.s))
	d.writeTransfers(b)
	if d.Children != nil && len(*d.Children) > 0 {
		b.part("Attached groups", Picture{Tree: Tree{AsOf: d.AsOf, Groups: *d.Children}}.table(b.s))
	}
}

func (d Describe) writeSettings(b *described) {
	var rows [][]cell
	for _, s := range d.Settings {
		from := "default"
		switch {
		case s.Own && s.Document != "":
			from = "own file, overrides Group " + s.Document
		case s.Own:
			from = "own file"
		case s.Document != "":
			from = "Group " + s.Document
		}
		rows = append(rows, []cell{plain(s.Key), plain(s.Value), plain(from)})
	}
	if rows != nil {
		b.part("Settings", table(b.s, []string{"KEY", "VALUE", "FROM"}, rows))
	}
}

// sharedRegistriesOf names the members of each registry that several of them use.
func sharedRegistriesOf(g *adminv1.TreeGroup) (lines []string) {
	for _, m := range g.GetMembers() {
		if len(m.GetSharesRegistryWith()) == 0 {
			continue
		}
		sites := append([]string{m.GetSite()}, m.GetSharesRegistryWith()...)
		slices.Sort(sites)
		if line := strings.Join(sites, ", "); !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return lines
}

func voteText(voter bool) string {
	if voter {
		return "yes"
	}
	return "no"
}

func (d Describe) writeTransfers(b *described) {
	if len(d.Transfers) > 0 {
		b.part("Transfers", Top{AsOf: d.AsOf, Transfers: d.Transfers}.Text(b.s))
	}
}

func (s Subscriptions) lines() (out []string) {
	if s.Everything {
		return []string{"everything"}
	}
	if len(s.AnyOf) == 0 {
		return []string{"nothing"}
	}
	for _, x := range s.AnyOf {
		text := strings.Join(x.Repositories, ", ")
		if len(x.Exclude) > 0 {
			text += " except " + strings.Join(x.Exclude, ", ")
		}
		if x.Keep > 0 {
			text += ", " + keepText(x.Keep, "tag")
		}
		out = append(out, text)
	}
	return out
}

func (s Subscriptions) tagLines() (out []string) {
	for _, r := range s.Tags {
		text := cmp.Or(strings.Join(r.Include, ", "), "all")
		if len(r.Exclude) > 0 {
			text += " except " + strings.Join(r.Exclude, ", ")
		}
		if len(r.Repositories) > 0 {
			text = "in " + strings.Join(r.Repositories, ", ") + ": " + text
		}
		out = append(out, text)
	}
	return out
}

func keepText(n uint32, unit string) string {
	if n == 0 {
		return ""
	}
	return "the newest " + Plural(int(n), unit) + " of each repository"
}

func (d Describe) writeSite(b *described) {
	g := d.Group
	b.line("Group", g.Group)
	var m Member
	if len(g.Members) > 0 {
		m = g.Members[0]
	}
	role := "member"
	switch {
	case g.Root == d.Name && g.Carrier == d.Name:
		role = "root and carrier"
	case g.Root == d.Name:
		role = "root"
	case g.Carrier == d.Name:
		role = "carrier"
	case m.RegistryType == "none":
		role = "witness"
	}
	b.line("Role", role)
	b.writeState(m.State, strings.Join(m.remarks(d.AsOf), "; "), m.Revision, m.Lag, m.LagSeconds)
	fixes := nonEmpty(m.Mend)
	for _, p := range problem.OfSite(m.facts(), g.Group, d.AsOf) {
		if fix := p.Fix.GetText(); fix != "" && !slices.Contains(fixes, fix) {
			fixes = append(fixes, fix)
		}
	}
	b.list("Fix:", fixes)
	registry := m.Registry
	if m.RegistryType != "" {
		registry = strings.TrimSpace(registry + " (" + m.RegistryType + ")")
	}
	b.line("Registry", registry)
	b.line("Shared with", m.SharesRegistryWith)
	b.line("Platforms", m.Platforms)
	for _, x := range d.Servers {
		b.line("Vote", voteText(x.Voter))
		b.line("Raft", x.RaftAddress)
	}
	b.line("Incarnation", d.Incarnation)
	b.line("Version", m.Version)
	b.line("Last contact", ago(d.AsOf, m.LastContact))
	if m.Stale && m.LastContact != nil {
		b.line("Known from", "its last report, at "+stamp(m.LastContact))
	}
	b.line("Certificate", untilText(d.AsOf, m.CertificateExpires))
	b.line("Agent disk", disksText(m))
	switch {
	case m.Stale && m.BytesLeft > 0:
		b.line("Bytes left", "unknown; "+Bytes(m.BytesLeft)+" in its last report")
	case m.BytesLeft > 0:
		left := append([]string{Bytes(m.BytesLeft)}, nonEmpty(rate(m.Rate))...)
		left = append(left, nonEmpty(etaText(m.EtaSeconds))...)
		b.line("Bytes left", strings.TrimSpace(strings.Join(left, ", ")))
	}
	d.writeTransfers(b)
	if d.Pending != nil {
		d.writePending(b, m)
	}
}

func (d Describe) writePending(b *described, m Member) {
	more := d.PendingTotal - min(uint64(len(*d.Pending)), d.PendingTotal)
	if len(*d.Pending) == 0 {
		text := m.nothingPending()
		if more > 0 {
			text = Plural(int(more), "ref") + ", not listed here."
		}
		b.part("Pending", text+"\n")
		return
	}
	rows := make([][]cell, 0, len(*d.Pending))
	for _, p := range *d.Pending {
		reason := p.why(d.AsOf)
		if p.Mend != "" {
			reason = strings.TrimPrefix(reason+"; fix: "+p.Mend, "; ")
		}
		rows = append(rows, []cell{plain(p.Ref), state(p.State), plain(digests.Short(p.Want)),
			number(bytesText(p.BytesLeft)), plain(ago(d.AsOf, p.Since)), plain(reason)})
	}
	title := "Pending"
	if m.Stale {
		title = "Pending then"
	}
	b.part(fmt.Sprintf("%s, %d of %s", title, len(rows), Plural(int(d.PendingTotal), "ref")),
		table(b.s, []string{"REF", "STATE", "WANT", "BYTES LEFT", "SINCE", "REASON"}, rows))
	if more > 0 {
		fmt.Fprintf(b, "and %d more\n", more)
	}
	if m.Lag > 0 {
		b.WriteString("\n" + m.unreceived() + "\n")
	}
	b.WriteString("\nTo see why a ref is pending, run: fanoutctl why REF " + Clean(d.Name) + "\n")
}

// nothingPending explains an empty list of pending refs.
func (m Member) nothingPending() string {
	silent := states.Site(m.State).Silent()
	switch {
	case unheard(m.State, m.Revision):
		return "Unknown: the site has not reported yet."
	case m.Lag > 0:
		return "None up to the revision above. " + m.unreceived()
	case silent:
		return "Unknown: the site is not reporting. In its last report, nothing was pending up to the revision above."
	}
	return "None: the site is up to date."
}

// unreceived explains what is missing in the list of a site that is behind.
func (m Member) unreceived() string {
	return "The site has not received " + Plural(int(min(m.Lag, math.MaxInt32)), "newer revision") + " of the catalog yet; their changes are not in this list."
}

// text returns the digest, its groups and the rollout.
func (x RecordRelease) text() string {
	at := "in no group yet"
	if len(x.Groups) > 0 {
		at = "at " + strings.Join(x.Groups, ", ")
	}
	by := "; other groups get it only with a promotion"
	if x.Rollout != "" {
		by = ", by rollout " + x.Rollout
	}
	return cmp.Or(x.Digest, "no tag") + " " + at + by
}

func (d Describe) writeRef(b *described) {
	r := d.Record
	digest := r.Digest
	switch {
	case r.Deleted:
		digest = "deleted; previously " + cmp.Or(digest, "no image")
	case digest == "":
		digest = "none, except for the releases below"
	}
	b.line("Digest", digest)
	if r.Base != nil {
		b.line("Elsewhere", cmp.Or(*r.Base, "none")+", except for the releases below")
	}
	b.line("Media type", r.MediaType)
	b.line("Manifest", bytesText(r.Size))
	if d.ImageBytes > 0 {
		b.line("Image", Bytes(d.ImageBytes)+", counting each blob once")
	}
	b.line("Platforms", strings.Join(d.Platforms, ", "))
	b.line("Revision", count(r.Revision))
	published := strings.TrimSpace(stamp(r.PublishedAt) + " by " + cmp.Or(r.PublishedBy, "an unknown user"))
	if r.Origin != "" || catalog.RolloutOfPublisher(r.PublishedBy) == "" { // a rollout publishes at no site
		published += " at " + cmp.Or(r.Origin, "an unknown site")
	}
	b.line("Published", published)
	b.line("Pushed", stamp(r.PushedAt))
	policy := "none; a push is delivered to every site (cascade)"
	if !d.Headquarters {
		policy = "known at headquarters only"
	}
	if p := d.Policy; p != nil {
		policy = p.Name + ": " + p.Delivery
	}
	b.line("Policy", policy)
	b.list("Referrers:", r.ReferrerDigests)
	b.list("Previous digests:", r.History)
	for _, x := range r.Releases {
		b.line("Released", x.text())
	}
	if d.Sites != nil {
		b.part("Sites, "+SitesSummary(*d.Sites), SitesText(b.s, *d.Sites, d.AsOf))
	}
}
