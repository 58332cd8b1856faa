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
	if p := pasted.Parse(ref); p.Digest != "" && p.Whole() != "" { // the image is meant, whatever its tag shows now
		ref = catalog.PinRef(p.Whole(), p.Digest).String()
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
		doc := view.PurgeOf(r)
		if wait && len(doc.KeptBy) == 0 {
			err = a.awaitPurge(ctx, c, ref, &doc)
		}
		if err := a.printDeletion(doc); err != nil {
			return err
		}
		return purgeVerdict(doc, err)
	})
}

// confirmPurge prints what a purge would remove and what it would leave, and asks for confirmation. It does
// not ask if the ref is purged already.
func (a *app) confirmPurge(ctx context.Context, c *client.Client, ref string) error {
	r, err := client.Call(ctx, c.Purge, &adminv1.PurgeRequest{Ref: ref, DryRun: true})
	if err != nil || r.GetDeletion().GetAlready() {
		return err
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
	if repository, _, ok := strings.Cut(doc.Ref, ":"); ok && len(doc.Purged) == 1 && !strings.Contains(doc.Ref, "@") {
		ref = catalog.PinRef(repository, doc.Purged[0]).String() // a push to the tag does not replace this one
	}
	progress := a.newProgress([]string{doc.Ref}, true)
	defer progress.close()
	responded := false
	errDone := errors.New("over")
	err := a.retryOnDisconnect(ctx, c, &responded, func(text string) { progress.note(0, text) }, func(ctx context.Context) error {
		return client.Each(ctx, 0, c.Where, &adminv1.WhereRequest{Ref: ref, Watch: true}, func(resp *adminv1.WhereResponse) error {
			responded = true
			if resp.GetNoRoot() != "" || resp.GetRevision() < doc.Revision {
				return nil
			}
			if len(resp.GetPurged()) == 0 {
				return fmt.Errorf("it was published again in the meantime, as revision %d", resp.GetRevision())
			}
			sites := view.SitesOf(resp.GetSites())
			asOf := resp.GetAsOf().AsTime().Truncate(time.Second)
			doc.Sites = &sites
			doc.AsOf = &asOf
			t := tallyOf(sites)
			progress.show(0, completedShare(t.Delivered, t.Sites), view.PurgeSummary(sites), 0)
			if slices.ContainsFunc(sites, func(s view.Site) bool {
				return states.Ref(s.State) != states.Unsubscribed && (s.Purge == "" || s.Purge == view.PurgeWaits)
			}) {
				return nil
			}
			return errDone
		})
	})
	if errors.Is(err, errDone) {
		return nil
	} else if err == nil {
		err = errors.New("the agent closed the connection")
	}
	return explainError(ctx, c, err)
}

// purgeVerdict returns an error with the exit code if a purge is not complete, and otherwise nil. err is the
// error that ended the wait, if there was one.
func purgeVerdict(doc view.Unpublish, err error) error {
	fail := func(code int, text string) error {
		return &exitError{
			code: code,
			text: fmt.Sprintf("%s: purge recorded as revision %d, but %s", doc.Ref, doc.Revision, text),
			hint: "To see each site, run: fanoutctl where " + doc.Ref,
		}
	}
	switch {
	case len(doc.KeptBy) > 0:
		return fail(exitPartial, "the image stays, since it is also "+doc.KeptBy[0])
	case errors.Is(err, errTimeout):
		return fail(exitTimeout, "not all sites had carried it out at the timeout; they continue")
	case err != nil:
		return fail(exitFailed, "the wait ended: "+err.Error())
	case len(doc.SharedWith) > 0 && (doc.Sites == nil || countMissingSites(*doc.Sites) > 0):
		return fail(exitPartial, "a part of the image stays, since "+doc.SharedWith[0]+" has it, too")
	case doc.Sites != nil && countMissingSites(*doc.Sites) > 0:
		return fail(exitPartial, "it is "+view.PurgeSummary(*doc.Sites))
	}
	return nil
}
