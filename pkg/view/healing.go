package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
)

// Unpublish is the document of `unpublish`, which deletes a tag at all sites.
type Unpublish struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	Digest        string `json:"digest"`
	Revision      uint64 `json:"revision"`
	// UndoUntil is the time until which `undo` can restore the tag. A purge has none.
	UndoUntil *time.Time `json:"undoUntil,omitempty"`

	// Already means that the tag had been deleted earlier, by DeletedBy at DeletedAt.
	Already   bool       `json:"already"`
	DeletedBy string     `json:"deletedBy,omitempty"`
	DeletedAt *time.Time `json:"deletedAt,omitempty"`

	// Sites has the state of the ref at each site. It is set only with --wait. The state "delivered" means
	// that the tag is deleted there.
	Sites *[]Site `json:"sites,omitempty"`
	// AsOf is the time at which Sites was current.
	AsOf *time.Time `json:"asOf,omitempty"`

	// PurgedImages is set with --purge.
	*PurgedImages
}

// PurgedImages contains the fields that a purge adds to Unpublish. A purge removes images from all sites for
// good.
type PurgedImages struct {
	// Purged are the digests of the purged images.
	Purged []string `json:"purged,omitempty"`
	// KeptBy are the other refs of the repository that point to a purged image. Such an image is not removed.
	KeptBy []string `json:"keptBy,omitempty"`
	// Elsewhere are the refs of other repositories that have a purged image, or a part of it.
	Elsewhere []string `json:"elsewhere,omitempty"`
	// Shared are the digests of the manifests that stay, because other images contain them too. SharedWith are
	// the refs of these images.
	Shared     []string `json:"shared,omitempty"`
	SharedWith []string `json:"sharedWith,omitempty"`
}

// UnpublishOf converts the response of Unpublish to its document.
func UnpublishOf(resp *adminv1.UnpublishResponse) Unpublish {
	return Unpublish{
		SchemaVersion: SchemaVersion,
		Ref:           resp.GetRef(),
		Digest:        resp.GetDigest(),
		Revision:      resp.GetRevision(),
		UndoUntil:     timeOrNil(resp.GetUndoUntil()),
		Already:       resp.GetAlready(),
		DeletedBy:     resp.GetDeletedBy(),
		DeletedAt:     timeOrNil(resp.GetDeletedAt()),
	}
}

// Text describes what was deleted, and until when it can be restored.
func (u Unpublish) Text(style Style) string {
	if u.PurgedImages != nil {
		return u.purgeText(style)
	}

	ref := style.paint(bold, Clean(u.Ref))
	text := fmt.Sprintf("%s was deleted as revision %s; all sites will delete the tag. Previous digest: %s",
		ref, count(u.Revision), Clean(u.Digest))
	if u.Already {
		text = fmt.Sprintf("%s is already deleted, as revision %s", ref, count(u.Revision))
		if u.DeletedBy != "" {
			text += " by " + Clean(u.DeletedBy)
		}
		if u.DeletedAt != nil {
			text += " at " + stamp(u.DeletedAt)
		}
		text += "; nothing was changed. Previous digest: " + Clean(u.Digest)
	}

	if u.Sites != nil {
		gone, total := countDelivered(*u.Sites)
		text += fmt.Sprintf("\nDeleted at %d of %s", gone, Plural(total, "site"))
	}
	if u.UndoUntil != nil {
		text += "\nTo restore it until " + stamp(u.UndoUntil) + ", run: fanoutctl undo " + Clean(u.Ref)
	}
	return text + "\n"
}

// countDelivered returns the number of sites at which a ref matches the catalog, and the number of all sites
// that subscribe to the ref.
func countDelivered(sites []Site) (delivered, total int) {
	var c states.Count
	for _, x := range sites {
		c.Add(states.Ref(x.State))
	}
	return c.Delivered, c.Sites
}

// Changed is the document of `undo` and `conflicts settle`: the new digest of a ref.
type Changed struct {
	SchemaVersion int    `json:"schemaVersion"`
	Ref           string `json:"ref"`
	Digest        string `json:"digest"`
	Revision      uint64 `json:"revision"`
	// Settled is the number of resolved conflicts.
	Settled uint32 `json:"settled,omitempty"`
	// Losers are the digests that lost in the resolved conflicts.
	Losers []string `json:"losers,omitempty"`
	// Waiting are the sites that serve the ref only after a promotion, since a policy stages the repository.
	Waiting []string `json:"waiting,omitempty"`
	// RolledBack is set if the image should not be promoted, because it was rolled back or refused before.
	RolledBack *RolledBack `json:"rolledBack,omitempty"`
}

// UndoneOf converts the response of Undo to its document.
func UndoneOf(resp *adminv1.UndoResponse) Changed {
	doc := Changed{
		SchemaVersion: SchemaVersion,
		Ref:           resp.GetRef(),
		Digest:        resp.GetDigest(),
		Revision:      resp.GetRevision(),
		Waiting:       resp.GetWaiting(),
	}

	if resp.GetRolledBack() != nil {
		back := rolledBackOf(resp.GetRolledBack())
		doc.RolledBack = &back
	}
	return doc
}

// Text returns the new digest, and the sites that still need a promotion.
func (c Changed) Text(style Style) string {
	text := fmt.Sprintf("%s now has %s, as revision %s", style.paint(bold, Clean(c.Ref)), Clean(c.Digest), count(c.Revision))
	if c.Settled > 0 {
		text += "; " + Plural(int(c.Settled), "conflict") + " resolved"
	}
	text += "\n"
	if len(c.Waiting) == 0 {
		return text
	}

	without := fmt.Sprintf("%s still without it: %s. ", Plural(len(c.Waiting), "site"), shortList(c.Waiting, 5))
	if c.RolledBack != nil {
		return text + wrap(without+Clean(c.RolledBack.Text())+". Push a fixed image and promote that.", 0, textWidth)
	}
	return text + wrap(without+"To bring it there, run:", 0, textWidth) + "  fanoutctl promote " + Clean(c.Ref) + "\n"
}

// Conflicts is the document of `conflicts`.
type Conflicts struct {
	SchemaVersion int        `json:"schemaVersion"`
	Conflicts     []Conflict `json:"conflicts"`
	// Undecided is the number of tags that are undecided or in conflict since a restore of headquarters.
	Undecided int `json:"undecided,omitempty"`
}

// Conflict describes a push that lost to another push of the same ref, at a different registry of
// headquarters.
type Conflict struct {
	Ref string `json:"ref"`
	// Winner is the push that the ref pointed to when the conflict was found. It may have been replaced since.
	Winner Push `json:"winner"`
	Loser  Push `json:"loser"`
	// Now is the push that the ref points to now.
	Now     Push       `json:"now"`
	NotedAt *time.Time `json:"notedAt,omitempty"`
	Reason  string     `json:"reason"`
}

// hasVersion reports whether a version is known for any image of the conflict.
func (c Conflict) hasVersion() bool {
	return cmp.Or(c.Winner.Version, c.Loser.Version, c.Now.Version) != ""
}

// Push is one side of a Conflict. An empty digest means that the tag was deleted.
type Push struct {
	Digest   string     `json:"digest"`
	Site     string     `json:"site"`
	PushedAt *time.Time `json:"pushedAt,omitempty"`
	// PushedBy is the user who pushed, if the registry reported that.
	PushedBy    string `json:"pushedBy,omitempty"`
	PublishedBy string `json:"publishedBy,omitempty"`
	Revision    uint64 `json:"revision,omitempty"`
	// Version is a numbered tag of the same image, such as "2.5.0". It is empty if the ref's own tag is the
	// version, or if none is known.
	Version string `json:"version,omitempty"`
}

// author returns who made the push, as far as that is known. "webhook" and "sweep" in PublishedBy are not
// users, but the ways in which the agent found the push.
func (p Push) author() string {
	switch {
	case p.PushedBy != "":
		return p.PushedBy
	case p.PublishedBy != "" && p.PublishedBy != "webhook" && p.PublishedBy != "sweep":
		return p.PublishedBy
	case p.Site != "":
		return "push at " + p.Site
	}
	return "unknown"
}

// ConflictsOf converts the response of Conflicts to its document.
func ConflictsOf(resp *adminv1.ConflictsResponse) Conflicts {
	pushOf := func(x *adminv1.ConflictSide) Push {
		return Push{
			Digest:      x.GetDigest(),
			Version:     x.GetVersion(),
			Site:        x.GetSite(),
			PushedAt:    timeOrNil(x.GetPushedAt()),
			PushedBy:    x.GetPushedBy(),
			PublishedBy: x.GetPublishedBy(),
			Revision:    x.GetRevision(),
		}
	}

	doc := Conflicts{SchemaVersion: SchemaVersion, Conflicts: []Conflict{}}
	doc.Undecided = int(resp.GetUndecided())
	for _, c := range resp.GetConflicts() {
		doc.Conflicts = append(doc.Conflicts, Conflict{
			Ref:     c.GetRef(),
			Winner:  pushOf(c.GetWinner()),
			Loser:   pushOf(c.GetLoser()),
			Now:     pushOf(c.GetNow()),
			NotedAt: timeOrNil(c.GetNotedAt()),
			Reason:  c.GetReason(),
		})
	}
	return doc
}

// Text returns a line for each push. The digests are complete, because the user needs one of them to resolve
// the conflict. The conflicts of a ref are listed together, followed by the ref's current digest if that is
// not the winner's.
func (c Conflicts) Text(style Style) string {
	if len(c.Conflicts) == 0 && c.Undecided > 0 {
		return "Undecided or in conflict since a restore: " + Plural(c.Undecided, "tag") +
			". See: fanoutctl restore --finish --dry-run\n"
	}
	if len(c.Conflicts) == 0 {
		return "No conflicts.\n"
	}

	head := []string{"REF", "WHAT", "DIGEST", "SITE", "PUSHED", "BY"}
	withVersions := slices.ContainsFunc(c.Conflicts, Conflict.hasVersion)
	if withVersions {
		head = append(head, "VERSION")
	}

	var rows [][]cell
	addRow := func(ref, what string, p Push) {
		cells := []cell{
			plain(ref),
			plain(what),
			plain(cmp.Or(p.Digest, "(deleted)")),
			plain(p.Site),
			plain(stamp(p.PushedAt)),
			plain(p.author()),
		}
		if withVersions {
			cells = append(cells, plain(p.Version))
		}
		rows = append(rows, cells)
	}

	for i, conflict := range c.Conflicts {
		addRow(conflict.Ref, "lost", conflict.Loser)

		isLastOfRef := i+1 == len(c.Conflicts) || c.Conflicts[i+1].Ref != conflict.Ref
		nextHasSameWinner := !isLastOfRef && c.Conflicts[i+1].Winner.Digest == conflict.Winner.Digest
		winnerIsCurrent := conflict.Winner.Digest == conflict.Now.Digest
		switch {
		case nextHasSameWinner: // A winner is displayed only once, after the last push that lost to it.
		case winnerIsCurrent:
			addRow(conflict.Ref, "won, current", conflict.Winner)
		default:
			addRow(conflict.Ref, "won", conflict.Winner)
		}

		if isLastOfRef && !winnerIsCurrent && conflict.Now.Revision > 0 {
			addRow(conflict.Ref, "current", conflict.Now)
		}
	}

	return table(style, head, rows) + "\nTo resolve a conflict, run: fanoutctl conflicts settle REF --keep DIGEST\n"
}

// ForgottenGroups is the document of `group forget`.
type ForgottenGroups struct {
	SchemaVersion int      `json:"schemaVersion"`
	DryRun        bool     `json:"dryRun"`
	Groups        []string `json:"groups"`
	Sites         []string `json:"sites"`
	// Rollouts are the IDs of the rollouts that skip one of the groups.
	Rollouts []string `json:"rollouts"`
	// Revoked means that the certificates of the sites are revoked.
	Revoked bool `json:"revoked,omitempty"`
}

// ForgottenOf converts the response of ForgetGroup to its document. dryRun is the value from the request.
func ForgottenOf(resp *adminv1.ForgetGroupResponse, dryRun bool) ForgottenGroups {
	return ForgottenGroups{
		SchemaVersion: SchemaVersion,
		DryRun:        dryRun,
		Groups:        append([]string{}, resp.GetGroups()...),
		Sites:         append([]string{}, resp.GetSites()...),
		Rollouts:      append([]string{}, resp.GetRollouts()...),
		Revoked:       resp.GetRevoked(),
	}
}

// Text lists the groups, sites and rollouts.
func (f ForgottenGroups) Text(style Style) string {
	verb := "Removed"
	skipped := "Skipped in"
	if f.DryRun {
		verb = "Would remove"
		skipped = "Would be skipped in"
	}

	list := func(noun string, names []string) string {
		return Plural(len(names), noun) + " (" + Clean(strings.Join(names, ", ")) + ")"
	}
	text := fmt.Sprintf("%s: %s with %s\n", verb, list("group", f.Groups), list("site", f.Sites))
	if len(f.Rollouts) > 0 {
		text += fmt.Sprintf("%s %s\n", skipped, list("rollout", f.Rollouts))
	}

	switch {
	case f.Revoked && f.DryRun:
		text += "Would revoke the certificates of these sites.\n"
	case f.Revoked:
		text += "Revoked the certificates of these sites. To let one return, run: fanoutctl ca unrevoke site SITE --group GROUP\n"
	}
	return text
}

// Deletions is the document of `deletions`. It lists the deletions of tags that have not been applied to the
// other sites.
type Deletions struct {
	SchemaVersion int        `json:"schemaVersion"`
	Deletions     []Deletion `json:"deletions"`
	// Group is set if the deletions belong to a group below headquarters. They are then the tags that a change
	// of the group's subscription would remove.
	Group string `json:"group,omitempty"`
	// Subscriptions are the changes that wait for approval in the answering group, and in the groups below it.
	Subscriptions []WaitingSubscription `json:"subscriptions,omitempty"`
}

// WaitingSubscription is a change of a group's subscription that waits for approval. Summary describes what it
// would remove, and Mend what the user can do.
type WaitingSubscription struct {
	Group   string `json:"group"`
	Summary string `json:"summary"`
	Mend    string `json:"mend"`
}

// Deletion is a tag that was deleted from one registry.
type Deletion struct {
	Ref     string     `json:"ref"`
	Digest  string     `json:"digest"`
	Site    string     `json:"site"`
	NotedAt *time.Time `json:"notedAt,omitempty"`
	// State is one of these:
	//   - held: the deletion waits for an operator's approval.
	//   - noted: it is about to be applied at all sites.
	//   - restoring: the tag is being restored.
	//   - expiring: it is not applied at other sites, and the record has not expired yet.
	State string `json:"state"`
	// Lost means that the tag is recent, and that another registry of headquarters still has it.
	Lost bool `json:"lost,omitempty"`
}

// DeletionsOf converts the response of Deletions to its document.
func DeletionsOf(resp *adminv1.DeletionsResponse) Deletions {
	doc := Deletions{SchemaVersion: SchemaVersion, Deletions: []Deletion{}, Group: resp.GetGroup()}
	for _, w := range resp.GetSubscriptions() {
		doc.Subscriptions = append(doc.Subscriptions, WaitingSubscription{
			Group:   w.GetGroup(),
			Summary: w.GetSummary(),
			Mend:    w.GetMend(),
		})
	}

	for _, d := range resp.GetDeletions() {
		doc.Deletions = append(doc.Deletions, Deletion{
			Ref:     d.GetRef(),
			Digest:  d.GetDigest(),
			Site:    d.GetSite(),
			NotedAt: timeOrNil(d.GetNotedAt()),
			State:   d.GetState(),
			Lost:    d.GetLost(),
		})
	}
	return doc
}

// Text returns a line for each deletion, and the commands if a decision is needed.
func (d Deletions) Text(style Style) string {
	var parts []string
	switch {
	case len(d.Deletions)+len(d.Subscriptions) == 0:
		return "No deletions need a decision.\n"
	case len(d.Deletions) == 0:
		// There are only waiting subscriptions, which are listed below.
	case d.Group == "":
		parts = append(parts, d.headquartersText(style))
	default:
		var rows [][]cell
		for _, x := range d.Deletions {
			rows = append(rows, []cell{plain(x.Ref), plain(x.Site), plain(x.Digest)})
		}
		parts = append(parts, table(style, []string{"REF", "WOULD BE REMOVED AT", "DIGEST"}, rows))
	}

	for i, w := range d.Subscriptions {
		if i == maxTodos {
			moreGroups := Plural(len(d.Subscriptions)-i, "more group")
			parts = append(parts, "The subscription also waits in "+moreGroups+"; -o yaml lists all.\n")
			break
		}

		text := "In " + w.Group + ", " + w.Summary + ".\n"
		if w.Group != d.Group {
			text += "To list the tags, run: fanoutctl deletions list --group " + w.Group + "\n"
		}
		parts = append(parts, text+"To decide, "+w.Mend+".\n")
	}

	return strings.Join(parts, "\n")
}

// headquartersText lists the tags that were deleted from registries of headquarters, and the commands that
// decide about them.
func (d Deletions) headquartersText(style Style) string {
	rows := make([][]cell, 0, len(d.Deletions))
	var held, lost int
	for _, x := range d.Deletions {
		state := x.State
		if x.Lost {
			state += " (lost)"
			lost++
		}
		rows = append(rows, []cell{plain(x.Ref), plain(x.Site), plain(state), plain(stamp(x.NotedAt)), plain(x.Digest)})
		if x.State == "held" {
			held++
		}
	}

	text := table(style, []string{"REF", "DELETED AT", "STATE", "SEEN", "DIGEST ELSEWHERE"}, rows)
	if held > 0 {
		text += "\n" + Plural(held, "deletion") +
			" held. To delete the tags at every site, run: fanoutctl deletions allow REF… | --all\n" +
			"To restore the tags, run: fanoutctl deletions restore REF… | --all\n"
	}
	if lost > 0 {
		text += "\n" + Plural(lost, "tag") + " lost. To restore the tags, run: fanoutctl deletions restore REF… | --all\n" +
			"If they were deleted on purpose, delete them in the other registries of headquarters, too.\n" +
			"To delete them at every site, run: fanoutctl deletions allow REF…\n"
	}
	return text
}

// Settled is the document of `deletions allow` and `deletions restore`.
type Settled struct {
	SchemaVersion int `json:"schemaVersion"`
	// Settled is the number of tags to which the command was applied.
	Settled uint32 `json:"settled"`
	// Changed is the number of tags that changed in the meantime and were left alone.
	Changed uint32 `json:"changed,omitempty"`
	// What describes what happens to these tags, such as "will be restored". Only Text uses it.
	What string `json:"-"`
}

// Text returns one line with the numbers of settled and of changed tags.
func (x Settled) Text(Style) string {
	text := Plural(int(x.Settled), "tag") + " " + x.What
	if x.Changed > 0 {
		text += "; " + Plural(int(x.Changed), "tag") + " changed in the meantime; to check, run: fanoutctl deletions list"
	}
	return text + "\n"
}
