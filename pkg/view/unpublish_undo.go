package view

import (
	"fmt"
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

	text := u.deletionText(style)
	if u.Sites != nil {
		gone, total := countDelivered(*u.Sites)
		text += fmt.Sprintf("\nDeleted at %d of %s", gone, Plural(total, "site"))
	}
	if u.UndoUntil != nil {
		text += "\nTo restore it until " + timeText(u.UndoUntil) + ", run: fanoutctl undo " + Clean(u.Ref)
	}
	return text + "\n"
}

// deletionText reports in one line that the tag was deleted, by this command or earlier.
func (u Unpublish) deletionText(style Style) string {
	ref := style.paint(bold, Clean(u.Ref))
	if !u.Already {
		return fmt.Sprintf("%s was deleted as revision %s; all sites will delete the tag. Previous digest: %s",
			ref, countText(u.Revision), Clean(u.Digest))
	}

	text := fmt.Sprintf("%s is already deleted, as revision %s", ref, countText(u.Revision))
	if u.DeletedBy != "" {
		text += " by " + Clean(u.DeletedBy)
	}
	if u.DeletedAt != nil {
		text += " at " + timeText(u.DeletedAt)
	}
	return text + "; nothing was changed. Previous digest: " + Clean(u.Digest)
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
	// Waiting are the sites that serve the new digest only after a person has promoted it. A policy can require
	// that for a repository.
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
		rolledBack := rolledBackOf(resp.GetRolledBack())
		doc.RolledBack = &rolledBack
	}
	return doc
}

// Text returns the new digest, and the sites that still need a promotion.
func (c Changed) Text(style Style) string {
	text := fmt.Sprintf("%s now has %s, as revision %s", style.paint(bold, Clean(c.Ref)), Clean(c.Digest), countText(c.Revision))
	if c.Digest == "" {
		text = style.paint(bold, Clean(c.Ref)) + " stays deleted"
	}
	if c.Settled > 0 {
		text += "; " + Plural(int(c.Settled), "conflict") + " resolved"
	}
	text += "\n"
	if len(c.Waiting) == 0 {
		return text
	}

	const maxNames, noIndent = 5, 0
	waitingText := fmt.Sprintf("%s still without it: %s. ", Plural(len(c.Waiting), "site"), shortList(c.Waiting, maxNames))
	if c.RolledBack != nil {
		// The image was rolled back or refused before, so do not suggest promoting it.
		advice := Clean(c.RolledBack.Text()) + ". Push a fixed image and promote that."
		return text + wrap(waitingText+advice, noIndent, textWidth)
	}

	text += wrap(waitingText+"To bring it there, run:", noIndent, textWidth)
	return text + "  fanoutctl promote " + Clean(c.Ref) + "\n"
}
