package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) unpublishCommand() *cobra.Command {
	var wait, yes, purge, lost, skipOffline bool
	cmd := &cobra.Command{
		Use:   "unpublish REF",
		Short: "Delete a tag at every site",
		Long: `Delete the tag REF at every site. The content is kept for holds.duration; until then "fanoutctl undo
REF" restores the tag without transferring content. The command returns when the deletion is
recorded, or, with --wait, when every site that subscribes to the repository has deleted the tag.
Deleting a tag again is harmless; the command reports that it is already deleted.

On a terminal, the command shows how many sites lose the tag and asks for confirmation.

With --purge, every site also removes the image itself at once, even during a freeze, and nothing
can restore it. Use it when a secret has leaked. REF may be deleted already, or be REPOSITORY@DIGEST
if the tag has moved on. An image stays as long as another tag or a pin of the repository has it:
the command then names them, and exits with 3. With --wait, it also exits with 3 if a site refuses,
is too old, or still has a tag of the image in a repository that it no longer gets. It does not wait
for the garbage collection of the registries.

With --lost, it deletes the tags whose images neither headquarters nor any other site has, as after a
restore. It spares a tag that a site serves with another image, or that a site may have which does
not answer. It then says what to do, and exits with 3.

Exit codes with --wait: 3 if the tag is deleted at some sites only and the others won't delete it,
for example because someone changed the tag there and the configuration keeps such changes, or
because all others had failed at the --timeout; 5 if deletions were still in progress at the
--timeout. The deletion stays in effect in both cases.`,
		Example: `  fanoutctl unpublish team/app:1.4
  fanoutctl unpublish team/app:1.4 --wait --timeout 10m
  fanoutctl unpublish team/app:1.4 --purge --wait
  fanoutctl undo team/app:1.4`,
		Args: func(cmd *cobra.Command, given []string) error {
			switch {
			case lost:
				return noArgs(cmd, given)
			case skipOffline:
				return errors.New("--skip-offline needs --lost")
			}
			return requireTaggedRef(cmd, given)
		},
		ValidArgsFunction: a.completeRefs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ask := !yes && a.canAsk
			if lost {
				return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
					return a.unpublishLost(ctx, c, skipOffline, ask)
				})
			}

			ref, err := parseRef(args[0])
			if err != nil {
				return err
			}
			if purge {
				return a.purge(cmd.Context(), ref, wait, ask)
			}
			return a.unpublish(cmd.Context(), ref, wait, ask)
		},
	}

	cmd.Flags().BoolVar(&wait, "wait", false, "return when every site has deleted the tag")
	cmd.Flags().BoolVar(&purge, "purge", false, "also remove the image for good, without an undo")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&lost, "lost", false, "delete all tags whose images no site has, in place of REF")
	cmd.Flags().BoolVar(&skipOffline, "skip-offline", false, "with --lost: also delete what a site that does not answer may have")
	cmd.MarkFlagsMutuallyExclusive("lost", "purge")
	cmd.MarkFlagsMutuallyExclusive("lost", "wait")
	return cmd
}

// requireTaggedRef requires exactly one argument, a ref with a tag or a digest. Unlike in other commands, the
// tag to delete does not default to "latest".
func requireTaggedRef(cmd *cobra.Command, given []string) error {
	if err := argsBetween(1, 1, "one REF")(cmd, given); err != nil {
		return err
	}

	// A colon before the last slash belongs to the port of a host.
	hasTag := strings.LastIndexByte(given[0], ':') > strings.LastIndexByte(given[0], '/')
	if !hasTag {
		return fmt.Errorf("%q has no tag; write the tag to delete as REPOSITORY:TAG", given[0])
	}
	return nil
}

// unpublish deletes a tag at all sites. If ask is true, it first asks for confirmation on the terminal. If
// wait is true, it returns when the sites have deleted the tag.
func (a *app) unpublish(ctx context.Context, ref string, wait, ask bool) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if ask {
			if err := a.confirmUnpublish(ctx, c, ref); err != nil {
				return err
			}
		}

		resp, err := client.Call(a.withTrace(ctx), c.Unpublish, &adminv1.UnpublishRequest{Ref: ref})
		if err != nil {
			return err
		}
		if !wait {
			return a.print(view.UnpublishOf(resp))
		}
		return a.followDeletion(ctx, c, ref, resp)
	})
}

// followDeletion displays the progress of the deletion that resp confirms, until the sites are done. It then
// prints the result, and returns an error with the exit code unless all sites have deleted the tag.
func (a *app) followDeletion(ctx context.Context, c *client.Client, ref string, resp *adminv1.UnpublishResponse) error {
	const refIndex = 0 // The progress has only one ref.
	progress := a.newProgress([]string{ref}, true /* wait */)
	show := func(t siteTally) {
		deleted := t.Delivered // A deletion is delivered to a site when the tag is gone there.
		text := fmt.Sprintf("revision %d, deleted at %d of %s", resp.GetRevision(), deleted, view.Plural(t.Sites, "site"))
		if t.Failed > 0 {
			text += fmt.Sprintf(", %d failed", t.Failed)
		}
		progress.show(refIndex, completedShare(deleted, t.Sites), text, 0 /* bytesLeft */)
	}
	note := func(text string) { progress.announce(refIndex, text) }

	// The agent may have resolved ref, as from a digest to its tag.
	deletedRef := cmp.Or(resp.GetRef(), ref)
	lastState, waitErr := a.awaitDeletion(ctx, c, deletedRef, resp.GetRevision(), show, note)
	progress.close()

	// The deletion is recorded even if the wait has failed, so print it in any case.
	doc := view.UnpublishOf(resp)
	if lastState != nil {
		sites := view.SitesOf(lastState.GetSites())
		asOf := lastState.GetAsOf().AsTime().Truncate(time.Second)
		doc.Sites = &sites
		doc.AsOf = &asOf
	}
	if err := a.printDeletion(doc); err != nil {
		return err
	}
	return deletionVerdict(ref, resp, lastState, waitErr)
}

// printDeletion prints the result of a deletion or a purge. Text output also has a table of the sites, unless
// all are done.
func (a *app) printDeletion(doc view.Unpublish) error {
	if err := a.print(doc); err != nil {
		return err
	}
	if a.flags.output != "table" || doc.Sites == nil || countMissingSites(*doc.Sites) == 0 {
		return nil
	}

	_, err := fmt.Fprintln(a.stdout, "\n"+view.SitesText(a.style(), *doc.Sites, nil /* now */))
	return err
}

// confirmUnpublish asks for confirmation before a tag is deleted at sites that serve it. It does not ask if no
// site serves the tag. It returns an error if an active rollout controls the tag, because the agent would refuse.
func (a *app) confirmUnpublish(ctx context.Context, c *client.Client, ref string) error {
	if tag := tagBehindDigest(ctx, c, ref); tag != "" {
		fmt.Fprintf(a.stderr, "Warning: this digest is not pinned, so it stands for the tag %s.\n", tag)
		ref = tag
	}
	if id := activeRolloutOf(ctx, c, ref); id != "" {
		return &advice.Error{
			What: fmt.Sprintf("%s is under rollout %s", ref, id),
			Hint: "Wait for its end, or end it: fanoutctl rollout abort " + id,
		}
	}

	sites := getSiteStates(ctx, c, ref)
	// If the sites' states are not available, ask without a number.
	if sites == nil {
		return a.confirm(ctx, fmt.Sprintf("Delete %s at every site?", ref), "the tag was not deleted")
	}

	servingSites := 0
	for _, s := range view.SitesOf(sites) {
		if s.Digest != "" && states.Ref(s.State) != states.Unsubscribed {
			servingSites++
		}
	}
	if servingSites == 0 {
		return nil
	}
	return a.confirm(ctx, fmt.Sprintf("Delete %s at %s at once, without waves?", ref, view.Plural(servingSites, "site")),
		"the tag was not deleted")
}

// tagBehindDigest returns the tag that the agent would delete when it is given REPOSITORY@DIGEST. It returns ""
// if ref has another form, or does not stand for a tag.
func tagBehindDigest(ctx context.Context, c *client.Client, ref string) string {
	given := pasted.Parse(ref)
	isBareDigest := given.Tag == "" && given.Digest != ""
	if !isBareDigest {
		return ""
	}

	found, _ := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: ref}) // After an error, no tag is known.
	resolved := pasted.Parse(found.GetRef())
	if resolved.Tag == "" {
		return ""
	}

	// If the digest is or was pinned, the agent deletes the pin and not the tag.
	if hasPinRecord(ctx, c, resolved.FullRepository(), given.Digest) {
		return ""
	}
	return view.Clean(resolved.String())
}

// hasPinRecord reports whether the catalog has a pin of a digest, even an ended one. A pin is a record that names
// an image by its digest instead of by a tag. hasPinRecord returns false if the request fails.
func hasPinRecord(ctx context.Context, c *client.Client, repository, digest string) bool {
	pin := catalog.PinRef(repository, digest)
	found, _ := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: pin.String()})
	return found.GetRevision() > 0
}

// activeRolloutOf returns the ID of the active rollout that has a ref. It returns "" if there is none, or if
// the rollouts can't be listed.
func activeRolloutOf(ctx context.Context, c *client.Client, ref string) (id string) {
	all, err := listRollouts(ctx, c, false /* archived */)
	if err != nil {
		return "" // If there is such a rollout, the agent will refuse the deletion anyway.
	}

	// A rollout no longer controls a ref that a later rollout has superseded.
	controlsRef := func(x view.RolloutRef) bool { return x.Ref == ref && x.SupersededBy == "" }
	for _, r := range view.RolloutsOf(all).Rollouts {
		if !r.Over() && slices.ContainsFunc(r.Refs, controlsRef) {
			return r.ID
		}
	}
	return ""
}
