package promotion

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// To promote a tag means to promote its newest push. A pipeline promotes right after it has pushed, and the
// catalog may not have that push yet. So the leader first looks the tag up in all registries of headquarters,
// and publishes the new pushes that it finds.

const (
	// lookupTimeout limits the time for all lookups, and publishTimeout the time for publishing the pushes that they
	// find. Together with the start of a rollout, they take less time than fanoutctl waits for an answer.
	lookupTimeout  = 8 * time.Second
	publishTimeout = 15 * time.Second
	// parallelLookups is the number of lookups, or of requests to publish, that run at the same time.
	parallelLookups = 16
)

// These are the values of PublishResponse.found, with which a member of headquarters answers
// PublishRequest.look. They describe what its registry serves under a ref.
const (
	// FoundNothing means that the registry has nothing that is newer than the catalog.
	FoundNothing = "nothing"
	// FoundNew means that the registry has a push that is not published yet.
	FoundNew = "new"
	// FoundKept means that the registry has an image that is kept out of the catalog: it can't be published. The
	// response's message has the reason.
	FoundKept = "kept"
)

// newPush is a push that the registry of a site of headquarters serves, and that the catalog does not have.
type newPush struct {
	site string
	*adminv1.PublishResponse
}

// requestedRef is a ref that the user wants to promote.
type requestedRef struct {
	ref catalog.Ref
	// digest is the digest that the user named. If it is empty, the user means the newest push.
	digest string
}

// isInCatalog reports whether the user named a digest that the ref's record has or had. No registry has to be
// asked for such a ref.
func (pl *Planner) isInCatalog(requested requestedRef) bool {
	if requested.digest == "" {
		return false
	}

	// fullRecord has the images of all groups, and projected is the record as it applies to headquarters.
	fullRecord, projected := pl.Desired.Record(requested.ref)
	for _, t := range catalog.Content(fullRecord) {
		if t.Descriptor.GetDigest() == requested.digest {
			return true
		}
	}
	return projected.GetTarget().GetDigest() == requested.digest || slices.Contains(projected.GetHistory(), requested.digest)
}

// lookupResult is the answer of a member of headquarters about a ref in its registry.
type lookupResult struct {
	site   string
	answer *adminv1.PublishResponse
	err    error
}

// lookup is the question to one registry of headquarters about one ref, and its result.
type lookup struct {
	requested requestedRef
	sites     []string // These members use the registry.
	lookupResult
}

// lookUpAtAny asks all members that share one registry about a ref. It returns the first FoundNew or
// FoundNothing at once, so a member that is down delays nothing. After FoundKept it waits for the other
// members, because a new member may mistake a push for a tag from before fanout was installed. It returns an
// error only if all members fail.
func (pl *Planner) lookUpAtAny(ctx context.Context, sites []string, ref catalog.Ref, actor string) (best lookupResult) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results := make(chan lookupResult, len(sites))
	for _, site := range sites {
		asking.Go(func() {
			answer, err := pl.Look(ctx, site, ref, actor)
			results <- lookupResult{site: site, answer: answer, err: err}
		})
	}

	for range sites {
		result := <-results
		if result.err == nil && result.answer.GetFound() != FoundKept {
			return result
		}
		if best.answer == nil { // prefer FoundKept to an error
			best = result
		}
	}
	return best
}

// publishNewestPushes asks the registries of headquarters for new pushes of refs, and publishes them. For a
// dry run, it publishes nothing and returns the pushes instead. It fails if a new push can't be published. It
// may also fail if a registry does not answer: checkFailedLookups decides that.
func (pl *Planner) publishNewestPushes(
	ctx context.Context, refs []requestedRef, actor string, req *adminv1.StartRolloutRequest,
) (pushes map[catalog.Ref]*newPush, warnings []string, err error) {
	lookups := pl.lookUpAll(ctx, refs, actor)
	if ctx.Err() != nil {
		return nil, nil, ctx.Err()
	}
	pushes, err = pl.collectPushes(lookups)
	if err != nil {
		return nil, nil, err
	}

	warnings, err = pl.checkFailedLookups(lookups, pushes, req.GetSkipOffline())
	if err != nil {
		return nil, nil, err
	}

	if req.GetDryRun() {
		for ref, push := range pushes {
			warnings = append(warnings,
				fmt.Sprintf("%s was pushed at %s and is not published yet; the start publishes it first", ref, push.site))
		}
		return pushes, warnings, nil
	}
	return nil, warnings, pl.publishPushes(ctx, pushes, actor)
}

// lookUpAll looks up each ref in each registry of headquarters. It leaves out the refs whose image the catalog has.
func (pl *Planner) lookUpAll(ctx context.Context, refs []requestedRef, actor string) []*lookup {
	var lookups []*lookup
	for _, requested := range refs {
		if pl.isInCatalog(requested) {
			continue
		}
		for _, sites := range pl.Desired.Registries() {
			lookups = append(lookups, &lookup{requested: requested, sites: sites})
		}
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	var g errgroup.Group
	g.SetLimit(parallelLookups)
	for _, l := range lookups {
		g.Go(func() error {
			l.lookupResult = pl.lookUpAtAny(ctx, l.sites, l.requested.ref, actor)
			return nil
		})
	}
	_ = g.Wait() // each result has its own error
	return lookups
}

// collectPushes returns the new pushes that the lookups have found, by ref. It fails if a push can't be published, or
// if two registries have different pushes of the same ref.
func (pl *Planner) collectPushes(lookups []*lookup) (map[catalog.Ref]*newPush, error) {
	pushes := map[catalog.Ref]*newPush{}
	for _, l := range lookups {
		requested := l.requested
		if l.err != nil || l.answer.GetFound() == FoundNothing {
			continue
		}
		if requested.digest != "" && l.answer.GetDigest() != requested.digest {
			continue // the user has named another image
		}

		other := pushes[requested.ref]
		switch {
		case l.answer.GetFound() == FoundKept:
			return nil, status.Errorf(codes.FailedPrecondition,
				"the registry of %s shows %s under %s, which can't be published: %s%s",
				l.site, l.answer.GetDigest(), requested.ref, l.answer.GetMessage(), pl.adviceForPublished(requested))
		case other == nil:
			pushes[requested.ref] = &newPush{site: l.site, PublishResponse: l.answer}
		case other.GetDigest() != l.answer.GetDigest():
			return nil, status.Errorf(codes.FailedPrecondition,
				"two pushes of %s are not published yet: %s at %s and %s at %s; push the right one again, then promote it%s",
				requested.ref, other.GetDigest(), other.site, l.answer.GetDigest(), l.site,
				pl.adviceForPublished(requested))
		}
	}
	return pushes, nil
}

// NeverMoved reports whether a tag has only ever had one image, as is usual for the tag of a version. If the
// user skips offline sites, such a tag is promoted without an answer from the offline registries.
func NeverMoved(rec *catalogv1.Record) bool {
	digest := catalog.TagDigest(rec)
	return digest != "" && !slices.ContainsFunc(rec.GetHistory(), func(earlier string) bool { return earlier != digest })
}

// checkFailedLookups decides whether a promotion may continue although some registries have not answered, and so
// may have a newer push. It returns warnings if so, and otherwise an error. pushes has the new pushes that the
// other registries have reported.
func (pl *Planner) checkFailedLookups(
	lookups []*lookup, pushes map[catalog.Ref]*newPush, skipOffline bool,
) (warnings []string, _ error) {
	for _, l := range lookups {
		if l.err == nil {
			continue
		}
		ref := l.requested.ref
		hasPush := pushes[ref] != nil
		if hasPush && l.requested.digest != "" {
			continue // another registry has the very image that the user named
		}
		if status.Code(l.err) == codes.InvalidArgument { // the member does not support PublishRequest.look
			warnings = append(warnings, fmt.Sprintf(
				"the agent of %s has an older version and can't say whether a newer %s was pushed there", l.site, ref))
			continue
		}

		message := fmt.Sprintf("%s can't say whether a newer %s was pushed there: %s", l.site, ref, wording.Of(l.err))
		if !hasPush && pl.needsAnswer(l.site, l.requested, skipOffline) {
			return nil, status.Errorf(codes.FailedPrecondition, "%s%s", message, pl.adviceForPublished(l.requested))
		}
		warnings = append(warnings, message)
	}
	return warnings, nil
}

// needsAnswer reports whether the image in the catalog must not be promoted without an answer from a member.
func (pl *Planner) needsAnswer(site string, requested requestedRef, skipOffline bool) bool {
	_, rec := pl.Desired.Record(requested.ref)
	switch {
	case skipOffline && requested.digest == "" && NeverMoved(rec):
		return false // the user skips offline sites, and such a tag is unlikely to be pushed again
	case pl.wasPublishedAfterLoss(rec, site):
		return false // the record counts as the newest push
	case pl.Desired.ProbablySharesWith(site):
		return false // a push there would also be in this site's registry
	}
	return true
}

// wasPublishedAfterLoss reports whether a record was published after a member became unreachable, or could no
// longer read its registry.
func (pl *Planner) wasPublishedAfterLoss(rec *catalogv1.Record, site string) bool {
	published := rec.GetPublishedAt().AsTime()
	if lost := pl.lostSince(site); !lost.IsZero() {
		return published.Sub(lost) > causes.MaxClockDifference
	}

	// The time of the loss is not known if the member failed before this leader was elected. For example, the
	// member may be the previous leader. So compare with the time of the election instead.
	health := overview.FindSite(pl.Node.Health(), site)
	isSilent := states.OfSite(health).IsSilent()
	elected := pl.Node.RootSince() // the root is the leader
	sinceElection := !elected.IsZero() && !published.Before(elected)
	// If the member has published the record itself, it was still working then.
	isFromOtherSite := rec.GetOrigin() != site
	return isSilent && sinceElection && isFromOtherSite
}

// lostSince returns the time since which a member is unreachable or can't read its registry. It returns the
// zero time if the member works, or if the time is not known.
func (pl *Planner) lostSince(site string) time.Time {
	health := overview.FindSite(pl.Node.Health(), site)
	switch {
	case health.GetRegistryFailingSince() != nil:
		return health.GetRegistryFailingSince().AsTime()
	case states.OfSite(health) == states.Unreachable && health.GetLastContact() != nil:
		return health.GetLastContact().AsTime()
	}
	return time.Time{}
}

// adviceForPublished returns the end of an error message about a newer push. It explains how to promote the
// image that the catalog has instead, or says that this image was rolled back. It returns "" if the user named
// a digest, or if the catalog has no image.
func (pl *Planner) adviceForPublished(requested requestedRef) string {
	_, rec := pl.Desired.Record(requested.ref)
	if requested.digest != "" || rec == nil || rec.GetDeleted() {
		return ""
	}
	if rolledBack := pl.Node.Catalog().RolledBack(rec.GetTarget().GetDigest()); rolledBack != nil {
		return "; what was published before was " + catalog.DescribeFault(rolledBack)
	}
	return fmt.Sprintf("; to promote what was published before, name it: %s@%s", requested.ref, rec.GetTarget().GetDigest())
}

// publishPushes publishes each push at the member whose registry has it.
func (pl *Planner) publishPushes(ctx context.Context, pushes map[catalog.Ref]*newPush, actor string) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()

	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelLookups)
	for ref, push := range pushes {
		g.Go(func() error {
			if err := pl.Publish(gctx, push.site, ref, actor); err != nil {
				// The details of the status stay, since they have the cause and the fix.
				failure := status.Convert(err).Proto()
				if status.Code(err) == codes.Unknown {
					failure.Code = int32(codes.FailedPrecondition)
				}
				failure.Message = fmt.Sprintf("%s was pushed at %s as %s and can't be published: %s",
					ref, push.site, push.GetDigest(), wording.Of(err))
				return status.ErrorProto(failure)
			}
			return nil
		})
	}
	return g.Wait()
}
