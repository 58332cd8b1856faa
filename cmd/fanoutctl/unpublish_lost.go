package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file implements "unpublish --lost". After a restore, the catalog can have tags whose images exist
// nowhere. The command first asks the members of headquarters which content they can't find
// (lostAtHeadquarters). It then checks each tag at all sites. If a site may still serve an image under the
// tag, the tag is spared, that is, not deleted (reasonToSpare).

// maxNamedLost is the maximum number of sites or refs that one sentence of "unpublish --lost" names.
const maxNamedLost = 10

// lostImages is the output of "unpublish --lost". An image is lost if the catalog has its tag, but no site has
// its content, as can happen after a restore.
type lostImages struct {
	SchemaVersion int         `json:"schemaVersion"`
	Deleted       []string    `json:"deleted"`
	Spared        []sparedTag `json:"spared"`
	// Silent has the sites that subscribe to one of the tags, and have not answered.
	Silent []string `json:"silentSites,omitempty"`
}

// sparedTag is a tag that was not deleted, although headquarters has lost its image.
type sparedTag struct {
	Ref    string `json:"ref"`
	Reason string `json:"reason"`
}

// Text returns the document for a terminal.
func (d lostImages) Text(view.Style) string {
	var b strings.Builder
	for _, ref := range d.Deleted {
		fmt.Fprintln(&b, view.Clean(ref+": deleted"))
	}
	for _, tag := range d.Spared {
		fmt.Fprintln(&b, view.Clean(tag.Ref+": spared, since "+tag.Reason))
	}
	if len(d.Silent) > 0 {
		fmt.Fprintln(&b, view.Clean("No answer from "+phrase.List(d.Silent, maxNamedLost)+"."))
	}

	return cmp.Or(b.String(), "Headquarters knows of no lost image.\n")
}

// unpublishLost deletes the tags of lost images, except for those that reasonToSpare spares. If skipOffline is
// true, it assumes that sites that do not answer lack the lost images. If ask is true, it first asks for
// confirmation.
func (a *app) unpublishLost(ctx context.Context, c *client.Client, skipOffline, ask bool) error {
	refs, err := lostAtHeadquarters(ctx, c)
	if err != nil {
		return err
	}

	doc := lostImages{SchemaVersion: view.SchemaVersion, Deleted: []string{}, Spared: []sparedTag{}}
	var toDelete []string
	for _, ref := range refs {
		reason, err := doc.reasonToSpare(ctx, c, ref, skipOffline)
		if err != nil {
			return err
		}
		if reason != "" {
			doc.Spared = append(doc.Spared, sparedTag{ref, reason})
		} else {
			toDelete = append(toDelete, ref)
		}
	}

	if ask && len(toDelete) > 0 {
		if err := a.confirm(ctx, "Delete "+phrase.List(toDelete, maxNamedLost)+"?", "no tag was deleted"); err != nil {
			return err
		}
	}

	for _, ref := range toDelete {
		if err := doc.deleteIfStillLost(a.withTrace(ctx), c, ref, skipOffline); err != nil {
			return cmp.Or(a.print(doc), err) // Show the tags that are deleted already.
		}
	}

	if err := a.print(doc); err != nil {
		return err
	}
	if len(doc.Spared) > 0 {
		return &exitError{code: exitPartial, text: "spared " + phrase.Count(len(doc.Spared), "tag")}
	}
	return nil
}

// deleteIfStillLost deletes a tag unless there is now a reason to spare it, and records the outcome in d. It
// checks the tag again because somebody may have pushed it while the command waited for confirmation.
func (d *lostImages) deleteIfStillLost(ctx context.Context, c *client.Client, ref string, skipOffline bool) error {
	reason, err := d.reasonToSpare(ctx, c, ref, skipOffline)
	if err != nil {
		return err
	}
	if reason != "" {
		d.Spared = append(d.Spared, sparedTag{ref, reason})
		return nil
	}

	if _, err := client.Call(ctx, c.Unpublish, &adminv1.UnpublishRequest{Ref: ref}); err != nil {
		return err
	}
	d.Deleted = append(d.Deleted, ref)
	return nil
}

// lostAtHeadquarters asks the members of headquarters for the refs whose content they can't find anywhere. It
// returns those refs in sorted order. The report of one member is enough.
func lostAtHeadquarters(ctx context.Context, c *client.Client) ([]string, error) {
	tree, err := client.ReceiveOne(ctx, c.Tree, &adminv1.TreeRequest{})
	if err != nil {
		return nil, err
	}
	groups := tree.GetGroups()
	beginsAtHeadquarters := len(groups) > 0 && grouppath.Parent(groups[0].GetGroup()) == ""
	if !beginsAtHeadquarters {
		return nil, &advice.Error{What: "--lost needs to see the whole tree", Hint: "Run the command at headquarters."}
	}

	var refs []string
	for _, m := range groups[0].GetMembers() {
		// Trouble is the condition that a member reports about itself.
		if m.GetTrouble().GetExactCause() == cause.RestoreUnfinished {
			return nil, &advice.Error{
				What: "no group follows this headquarters yet, so every image looks lost",
				Hint: "Run: fanoutctl status",
			}
		}
		lost, err := lostAtMember(ctx, c, m)
		if err != nil {
			return nil, err
		}
		refs = append(refs, lost...)
	}

	slices.Sort(refs)
	return slices.Compact(refs), nil
}

// lostAtMember returns the refs whose content one member can't find. It returns none for a silent member.
func lostAtMember(ctx context.Context, c *client.Client, m *adminv1.TreeMember) (refs []string, err error) {
	// Only a pending ref can be lost, which is one in which the member's registry differs from the catalog.
	if m.GetPending() == 0 || states.OfSite(m).IsSilent() {
		return nil, nil
	}

	req := &adminv1.PendingRequest{Site: m.GetSite(), All: true}
	err = client.ReceiveEach(ctx, client.ResponseTimeout, c.Pending, req, func(page *adminv1.PendingResponse) error {
		for _, p := range page.GetRefs() {
			condition := p.GetTrouble()
			if cause.IsContentLost(cmp.Or(condition.GetExactCause(), condition.GetCause())) {
				refs = append(refs, p.GetRef())
			}
		}
		return nil
	})
	return refs, err
}

const pushAgainHint = "push or promote an image to this tag"

// reasonToSpare returns why the tag of a lost image must not be deleted, and what the user can do. It returns
// "" if the tag may be deleted. If no site is known to serve the tag, it adds the silent sites to d.Silent.
func (d *lostImages) reasonToSpare(ctx context.Context, c *client.Client, ref string, skipOffline bool) (string, error) {
	where, err := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: ref})
	if err != nil {
		return "", err
	}
	hasLeader := where.GetNoRoot() == ""
	if !hasLeader {
		return "", &advice.Error{What: "headquarters has no leader, so it can't ask the sites", Hint: "Try again later."}
	}

	var silent []string
	for _, site := range where.GetSites() {
		state := states.Of(site)
		switch {
		case state == states.Unsubscribed:
			// The site does not get this tag.
		case isSilentAboutRef(site):
			silent = append(silent, site.GetSite())
		case state.Is(states.Delivered, states.Held):
			return site.GetSite() + " has the image; see: fanoutctl where " + ref, nil
		case site.GetDigest() != "":
			return site.GetSite() + " serves an earlier image; " + pushAgainHint, nil
		}
	}

	d.addSilent(silent)
	if len(silent) > 0 && !skipOffline {
		return phrase.List(silent, maxNamedLost) + " may have it; wait, or add --skip-offline", nil
	}
	if id := activeRolloutOf(ctx, c, ref); id != "" {
		return "it is under a rollout; repeat this command after: fanoutctl rollout rollback " + id, nil
	}

	// --skip-offline covers only the lost image. A silent site may still serve an earlier image of the tag.
	if len(silent) > 0 {
		hadOthers, err := tagHadOtherImages(ctx, c, ref)
		if err != nil {
			return "", err
		}
		if hadOthers {
			return phrase.List(silent, maxNamedLost) + " may serve an earlier image; " + pushAgainHint, nil
		}
	}
	return "", nil
}

// addSilent adds sites to d.Silent, which stays sorted and has each site once.
func (d *lostImages) addSilent(sites []string) {
	d.Silent = append(d.Silent, sites...)
	slices.Sort(d.Silent)
	d.Silent = slices.Compact(d.Silent)
}

// isSilentAboutRef reports whether a site has not said which image it serves for a ref.
func isSilentAboutRef(site *adminv1.SiteRef) bool {
	if states.Of(site) == states.Unknown {
		return true
	}
	// A site also counts as offline during an outage of its registry, as when that is read-only or full. Such
	// a site may still report which image it serves.
	reportsImage := site.GetOutage() != "" && site.GetDigest() != ""
	return site.GetOffline() && !reportsImage
}

// tagHadOtherImages reports whether a tag has or had more than one image: earlier ones in its history, or
// different ones for different groups.
func tagHadOtherImages(ctx context.Context, c *client.Client, ref string) (bool, error) {
	described, err := client.Call(ctx, c.Describe, &adminv1.DescribeRequest{Name: ref})
	if err != nil {
		return false, err
	}
	rec := described.GetRecord()
	return len(rec.GetHistory()) > 0 || len(catalog.Content(rec)) > 1, nil
}
