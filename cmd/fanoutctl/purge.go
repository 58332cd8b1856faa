package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// purge runs "unpublish --purge": it removes the images of a ref from all sites for good. If ask is true, it
// first asks for confirmation on the terminal. If wait is true, it waits until the sites have removed the
// images.
func (a *app) purge(ctx context.Context, ref string, wait, ask bool) error {
	// A digest identifies the image to purge, even if the tag now points to another image. So drop the tag:
	// PinRef returns the ref of the digest alone.
	name := pasted.Parse(ref)
	if name.Digest != "" && name.FullRepository() != "" {
		ref = catalog.PinRef(name.FullRepository(), name.Digest).String()
	}

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if ask {
			if err := a.confirmPurge(ctx, c, ref); err != nil {
				return err
			}
		}

		r, err := client.Call(a.withTrace(ctx), c.Purge, &adminv1.PurgeRequest{Ref: ref})
		if err != nil {
			return err
		}

		// If other refs keep the image, the sites do not remove it, so there is nothing to wait for.
		doc := view.PurgeOf(r)
		var waitErr error
		if wait && len(doc.KeptBy) == 0 {
			waitErr = a.awaitPurge(ctx, c, ref, &doc)
		}

		if err := a.printDeletion(doc); err != nil {
			return err
		}
		return purgeVerdict(doc, waitErr)
	})
}

// confirmPurge prints what a purge would remove and what it would leave, and asks for confirmation. It does
// not ask if the ref is purged already.
func (a *app) confirmPurge(ctx context.Context, c *client.Client, ref string) error {
	r, err := client.Call(ctx, c.Purge, &adminv1.PurgeRequest{Ref: ref, DryRun: true})
	if err != nil {
		return err
	}
	if r.GetDeletion().GetAlready() {
		return nil
	}

	fmt.Fprintln(a.stderr, "Images: "+view.Clean(strings.Join(r.GetPurged(), ", ")))
	for _, line := range view.PurgeOf(r).Warnings() {
		fmt.Fprintln(a.stderr, view.Clean(line))
	}
	return a.confirm(ctx, fmt.Sprintf("Purge %s at every site at once, also at frozen ones? This can't be undone.",
		view.Clean(r.GetDeletion().GetRef())), "nothing was purged")
}

// awaitPurge watches a purge until every site has done what it can do by itself. It does not wait for the
// garbage collection of the registries. It stores the last state of the sites in doc.
func (a *app) awaitPurge(ctx context.Context, c *client.Client, ref string, doc *view.Unpublish) error {
	// Watch the image by its digest if the purge has only one. A new push would replace the record of the tag,
	// but not the record of the digest.
	repository, _, hasColon := strings.Cut(doc.Ref, ":")
	isTagRef := hasColon && !strings.Contains(doc.Ref, "@")
	if isTagRef && len(doc.Purged) == 1 {
		ref = catalog.PinRef(repository, doc.Purged[0]).String()
	}

	w := &purgeWatcher{client: c, ref: ref, doc: doc, progress: a.newProgress([]string{doc.Ref}, true /* wait */)}
	defer w.progress.close()

	err := a.retryOnDisconnect(ctx, c, &w.responded, w.announce, w.watch)
	if errors.Is(err, errPurgeDone) {
		return nil
	}
	if err == nil {
		err = errors.New("the agent closed the connection") // A watch has no end of its own.
	}
	return explainError(ctx, c, err)
}

// errPurgeDone stops the watch of a purge when no site is pending. The user never sees it.
var errPurgeDone = errors.New("over")

// purgeWatcher follows the state of a purged ref at the sites.
type purgeWatcher struct {
	client    *client.Client
	ref       string
	doc       *view.Unpublish // receives the state of the sites
	progress  *progress       // has only one ref, with the index 0
	responded bool            // tells retryOnDisconnect that the agent has answered
}

func (w *purgeWatcher) announce(text string) { w.progress.announce(0 /* index */, text) }

func (w *purgeWatcher) watch(ctx context.Context) error {
	const noTimeout = 0
	req := &adminv1.WhereRequest{Ref: w.ref, Watch: true}
	return client.ReceiveEach(ctx, noTimeout, w.client.Where, req, w.handleResponse)
}

func (w *purgeWatcher) handleResponse(resp *adminv1.WhereResponse) error {
	w.responded = true
	lacksLeader := resp.GetNoRoot() != ""
	predatesPurge := resp.GetRevision() < w.doc.Revision
	if lacksLeader || predatesPurge {
		return nil // The response is not current, so wait for the next one.
	}
	if len(resp.GetPurged()) == 0 {
		// The ref's current record is no longer a purge.
		return fmt.Errorf("it was published again in the meantime, as revision %d", resp.GetRevision())
	}

	sites := view.SitesOf(resp.GetSites())
	asOf := resp.GetAsOf().AsTime().Truncate(time.Second)
	w.doc.Sites = &sites
	w.doc.AsOf = &asOf

	counts := tallyOf(sites)
	done := completedShare(counts.Delivered, counts.Sites)
	w.progress.show(0 /* index */, done, view.PurgeSummary(sites), 0 /* bytesLeft */)
	if slices.ContainsFunc(sites, isPurgePending) {
		return nil
	}
	return errPurgeDone
}

// isPurgePending reports whether the command must still wait for a site: the site subscribes to the ref, and
// has not yet reported that it has acted on the purge.
func isPurgePending(site view.Site) bool {
	if states.Ref(site.State) == states.Unsubscribed {
		return false
	}
	return site.Purge == "" || site.Purge == view.PurgeWaits
}

// purgeVerdict returns nil if a purge is complete, and otherwise an error with the exit code. waitErr is the
// error that ended the wait, if there was one.
//
// Other refs can prevent a complete purge:
//
//   - The refs in doc.KeptBy point to the same image, so the whole image stays.
//   - The refs in doc.SharedWith contain some of its manifests, so a part stays.
func purgeVerdict(doc view.Unpublish, waitErr error) error {
	fail := func(code int, text string) error {
		return &exitError{
			code: code,
			text: fmt.Sprintf("%s: purge recorded as revision %d, but %s", doc.Ref, doc.Revision, text),
			hint: "To see each site, run: fanoutctl where " + doc.Ref,
		}
	}

	// The state of the sites is known only after a wait. Here, a "missing" site is one that lacks the purge.
	areSitesKnown := doc.Sites != nil
	areAllSitesPurged := areSitesKnown && countMissingSites(*doc.Sites) == 0

	switch {
	case len(doc.KeptBy) > 0:
		return fail(exitPartial, "the image stays, since it is also "+doc.KeptBy[0])
	case errors.Is(waitErr, errTimeout):
		return fail(exitTimeout, "not all sites had carried it out at the timeout; they continue")
	case waitErr != nil:
		return fail(exitFailed, "the wait ended: "+waitErr.Error())
	case areAllSitesPurged:
		return nil
	case len(doc.SharedWith) > 0:
		return fail(exitPartial, "a part of the image stays, since "+doc.SharedWith[0]+" has it, too")
	case areSitesKnown:
		return fail(exitPartial, "it is "+view.PurgeSummary(*doc.Sites))
	}
	return nil
}
