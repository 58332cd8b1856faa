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

// nameWidth is the width of the column with the names in the text of Describe.
const nameWidth = 18

// detailsWriter builds the text of Describe. It writes lines with a name and a value, and sections with a title.
type detailsWriter struct {
	strings.Builder
	style Style
}

// writeLine writes a name, a colon and a value. It writes nothing if the value is empty.
func (w *detailsWriter) writeLine(name, value string) {
	if value != "" {
		fmt.Fprintf(w, "%s  %s\n", pad(name+":", nameWidth), Clean(value))
	}
}

// writeList writes one value per line, with the name in front of the first. Unlike writeLine, it adds no
// colon.
func (w *detailsWriter) writeList(name string, values []string) {
	for _, v := range values {
		fmt.Fprintf(w, "%s  %s\n", pad(name, nameWidth), Clean(v))
		name = ""
	}
}

// writeSection writes an empty line, a title and a text. It writes nothing if the text is empty.
func (w *detailsWriter) writeSection(title, text string) {
	if text != "" {
		fmt.Fprintf(w, "\n%s\n%s", w.style.paint(bold, title), text)
	}
}

var kindTitles = map[string]string{"group": "Group", "site": "Site", "ref": "Ref"}

// Text returns one line for each fact, then tables, then the latest events.
func (d Describe) Text(style Style) string {
	out := &detailsWriter{style: style}
	kind := cmp.Or(kindTitles[d.Kind], Clean(d.Kind))
	fmt.Fprintf(out, "%s %s%s\n\n", style.paint(bold, kind), style.paint(bold, Clean(d.Name)), asOfSuffix(d.AsOf))

	switch {
	case d.Record != nil:
		d.writeRef(out)
	case d.Kind == "site" && d.Group != nil:
		d.writeSite(out)
	case d.Group != nil:
		d.writeGroup(out)
	}

	if len(d.Conflicts) > 0 {
		out.writeSection("Conflicts", Conflicts{Conflicts: d.Conflicts}.Text(style))
	}
	if len(d.Rollouts) > 0 {
		out.writeSection("Rollouts", Rollouts{AsOf: d.AsOf, Rollouts: d.Rollouts}.Text(style))
	}

	var events strings.Builder
	for _, e := range d.Events {
		events.WriteString(e.Text(style))
	}
	out.writeSection("Events", cmp.Or(events.String(), "No recent events.\n"))

	for _, n := range d.Notes {
		out.WriteString("\n" + Clean(n) + "\n")
	}
	return out.String()
}

// writeState writes the lines that groups and sites have in common: the state, its reason, the catalog
// revision and the lag behind headquarters.
func (w *detailsWriter) writeState(state, reason string, revision, lag uint64, lagSeconds float64) {
	fmt.Fprintf(w, "%s  %s\n", pad("State:", nameWidth), w.style.paint(stateColor(state), Clean(cmp.Or(state, "unknown"))))
	w.writeLine("Reason", reason)
	if !hasNeverReported(state, revision) {
		w.writeLine("Revision", countText(revision))
	}
	if lag > 0 || lagSeconds >= 1 {
		w.writeLine("Lag", lagText(lag, lagSeconds))
	}
}

// writeGroup writes the facts and tables about a group. d.Group must not be nil.
func (d Describe) writeGroup(out *detailsWriter) {
	group := d.Group
	out.writeLine("Display name", group.DisplayName)
	out.writeState(group.State, group.Reason, group.Revision, group.Lag, group.LagSeconds)
	isWorseBelow := group.Worst != "" && group.Worst != group.State && group.WorstAt != group.Group
	if isWorseBelow {
		out.writeLine("Worst below", group.Worst+" at "+group.WorstAt)
	}

	// Root is the released name of the group's leader.
	out.writeLine("Root", cmp.Or(group.Root, "unknown"))
	out.writeLine("Term", nonzeroText(group.Term))
	out.writeLine("Carrier", group.Carrier)
	for _, members := range d.sharedRegistries {
		out.writeLine("Shared registry", members)
	}

	d.writeParents(out)
	out.writeLine("Last contact", ago(d.AsOf, group.LastContact))
	d.writeSubscription(out)

	var labels []string
	for _, k := range slices.Sorted(maps.Keys(group.Labels)) {
		labels = append(labels, k+"="+group.Labels[k])
	}
	out.writeLine("Labels", strings.Join(labels, ", "))
	if f := group.Freeze; f != nil {
		out.writeLine("Frozen", fmt.Sprintf("until %s by %s: %s", timeText(f.Until), f.By, f.Reason))
	}

	d.writeSettings(out)
	d.writeVoters(out)
	members := Picture{Tree: Tree{AsOf: d.AsOf, Groups: []Group{*group}}, Wide: true}
	out.writeSection("Members", members.table(out.style))
	d.writeTransfers(out)
	if d.Children != nil && len(*d.Children) > 0 {
		children := Picture{Tree: Tree{AsOf: d.AsOf, Groups: *d.Children}}
		out.writeSection("Attached groups", children.table(out.style))
	}
}

// writeParents writes to which parent the group is attached, and the addresses of its parents. d.Group must not
// be nil.
func (d Describe) writeParents(out *detailsWriter) {
	group := d.Group
	// IsSilent is also true for an empty state, but that does not show a loss of contact.
	isSilent := group.State != "" && states.Site(group.State).IsSilent()
	hasLostContact := isSilent && !group.Answers

	switch {
	case group.Parent != "" && hasLostContact:
		out.writeLine("Was attached to", group.Parent)
	case group.Parent != "":
		out.writeLine("Attached to", group.Parent)
	case group.DetachedSince != nil:
		out.writeLine("Attached to", "no parent since "+timeText(group.DetachedSince))
	}

	// Both lists are set together.
	if d.Parents != nil {
		out.writeList("Parents:", *d.Parents)
		out.writeList("Fallback parents:", *d.FallbackParents)
	}
}

// writeSubscription writes which repositories and tags the group gets.
func (d Describe) writeSubscription(out *detailsWriter) {
	sub := d.Subscription
	if sub == nil {
		return
	}

	out.writeList("Subscription:", sub.repositoryLines())
	out.writeList("Tags:", sub.tagLines())
	unit := "tag"
	if sub.KeepsImages {
		unit = "image"
	}
	out.writeLine("Keeps", keepText(sub.Keep, unit))
}

// writeVoters writes a table of the group's raft members, with the number of votes that a majority needs.
func (d Describe) writeVoters(out *detailsWriter) {
	if len(d.Servers) == 0 {
		return
	}

	votes := 0
	rows := make([][]cell, 0, len(d.Servers))
	for _, m := range d.Servers {
		if m.Voter {
			votes++
		}
		rows = append(rows, []cell{
			plain(m.Site),
			plain(cmp.Or(m.Role, "unknown")),
			plain(voteText(m.Voter)),
			plain(m.RaftAddress),
			plain(m.FabricAddress),
			plain(m.ID),
		})
	}

	title := fmt.Sprintf("Voters (majority: %d of %d)", votes/2+1, votes)
	out.writeSection(title, table(out.style, []string{"SITE", "ROLE", "VOTE", "RAFT", "FABRIC", "ID"}, rows))
}

// writeSettings writes a table of the group's settings, with the source of each value.
func (d Describe) writeSettings(out *detailsWriter) {
	var rows [][]cell
	for _, s := range d.Settings {
		rows = append(rows, []cell{plain(s.Key), plain(s.Value), plain(s.sourceText())})
	}

	if rows != nil {
		out.writeSection("Settings", table(out.style, []string{"KEY", "VALUE", "FROM"}, rows))
	}
}

// sourceText describes where the value of the setting comes from.
func (s groupSetting) sourceText() string {
	switch {
	case s.Own && s.Document != "":
		return "own file, overrides Group " + s.Document
	case s.Own:
		return "own file"
	case s.Document != "":
		return "Group " + s.Document
	}
	return "default"
}

// sharedRegistriesOf returns one line for each registry that several members of the group use. The line lists
// these members.
func sharedRegistriesOf(g *adminv1.TreeGroup) (lines []string) {
	for _, m := range g.GetMembers() {
		if len(m.GetSharesRegistryWith()) == 0 {
			continue
		}

		// Each member of a shared registry names the others. Sorting makes their lines equal, so only one is
		// kept.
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

func (d Describe) writeTransfers(out *detailsWriter) {
	if len(d.Transfers) > 0 {
		out.writeSection("Transfers", Top{AsOf: d.AsOf, Transfers: d.Transfers}.Text(out.style))
	}
}

// repositoryLines returns one line for each entry of AnyOf, or the single line "everything" or "nothing".
func (s Subscriptions) repositoryLines() (out []string) {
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

// tagLines returns one line for each rule that selects tags.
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

// keepText describes that a group keeps only the newest n tags or images. It returns "" if n is 0, which means
// no limit.
func keepText(n uint32, unit string) string {
	if n == 0 {
		return ""
	}
	return "the newest " + Plural(int(n), unit) + " of each repository"
}

// writeSite writes the facts and tables about a site, which is the only member of d.Group.
func (d Describe) writeSite(out *detailsWriter) {
	group := d.Group
	out.writeLine("Group", group.Group)
	var member Member
	if len(group.Members) > 0 {
		member = group.Members[0]
	}

	out.writeLine("Role", d.siteRoleText(member))
	out.writeState(member.State, strings.Join(member.remarks(d.AsOf), "; "), member.Revision, member.Lag, member.LagSeconds)
	out.writeList("Fix:", d.siteFixes(member))

	registry := member.Registry
	if member.RegistryType != "" {
		registry = strings.TrimSpace(registry + " (" + member.RegistryType + ")")
	}
	out.writeLine("Registry", registry)
	out.writeLine("Shared with", member.SharesRegistryWith)
	out.writeLine("Platforms", member.Platforms)

	// For a site, Servers has at most one entry.
	for _, x := range d.Servers {
		out.writeLine("Vote", voteText(x.Voter))
		out.writeLine("Raft", x.RaftAddress)
	}
	out.writeLine("Incarnation", d.Incarnation)
	out.writeLine("Version", member.versionText())

	out.writeLine("Last contact", ago(d.AsOf, member.LastContact))
	// Stale means that the site is not reporting, so its values are those of its last report.
	if member.Stale && member.LastContact != nil {
		out.writeLine("Known from", "its last report, at "+timeText(member.LastContact))
	}
	out.writeLine("Certificate", untilText(d.AsOf, member.CertificateExpires))
	out.writeLine("Agent disk", disksText(member))
	out.writeLine("Bytes left", remainingTransferText(member))

	d.writeTransfers(out)
	if d.Pending != nil {
		d.writePending(out, member)
	}
}

// siteFixes returns the fix that a site itself reports (Mend), followed by the fixes of the problems that are
// derived from its report. d.Group must not be nil.
func (d Describe) siteFixes(member Member) []string {
	fixes := nonEmpty(member.Mend)
	for _, p := range problem.OfSite(member.facts(), d.Group.Group, d.AsOf) {
		if fix := p.Fix.GetText(); fix != "" && !slices.Contains(fixes, fix) {
			fixes = append(fixes, fix)
		}
	}
	return fixes
}

// remainingTransferText describes how many bytes a site must still fetch, with the rate and the remaining time
// if they are known. It returns "" if there are no such bytes.
func remainingTransferText(member Member) string {
	if member.BytesLeft <= 0 {
		return ""
	}
	if member.Stale {
		return "unknown; " + Bytes(member.BytesLeft) + " in its last report"
	}

	parts := []string{Bytes(member.BytesLeft)}
	if rate := rateText(member.Rate); rate != "" {
		parts = append(parts, rate)
	}
	if eta := etaText(member.EtaSeconds); eta != "" {
		parts = append(parts, eta)
	}
	return strings.TrimSpace(strings.Join(parts, ", "))
}

// siteRoleText names the role that the described site has in its group. d.Group must not be nil.
func (d Describe) siteRoleText(member Member) string {
	isLeader := d.Group.Root == d.Name
	isCarrier := d.Group.Carrier == d.Name
	switch {
	case isLeader && isCarrier:
		return "root and carrier"
	case isLeader:
		return "root"
	case isCarrier:
		return "carrier"
	case member.RegistryType == "none":
		return "witness"
	}
	return "member"
}

// writePending writes the refs that the site does not serve as it should. d.Pending must not be nil.
func (d Describe) writePending(out *detailsWriter, member Member) {
	var unlisted uint64
	if listed := uint64(len(*d.Pending)); d.PendingTotal > listed {
		unlisted = d.PendingTotal - listed
	}

	if len(*d.Pending) == 0 {
		text := member.nothingPendingText()
		if unlisted > 0 {
			text = Plural(int(unlisted), "ref") + ", not listed here."
		}
		out.writeSection("Pending", text+"\n")
		return
	}

	rows := make([][]cell, 0, len(*d.Pending))
	for _, p := range *d.Pending {
		reason := p.reasonText(d.AsOf)
		if p.Mend != "" {
			reason = strings.TrimPrefix(reason+"; fix: "+p.Mend, "; ")
		}
		rows = append(rows, []cell{
			plain(p.Ref),
			stateCell(p.State),
			plain(digests.Short(p.Want)),
			number(bytesText(p.BytesLeft)),
			plain(ago(d.AsOf, p.Since)),
			plain(reason),
		})
	}

	title := "Pending"
	if member.Stale {
		title = "Pending then" // The list comes from the site's last report.
	}
	out.writeSection(fmt.Sprintf("%s, %d of %s", title, len(rows), Plural(int(d.PendingTotal), "ref")),
		table(out.style, []string{"REF", "STATE", "WANT", "BYTES LEFT", "SINCE", "REASON"}, rows))

	if unlisted > 0 {
		fmt.Fprintf(out, "and %d more\n", unlisted)
	}
	if member.Lag > 0 {
		out.WriteString("\n" + member.unreceivedText() + "\n")
	}
	out.WriteString("\nTo see why a ref is pending, run: fanoutctl why REF " + Clean(d.Name) + "\n")
}

// nothingPendingText explains an empty list of pending refs. An empty list does not always mean that the site
// is up to date.
func (m Member) nothingPendingText() string {
	silent := states.Site(m.State).IsSilent()
	switch {
	case hasNeverReported(m.State, m.Revision):
		return "Unknown: the site has not reported yet."
	case m.Lag > 0:
		return "None up to the revision above. " + m.unreceivedText()
	case silent:
		return "Unknown: the site is not reporting. In its last report, nothing was pending up to the revision above."
	}
	return "None: the site is up to date."
}

// unreceivedText explains that the list of pending refs is incomplete, because the site lacks the newest
// revisions of the catalog.
func (m Member) unreceivedText() string {
	revisions := Plural(int(min(m.Lag, math.MaxInt32)), "newer revision")
	return "The site has not received " + revisions + " of the catalog yet; their changes are not in this list."
}

// text describes an image that a rollout gave to some groups: its digest, the groups and the rollout.
func (x RecordRelease) text() string {
	groupsText := "in no group yet"
	if len(x.Groups) > 0 {
		groupsText = "at " + strings.Join(x.Groups, ", ")
	}
	rolloutText := "; other groups get it only with a promotion"
	if x.Rollout != "" {
		rolloutText = ", by rollout " + x.Rollout
	}
	return cmp.Or(x.Digest, "no tag") + " " + groupsText + rolloutText
}

// digestText returns the digest of the record, or explains why it has none.
func (d *RecordDetails) digestText() string {
	switch {
	case d.Deleted:
		return "deleted; previously " + cmp.Or(d.Digest, "no image")
	case d.Digest == "":
		return "none, except for the releases below"
	}
	return d.Digest
}

// policyText names the policy of the described ref, or explains why none is displayed.
func (d Describe) policyText() string {
	switch {
	case d.Policy != nil && len(d.Policy.Require) > 0:
		return d.Policy.Name + ": " + d.Policy.Delivery + ", requires " + strings.Join(d.Policy.Require, ", ")
	case d.Policy != nil:
		return d.Policy.Name + ": " + d.Policy.Delivery
	case !d.Headquarters:
		return "known at headquarters only"
	}
	return "none; a push is delivered to every site (cascade)"
}

// writeRef writes the facts about a ref, and its state at each site. d.Record must not be nil.
func (d Describe) writeRef(out *detailsWriter) {
	rec := d.Record
	out.writeLine("Digest", rec.digestText())
	if rec.Base != nil {
		out.writeLine("Elsewhere", cmp.Or(*rec.Base, "none")+", except for the releases below")
	}

	out.writeLine("Media type", rec.MediaType)
	out.writeLine("Manifest", bytesText(rec.Size))
	if d.ImageBytes > 0 {
		out.writeLine("Image", Bytes(d.ImageBytes)+", counting each blob once")
	}
	out.writeLine("Platforms", strings.Join(d.Platforms, ", "))

	out.writeLine("Revision", countText(rec.Revision))
	published := strings.TrimSpace(timeText(rec.PublishedAt) + " by " + cmp.Or(rec.PublishedBy, "an unknown user"))
	// Name the origin, the site whose registry had the push, even if it is unknown. The exception is a record
	// that a rollout published without an origin.
	isFromRollout := catalog.RolloutOfPublisher(rec.PublishedBy) != ""
	if rec.Origin != "" || !isFromRollout {
		published += " at " + cmp.Or(rec.Origin, "an unknown site")
	}
	out.writeLine("Published", published)
	out.writeLine("Pushed", timeText(rec.PushedAt))

	out.writeLine("Policy", d.policyText())

	out.writeList("Referrers:", rec.ReferrerDigests)
	out.writeList("Previous digests:", rec.History)
	for _, x := range rec.Releases {
		out.writeLine("Released", x.text())
	}
	if d.Sites != nil {
		out.writeSection("Sites, "+SitesSummary(*d.Sites), SitesText(out.style, *d.Sites, d.AsOf))
	}
}
