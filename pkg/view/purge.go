package view

import (
	"fmt"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// These are the states of a purge at a site. A purge removes an image from all sites for good.
const (
	// Purged means that nothing is left of the image.
	Purged = states.Purged
	// PurgeAwaitsGC means that the image is deleted, and that the registry may still have its layers.
	PurgeAwaitsGC = states.PurgeAwaitsGC
	// PurgeWaits means that the site has not removed the image yet.
	PurgeWaits = states.PurgeWaits
	// PurgeKept means that the image or a part of it stays, since another record of the repository has it.
	PurgeKept = states.PurgeKept
	// PurgeRefused means that the image stays until a person acts.
	PurgeRefused = states.PurgeRefused
	// PurgeTooOld means that the site only deletes the tag, since an agent must be upgraded.
	PurgeTooOld = states.PurgeTooOld
)

// maxPurgeListLength is the maximum number of refs, manifests or reasons that one list in the text of a purge
// has.
const maxPurgeListLength = 10

// PurgeOf converts the response of Purge to its document. A purge is `unpublish --purge`, so it shares the
// document of that command.
func PurgeOf(resp *adminv1.PurgeResponse) Unpublish {
	u := UnpublishOf(resp.GetDeletion())
	u.PurgedImages = &PurgedImages{
		Purged:     resp.GetPurged(),
		KeptBy:     resp.GetKeptBy(),
		Elsewhere:  resp.GetElsewhere(),
		Shared:     resp.GetShared(),
		SharedWith: resp.GetSharedWith(),
	}
	return u
}

// PurgeWarnings returns lines that describe what a purge does not remove. keptBy are the other refs of the
// purged repository that have the same image, and elsewhere are such refs in other repositories.
func PurgeWarnings(keptBy, elsewhere []string) (lines []string) {
	return PurgedImages{KeptBy: keptBy, Elsewhere: elsewhere}.Warnings()
}

// Warnings returns lines that describe what the purge does not remove, each followed by the commands that
// would remove it.
func (p PurgedImages) Warnings() (lines []string) {
	list := func(items []string) string { return phrase.List(items, maxPurgeListLength) }

	if len(p.KeptBy) > 0 {
		lines = append(lines, fmt.Sprintf("The image is NOT removed, since it is also %s. To remove it, run:", list(p.KeptBy)))
		lines = append(lines, purgeCommands(p.KeptBy)...)
	}
	if len(p.SharedWith) > 0 {
		lines = append(lines, fmt.Sprintf(
			"Manifests that are also part of %s are NOT removed: %s. Any others are removed. To remove these too, run:",
			list(p.SharedWith), list(p.Shared)))
		lines = append(lines, purgeCommands(p.SharedWith)...)
	}
	if len(p.Elsewhere) > 0 {
		lines = append(lines, fmt.Sprintf(
			"The same image, or a part of it, stays in other repositories, as %s. To remove it there, run:",
			list(p.Elsewhere)))
		lines = append(lines, purgeCommands(p.Elsewhere)...)
	}
	return lines
}

// purgeCommands returns a command that purges each of the first maxPurgeListLength refs.
func purgeCommands(refs []string) (lines []string) {
	for _, ref := range refs[:min(len(refs), maxPurgeListLength)] {
		lines = append(lines, "  fanoutctl unpublish "+ref+" --purge")
	}
	return lines
}

// purgeText is Text for a purge.
func (u Unpublish) purgeText(style Style) string {
	ref := style.paint(bold, Clean(u.Ref))
	images := Clean(strings.Join(u.Purged, ", "))
	text := fmt.Sprintf("The purge of %s was recorded as revision %s, and can't be undone.", ref, countText(u.Revision))
	if u.Already {
		text = fmt.Sprintf("The purge of %s was already recorded as revision %s, by %s at %s; nothing was changed.", ref,
			countText(u.Revision), Clean(u.DeletedBy), timeText(u.DeletedAt))
	}

	text += "\nImages: " + images + "\n"
	for _, line := range u.Warnings() {
		text += style.paint(yellow, Clean(line)) + "\n"
	}
	if u.Sites != nil {
		text += "Now " + PurgeSummary(*u.Sites) + "\n" + purgeBlockersText(*u.Sites)
	}

	return text + "Layers that other images have stay, and so do copies that were pulled: replace any secret that has leaked.\n" +
		"To see each site, run: fanoutctl where " + Clean(u.Ref) + "\n"
}

// purgeBlockersText describes why some sites keep the image, and what to do. Each reason is listed once, with
// the first site that reports it. It lists at most maxPurgeListLength reasons, and only those that have a fix
// (Site.Mend).
func purgeBlockersText(sites []Site) (text string) {
	seen := map[string]bool{}
	for _, site := range sites {
		isBlocked := site.Purge == PurgeKept || site.Purge == PurgeRefused
		if !isBlocked || site.Mend == "" {
			continue
		}
		if seen[site.Reason] || len(seen) >= maxPurgeListLength {
			continue
		}

		seen[site.Reason] = true
		text += fmt.Sprintf("At %s: %s\n  To do: %s\n", Clean(site.Site), Clean(site.Reason), Clean(site.Mend))
	}
	return text
}

// PurgeSummary returns one line that counts the sites by the state of the purge.
func PurgeSummary(sites []Site) string {
	_, total := countDelivered(sites)
	counts := map[string]int{}
	for _, x := range sites {
		counts[x.Purge]++
	}

	labels := []struct{ state, text string }{
		{PurgeAwaitsGC, "deleted and awaiting garbage collection"},
		{PurgeWaits, "waiting"},
		{PurgeKept, "kept by another tag"},
		{PurgeRefused, "refused"},
		{PurgeTooOld, "agent too old"},
	}
	text := fmt.Sprintf("purged at %d of %s", counts[Purged], Plural(total, "site"))
	for _, label := range labels {
		if n := counts[label.state]; n > 0 {
			text += fmt.Sprintf(", %s at %d", label.text, n)
		}
	}
	return text
}
