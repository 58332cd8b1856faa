package overview

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A person may ask for an image right after pushing it, before the agent has noticed the push. So the
// functions in this file ask the registries of headquarters. Each site answers with a receipt, in which Shown
// is the digest that its registry serves now, and Digest and Revision describe what its agent last delivered.

const (
	// publishWait limits the wait for the publication of pushes that were found in a registry.
	publishWait = 3 * time.Second

	// maxNewTags limits the check of a repository for pushes: at most this many of its unpublished tags are checked.
	maxNewTags = 100
	// maxKnownTags is the same limit for the tags that are in the catalog. The newest tags are checked.
	maxKnownTags = 20
)

// Find returns the record of a ref. If the catalog has no such record, it looks for a new push as FindNewest
// does.
func (o *Overview) Find(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, error) {
	if rec, ok := o.Node.Catalog().Get(ref); ok {
		return rec, nil
	}
	rec, _, err := o.FindNewest(ctx, ref)
	return rec, err
}

// FindNewest returns the record of a ref. At headquarters, it first asks the registries for the ref, because a
// registry that sends no notifications may have a new push. The agent of that registry then publishes the push
// at once, and not only after the next sweep. FindNewest waits briefly for that.
//
// note describes a push that is still not published, and is empty otherwise. If the ref has no record, the
// error explains why.
func (o *Overview) FindNewest(ctx context.Context, ref catalog.Ref) (rec *catalogv1.Record, note string, err error) {
	before := o.Node.Catalog()
	receipts := o.servedAtHeadquarters(ctx, ref)
	for _, r := range receipts {
		if o.isNewPush(before, r) {
			o.awaitPublished(ctx, before, []catalog.Ref{ref})
			break
		}
	}

	after := o.Node.Catalog()
	rec, ok := after.Get(ref)
	if !ok {
		return nil, "", o.unknownRefWithReceipts(o.Node.Health(), ref, receipts)
	}

	// A push needs no note if the reason why it is not published is known.
	for site, r := range receipts {
		if o.isNewPush(after, r) && o.whyNotInCatalog(ref) == "" {
			note = fmt.Sprintf("the registry of %s shows %s now, which is not published yet", site, digests.Short(r.Shown))
		}
	}
	return rec, note, nil
}

// AwaitNewPushes asks the registries of headquarters for new pushes to a repository, and waits briefly until they
// are published. Below headquarters, it finds nothing.
func (o *Overview) AwaitNewPushes(ctx context.Context, repository string) {
	before := o.Node.Catalog()

	var refs []catalog.Ref
	for _, r := range o.askForPushes(ctx, repository) {
		ref, err := catalog.ParseRef(r.Ref)
		if err == nil && ref.Repository == repository && o.isNewPush(before, r) {
			refs = append(refs, ref)
		}
	}
	o.awaitPublished(ctx, before, refs)
}

// askForPushes asks all registries of headquarters at once about a repository. Each site answers with receipts for
// the tags that may have a new push, which it chooses with tagsToAsk.
func (o *Overview) askForPushes(ctx context.Context, repository string) []trust.Receipt {
	sites := o.sitesToAskForPushes()
	found := make([][]trust.Receipt, len(sites))
	var wg sync.WaitGroup
	ctx, cancel := context.WithTimeout(ctx, siteTimeout)
	defer cancel()

	for i, h := range sites {
		// These questions bypass the cache o.served, but share its rate limit.
		if !o.served.limiter.Allow() {
			break
		}
		wg.Go(func() {
			// The error is ignored: a site that can't be asked contributes no pushes.
			found[i], _ = o.AskServed(ctx, h.GetGroup(), h.GetSite(), []string{repository})
		})
	}
	wg.Wait()
	return slices.Concat(found...)
}

// isNewPush reports whether a receipt from a site of headquarters reveals a push that is not in snap.
func (o *Overview) isNewPush(snap *catalog.Snapshot, r trust.Receipt) bool {
	ref, err := catalog.ParseRef(r.Ref)
	if err != nil {
		return false
	}
	if r.Shown == "" {
		return false // the registry lacks the tag
	}
	if r.Accepted {
		return false // the difference from the catalog is known, and is left on purpose
	}

	rec, _ := snap.Get(ref)
	if r.Shown == catalog.ShownBy(rec, o.Config.Group) {
		return false // the registry serves what the record asks for
	}

	// The registry also differs from the catalog while it serves the image that its agent delivered for an earlier
	// record. That is no push.
	isEarlierDelivery := r.Shown == r.Digest && r.Revision < rec.GetRevision()
	return !isEarlierDelivery
}

// awaitPublished waits until each of the refs has a newer record than in the snapshot before, or until the
// reason why it is not published is known. It waits for at most publishWait.
func (o *Overview) awaitPublished(ctx context.Context, before *catalog.Snapshot, refs []catalog.Ref) {
	changed, stop := o.Node.Watch()
	defer stop()
	reported, stopReports := o.Node.WatchHealth()
	defer stopReports()
	ctx, cancel := context.WithTimeout(ctx, publishWait)
	defer cancel()

	isAwaited := func(ref catalog.Ref) bool {
		old, _ := before.Get(ref)
		current, _ := o.Node.Catalog().Get(ref)
		return current.GetRevision() == old.GetRevision() && o.whyNotInCatalog(ref) == ""
	}
	for ctx.Err() == nil && slices.ContainsFunc(refs, isAwaited) {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-reported:
		}
	}
}

// sitesToAskForPushes returns the sites of headquarters that have a registry and are reachable. It returns nil
// below headquarters, and while the group has no leader.
func (o *Overview) sitesToAskForPushes() (sites []*treev1.SiteHealth) {
	if !o.Config.Headquarters() || o.Router.WhyNoLeader() != "" {
		return nil
	}

	for _, h := range o.Node.Health().Sites {
		if h.GetGroup() == o.Config.Group && !isWitness(h) && !IsSilent(h) {
			sites = append(sites, h)
		}
	}
	return sites
}

// servedAtHeadquarters asks the sites of headquarters which image their registries serve for a ref now. It
// returns the answers by site, and leaves out the sites that can't be asked. If a registry has a new image,
// the question also makes its agent compare the ref with the catalog at once.
func (o *Overview) servedAtHeadquarters(ctx context.Context, ref catalog.Ref) map[string]trust.Receipt {
	var questions []question
	for _, h := range o.sitesToAskForPushes() {
		// The push may arrive at any moment, so the reply must not be cached for long. The cache keeps a reply
		// only briefly if it differs from the question's digest. No reply can equal the made-up digest "pushed".
		questions = append(questions, question{group: h.GetGroup(), site: h.GetSite(), ref: ref, digest: "pushed"})
	}

	out := map[string]trust.Receipt{}
	const watch = false // so only very recent replies are taken from the cache
	for q, receipt := range o.served.get(ctx, questions, watch) {
		if receipt.Asked {
			out[q.site] = receipt
		}
	}
	return out
}

// tagsToAsk returns the refs of a repository for which this site's registry may have a new push. These are the
// registry's tags that are not in the catalog, and the newest tags that are. It returns nil below
// headquarters, and at a witness.
func (o *Overview) tagsToAsk(ctx context.Context, repository string) (refs []catalog.Ref, err error) {
	if !o.Config.Headquarters() || o.Registry == nil {
		return nil, nil
	}

	snap := o.Node.Catalog()
	for tag, err := range o.Registry.Tags(ctx, repository) {
		if errors.Is(err, registry.ErrNotFound) {
			break // the registry has no such repository
		}
		if err != nil {
			return nil, err
		}
		if ref := (catalog.Ref{Repository: repository, Tag: tag}); o.isNewTag(snap, ref) {
			refs = append(refs, ref)
		}
	}

	// Keep the last maxNewTags tags. Registries sort their tags by name, so these are often the newest.
	if len(refs) > maxNewTags {
		refs = refs[len(refs)-maxNewTags:]
	}

	known := Newest(snap.Repository(repository))
	for _, rec := range known[:min(len(known), maxKnownTags)] {
		if ref := catalog.RefOf(rec); !slices.Contains(refs, ref) {
			refs = append(refs, ref)
		}
	}
	return refs, nil
}

// isNewTag reports whether a tag in this site's registry may be a user's push that the catalog lacks.
func (o *Overview) isNewTag(snap *catalog.Snapshot, ref catalog.Ref) bool {
	if rec, _ := snap.Get(ref); catalog.TagDigest(rec) != "" {
		return false // it is published
	}

	// Some tags are only bookkeeping: a fallback tag lists the referrers of an image, and the agent creates the tags
	// of holds and pins.
	_, isFallback := registry.IsFallbackTag(ref.Tag)
	if isFallback || registry.IsHoldTag(ref.Tag) || catalog.PinnedDigest(ref.Tag) != "" {
		return false
	}

	existedBeforeAgent := o.History.DescribeExisting(ref) != ""
	return !existedBeforeAgent
}
