package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
)

// This file has the Text methods of Where and of several small documents.

// maxUnconfirmedNames is the number of names to which the list of unconfirmed sites is shortened.
const maxUnconfirmedNames = 3

// Text returns the state of the ref at each site. If the request had no tag, it lists the tags of the
// repository instead.
func (w Where) Text(s Style) string {
	if len(w.Tags) > 0 {
		return Images{Images: w.Tags}.Text(s) + "\nTo see each site, run: fanoutctl where " + Clean(w.Tags[0].Ref) + "\n"
	}

	// A long table displays the sites that need attention, and only counts the others.
	displayed := w.Sites
	var hidden []Site
	if s.shouldFold(len(w.Sites)) {
		displayed, hidden = triage(w.Sites, Site.concern)
		displayed, hidden = hideRepeatedWaiting(displayed, hidden)
	}

	target, summary := w.targetAndSummary()
	text := fmt.Sprintf("%s  %s  revision %s\n\n", s.paint(bold, Clean(w.Ref)), Clean(target), countText(w.Revision))
	text += w.sitesText(s, displayed, hidden)
	text += siteFixesText(s, slices.Concat(displayed, hidden)) + "\n"
	text += summary + asOfSuffix(w.AsOf) + "\n"
	text += unconfirmedText(s, w.Sites)
	text += unpublishedText(s, w.Unpublished, w.Sites, w.AsOf)
	for _, note := range w.Notes {
		text += s.paint(yellow, Clean(note)) + "\n"
	}
	return text + w.Limits.text(s, w.AsOf) + unreadText(s, w.Unread, w.AsOf) + w.runningText(s)
}

// targetAndSummary describes what the tag should point to, and how many sites have got that far.
func (w Where) targetAndSummary() (target, summary string) {
	switch {
	case w.Held != "":
		// A new image waits for a promotion or a wave.
		return cmp.Or(w.Digest, "none") + " → " + w.Held + " (held)", SitesSummary(w.Sites)
	case len(w.Purged) > 0:
		return "purge of " + strings.Join(w.Purged, ", "), PurgeSummary(w.Sites)
	case w.Digest == "":
		// The ref is deleted. The state "delivered" then means that a site has deleted the tag.
		deleted, total := countDelivered(w.Sites)
		return "deleted", fmt.Sprintf("deleted at %d of %s", deleted, Plural(total, "site"))
	}
	return w.Digest, SitesSummary(w.Sites)
}

// siteFixesText returns the section "What to do", with the fix (Mend) that each site reports.
func siteFixesText(s Style, sites []Site) string {
	var todo todos
	for _, site := range sites {
		// The fix for an unpublished push is displayed with that push, by unpublishedText.
		if states.Ref(site.State) != states.Unpublished {
			todo.add(site.Site, site.Mend)
		}
	}
	return todo.text(s, maxTodos)
}

// hideRepeatedWaiting shortens the list of displayed sites. Of the sites that wait for the same reason, it
// keeps the first maxAlikeRows, and moves the others to the front of the hidden sites. It returns both new
// lists.
func hideRepeatedWaiting(displayed, hidden []Site) (stillDisplayed, nowHidden []Site) {
	countByReason := map[string]int{}
	for _, site := range displayed {
		reason := cmp.Or(site.Cause, site.Reason)
		if site.concern() == concernWaiting {
			countByReason[reason]++
			if countByReason[reason] > maxAlikeRows {
				nowHidden = append(nowHidden, site)
				continue
			}
		}
		stillDisplayed = append(stillDisplayed, site)
	}
	return stillDisplayed, append(nowHidden, hidden...)
}

// sitesText returns a table of the displayed sites, and a line that counts the hidden sites.
func (w Where) sitesText(s Style, displayed, hidden []Site) string {
	var hiddenStates []string
	for _, x := range hidden {
		hiddenStates = append(hiddenStates, x.displayedState())
	}
	if len(displayed) == 0 && len(hidden) > 0 {
		return foldedText("site", hiddenStates, false /* hasDisplayedRows */)
	}
	return SitesText(s, displayed, w.AsOf) + foldedText("site", hiddenStates, true /* hasDisplayedRows */)
}

// displayedState returns the state of the ref at the site. If the ref was purged, which removes its image from all
// sites, it returns the state of that purge instead.
func (x Site) displayedState() string { return cmp.Or(x.Purge, x.State) }

// concern returns how much attention the row of the site needs. A long table is sorted and shortened by it.
func (x Site) concern() concern {
	switch states.Ref(x.displayedState()) {
	case states.Failed, states.Drifted, states.Unpublished, PurgeKept, PurgeRefused, PurgeTooOld:
		return concernFailed
	case states.Delivering:
		if x.Attempts > 0 { // earlier attempts have failed
			return concernWarning
		}
		return concernBusy
	case states.Held, states.Accepted, PurgeAwaitsGC:
		return concernIdle
	case states.Delivered:
		if x.Reason != "" { // The site has the ref, but has a remark about it.
			return concernIdle
		}
		return concernNone
	case states.Unsubscribed, Purged:
		return concernNone
	case states.Waiting:
		// A site often waits for another site that is unknown or has failed, so waiting sites are listed after
		// those.
		return concernWaiting
	}
	return concernUnknown
}

// unconfirmedText returns a line that names the unconfirmed sites. Such a site has the content according to
// its reports, but has not confirmed that just now.
//
// Older agents do not ask the sites for a confirmation, so the result is "" if no site at all has confirmed.
func unconfirmedText(s Style, sites []Site) string {
	var names []string
	anyConfirmed := false
	for _, x := range sites {
		anyConfirmed = anyConfirmed || x.Confirmed
		if !x.Confirmed && states.Ref(x.State).HasContent() {
			names = append(names, x.Site)
		}
	}

	if !anyConfirmed || len(names) == 0 {
		return ""
	}
	return s.paint(yellow, Clean("Not confirmed by the site itself: "+shortList(names, maxUnconfirmedNames))) + "\n"
}

// SitesText returns a table with the state of a ref at each site. Ages are relative to now. If now is nil, the
// table has times instead of ages.
func SitesText(s Style, sites []Site, now *time.Time) string {
	// Some columns appear only if a site needs them: IN REGISTRY if the repository has another name there, and
	// RECEIVED and SAVED if deltas have saved bytes there.
	hasRegistryRefs := slices.ContainsFunc(sites, func(x Site) bool { return x.RegistryRef != "" })
	hasSavings := slices.ContainsFunc(sites, func(x Site) bool { return x.BytesSaved > 0 })

	head := []string{"SITE", "GROUP"}
	if hasRegistryRefs {
		head = append(head, "IN REGISTRY")
	}
	head = append(head, "STATE", "DIGEST", "BYTES LEFT", "FOR")
	if hasSavings {
		head = append(head, "RECEIVED", "SAVED")
	}
	head = append(head, "REASON")

	rows := make([][]cell, 0, len(sites))
	for _, site := range sites {
		row := []cell{plain(site.Site), plain(site.Group)}
		if hasRegistryRefs {
			row = append(row, plain(cmp.Or(site.RegistryRef, "same")))
		}
		row = append(row,
			stateCell(site.displayedState()),
			plain(site.digestText()),
			number(bytesText(site.BytesLeft)),
			plain(elapsed(now, site.Since)),
		)
		if hasSavings {
			row = append(row, labeledNumber(bytesText(site.BytesReceived)), labeledNumber(bytesText(site.BytesSaved)))
		}
		row = append(row, plain(site.reasonText(now)))
		rows = append(rows, row)
	}

	if hasSavings {
		head, rows, _ = withoutEmptyColumns(head, rows) // This makes room for the two extra columns.
	}
	return table(s, head, rows)
}

// digestText returns the digest that the site serves, or served at its last report. If another digest is to
// follow, it returns both, with an arrow between them.
func (x Site) digestText() string {
	current := cmp.Or(x.Digest, x.LastDigest)
	// Held is a new image that waits for a promotion or a wave.
	next := cmp.Or(x.Held, x.Want)
	if next == "" || next == current {
		return digests.Short(current)
	}
	if states.Ref(x.State) == states.Unpublished {
		return digests.Short(current) // The site's own image is the newer one, and waits to be published.
	}
	return cmp.Or(digests.Short(current), x.missingDigestText()) + " → " + digests.Short(next)
}

// missingDigestText returns the word that stands for the site's digest if there is none to display.
func (x Site) missingDigestText() string {
	switch {
	case x.LastUnknown:
		return "unknown" // The site does not answer, and its digest at its last report is not known.
	case states.Ref(x.State) == states.Unknown:
		return "?"
	}
	return "none" // The site does not have the tag.
}

// reasonText returns the text for the column REASON: why the ref is not delivered, followed by details such as
// the number of failures and the time of the next attempt.
func (x Site) reasonText(now *time.Time) string {
	summary := cmp.Or(x.Summary, x.Reason)
	var details []string
	if x.LastSeen != nil && x.LastDigest != "" {
		details = append(details, "had "+cmp.Or(x.Version, digests.Short(x.LastDigest))+" at "+timeText(x.LastSeen))
	}
	details = append(details, retryDetails(x.Attempts, x.NextAttempt, now)...)

	switch {
	case len(details) == 0:
		return summary
	case summary == "":
		return strings.Join(details, ", ")
	}
	text := summary + " (" + strings.Join(details, ", ") + ")"
	if states.Ref(x.State) == states.Delivering {
		return "previous attempt: " + text // another attempt is in progress
	}
	return text
}

// retryDetails describes how often a delivery has failed, and when the next attempt is due. It leaves out what is
// not known.
func retryDetails(failures uint32, nextAttempt, now *time.Time) (details []string) {
	if failures > 0 {
		details = append(details, "failed "+Times(failures))
	}
	if nextAttempt == nil || now == nil {
		return details
	}

	if d := nextAttempt.Sub(*now); d > 0 {
		return append(details, "next attempt in "+durationText(d))
	}
	return append(details, "next attempt now")
}

// SitesSummary returns a text such as "2 of 3 sites delivered". It does not count the sites that don't
// subscribe to the ref.
func SitesSummary(sites []Site) string {
	delivered, total := countDelivered(sites)
	return fmt.Sprintf("%d of %s delivered", delivered, Plural(total, "site"))
}

// Text returns a table of the images.
func (d Images) Text(s Style) string {
	rows := make([][]cell, 0, len(d.Images))
	for _, image := range d.Images {
		rows = append(rows, image.row())
	}

	head := []string{"REF", "DIGEST", "SITES", "SIZE", "REVISION", "REFERRERS", "PUBLISHED", "BY", "ORIGIN"}
	return table(s, head, rows)
}

// row returns the cells of the image. A deleted or expired image is dimmed.
func (image Image) row() []cell {
	color := ""
	digest := digests.Short(image.Digest)
	switch {
	case image.Held != "":
		digest = cmp.Or(digest, "none") + " → " + digests.Short(image.Held)
	case image.Deleted:
		digest = "deleted"
		color = dim
	}

	sites := ""
	switch {
	case image.Expired:
		sites = "expired"
		color = dim
	case image.Delivered != nil:
		sites = fmt.Sprintf("%d of %d", *image.Delivered, image.Sites)
	}

	size := ""
	if image.Size > 0 {
		size = Bytes(image.Size)
	}

	return []cell{
		{text: image.Ref, color: color},
		{text: digest, color: color},
		number(sites),
		number(size),
		number(countText(image.Revision)),
		number(nonzeroText(uint64(image.Referrers))),
		plain(timeText(image.PublishedAt)),
		plain(image.PublishedBy),
		plain(image.Origin),
	}
}

// Text returns the event as one line. The first columns have fixed widths, so that the lines of several events
// align.
func (e Event) Text(s Style) string {
	color := ""
	if e.Type == "Warning" {
		color = yellow
	}

	const typeWidth, reasonWidth, siteWidth = 7, 18, 10
	line := fmt.Sprintf("%-20s  %s  %s  %s",
		timeText(e.Time), s.paint(color, pad(e.Type, typeWidth)), pad(e.Reason, reasonWidth), pad(e.Site, siteWidth))
	if e.Ref != "" {
		line += "  " + Clean(e.Ref)
	}
	if e.Message != "" {
		line += "  " + Clean(e.Message)
	}
	if e.Count > 1 {
		line += fmt.Sprintf("  (%s since %s)", Times(e.Count), cmp.Or(timeText(e.First), "an unknown time"))
	}
	return strings.TrimRight(line, " ") + "\n"
}

// Text returns the name of the group, a table of its members, and their limits for the feature level.
func (d Members) Text(s Style) string {
	rows := make([][]cell, 0, len(d.Members))
	for _, m := range d.Members {
		rows = append(rows, []cell{
			plain(m.Site),
			plain(cmp.Or(m.Role, "unknown")),
			plain(voteText(m.Voter)),
			stateCell(m.State),
			plain(m.RegistryType),
			plain(m.RaftAddress),
			plain(m.FabricAddress),
			plain(m.ID),
		})
	}

	return fmt.Sprintf("group %s\n\n", s.paint(bold, Clean(d.Group))) +
		table(s, []string{"SITE", "ROLE", "VOTE", "STATE", "REGISTRY", "RAFT", "FABRIC", "ID"}, rows) +
		d.levelLimitsText()
}

// levelLimitsText returns a paragraph with the members' limits for the feature level, or "" if there are none.
func (d Members) levelLimitsText() string {
	var lines []string
	for _, m := range d.Members {
		if m.FeatureLevelLimit == 0 {
			continue
		}
		origin := "until its upgrade is final"
		if m.FeatureLevelLimitedBy == limitedByConfiguration {
			origin = "with raft.maxFeatureLevel"
		}
		lines = append(lines, fmt.Sprintf("%s knows level %d, and limits the group to %d %s.\n",
			Clean(m.Site), m.FeatureLevel, m.FeatureLevelLimit, origin))
	}

	if len(lines) == 0 {
		return ""
	}
	return fmt.Sprintf("\nThe group has feature level %d.\n", d.FeatureLevel) + strings.Join(lines, "")
}

// Text reports in one line what was saved, and to which file.
func (c SavedCatalog) Text(Style) string {
	return fmt.Sprintf("saved %s of epoch %s, up to revision %s, to %s\n",
		recordsText(c.Records), Clean(c.Epoch), countText(c.Revision), Clean(c.File))
}

// Text reports in one line what was restored, and where the catalog continues.
func (c RestoredCatalog) Text(Style) string {
	return fmt.Sprintf("restored %s of epoch %s; the catalog continues from revision %s in epoch %s\n",
		recordsText(c.Records), Clean(c.From), countText(c.Revision), Clean(c.Epoch))
}

// Text names the accepted epoch and the epoch that it replaces (Held), and describes the data that the group
// loses.
func (e AcceptedEpoch) Text(Style) string {
	text := fmt.Sprintf("accepted epoch %s; it replaces epoch %s at revision %s\n",
		Clean(e.Epoch), Clean(cmp.Or(e.Held, "(none)")), countText(e.HeldRevision))
	if e.Loses != "" {
		text += "The group loses " + Clean(e.Loses) + ".\nRepeat at headquarters what you still need.\n"
	}
	return text
}

// recordsText formats a number of catalog records, such as "3 records".
func recordsText(n uint64) string {
	if n == 1 {
		return "1 record"
	}
	return countText(n) + " records"
}

// Text explains how to start the new member, or reports that the site is already a member.
func (d MemberAdded) Text(Style) string {
	site := Clean(d.Member.Site)
	addr := Clean(d.Member.RaftAddress)
	isMember := d.Member.ID != ""
	if isMember {
		return fmt.Sprintf("%s at %s is already a member\n", site, addr)
	}
	return fmt.Sprintf("%s at %s can join the group; start its agent with raft.members listing itself and at least one current member\n", site, addr)
}

// Text confirms the removal in one line.
func (d MemberRemoved) Text(Style) string {
	return fmt.Sprintf("%s was removed; its agent can't join again until you add it\n", Clean(d.Site))
}

// Text names the leader of the group, which commands print as "root".
func (d Lead) Text(Style) string { return Clean(d.Site) + " is the root\n" }

// Text returns the versions of fanoutctl and of the agent, or the reason why the agent can't be reached.
func (v Version) Text(Style) string {
	text := fmt.Sprintf("fanoutctl %s (%s, %s)\n", v.Client.Version, v.Client.Go, v.Client.Platform)
	if v.Server != nil {
		return text + fmt.Sprintf("fanoutd   %s (site %s of %s)\n", Clean(v.Server.Version),
			Clean(v.Server.Site), Clean(v.Server.Group))
	}
	return text + "fanoutd   unreachable: " + Clean(v.ServerError) + "\n"
}

// Text lists the identity, the files and the expiry time of the certificate.
func (c Certificate) Text(Style) string {
	return fmt.Sprintf("%s\n  certificate  %s\n  key          %s\n  CA           %s\n  valid until  %s\n",
		c.ID, c.Cert, c.Key, c.CA, timeText(c.NotAfter))
}

// Text returns a table of the contexts. An asterisk marks the current context.
func (d Contexts) Text(s Style) string {
	rows := make([][]cell, 0, len(d.Contexts))
	for _, c := range d.Contexts {
		mark := ""
		if c.Current {
			mark = "*"
		}
		rows = append(rows, []cell{plain(mark), plain(c.Name), plain(c.Server), plain(c.TrustDomain), plain(c.Cert)})
	}
	return table(s, []string{"", "NAME", "SERVER", "TRUST DOMAIN", "CERTIFICATE"}, rows)
}

// Text returns a line about the published ref. If the command has waited for sites, details about them may
// follow.
func (p Publish) Text(s Style) string {
	line := fmt.Sprintf("%s  %s  revision %s  %s", s.paint(bold, Clean(p.Ref)), Clean(cmp.Or(p.Digest, "unknown digest")),
		countText(p.Revision), Plural(int(p.Copies), "copy", "copies")) + pinnedUntilText(p.PinnedUntil)

	// A pin is an image that is published by its digest. Clean writes its ref as REPOSITORY@DIGEST, so the "@"
	// identifies a pin.
	isPin := strings.Contains(Clean(p.Ref), "@")
	if isPin && p.PinnedUntil == nil {
		line += "  pinned without an end"
	}

	details := ""
	if w := p.Wait; w != nil {
		selected := w.Ready + len(w.Missing) + len(w.Offline)
		line += fmt.Sprintf("  %d of %s %s", w.Ready, Plural(selected, "site"), w.readyWord())
		details = w.leftOutText() + w.copiesBelowText()
	} else if p.Sites != nil {
		line += "  " + SitesSummary(*p.Sites)
	}

	if p.Message != "" {
		line += "  (" + Clean(p.Message) + ")"
	}
	return line + "\n" + details
}
