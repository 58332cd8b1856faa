package admin

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file publishes the referrers of the images in a promotion, such as their signatures, so that the sites
// get them together with the images. The search itself is in referrers.go.
//
// An item of a rollout is one image, with the source ref from which it is promoted and the destination ref that
// moves to it. A signature tag is a tag under which cosign stores a signature of an image.

const (
	// defaultSearchTimeout limits the search for the referrers of a promotion if the call has no deadline.
	defaultSearchTimeout = 20 * time.Second
	// maxConcurrentSearches is the maximum number of images whose referrers are searched for at the same time.
	maxConcurrentSearches = 16

	// signatureCopyTimeout limits the wait for rollouts to copy a signature into another repository.
	signatureCopyTimeout = 2 * time.Second
	// signatureCopyPoll is the pause between two checks during that wait.
	signatureCopyPoll = 20 * time.Millisecond
)

// publishReferrersOfExisting handles a request whose images an existing rollout has delivered or is
// delivering. The images may have been signed since that rollout started, so it publishes their referrers. It
// returns resp with any warnings added.
//
// It publishes nothing if that rollout has ended without success. A dry run publishes only if the request
// explicitly asks for that.
func (s *RolloutHandlers) publishReferrersOfExisting(
	ctx context.Context, req *adminv1.StartRolloutRequest, resp *adminv1.StartRolloutResponse,
	items []*catalogv1.RolloutItem, actor string,
) (*adminv1.StartRolloutResponse, error) {
	hasFailed := catalog.Ended(resp.GetRollout()) && resp.GetRollout().GetPhase() != catalog.RolloutSucceeded
	isReadOnly := req.GetDryRun() && !req.GetPublishReferrers()
	if hasFailed || isReadOnly || len(items) == 0 {
		return resp, nil
	}

	if err := checkMayPublish(ctx, items); err != nil {
		return nil, err
	}
	_, warnings, err := s.publishReferrers(ctx, items, actor)
	if err != nil {
		return nil, err
	}
	resp.Warnings = append(resp.Warnings, warnings...)
	return resp, nil
}

// completeReferrers publishes the referrers that the registries of headquarters have for the images of a new
// rollout, and adds them to its items. The unchanged items get their referrers published, but not added.
func (s *RolloutHandlers) completeReferrers(
	ctx context.Context, r *catalogv1.Rollout, actor string,
) (warnings []string, err error) {
	found, warnings, err := s.publishReferrers(ctx, slices.Concat(r.GetItems(), r.GetUnchanged()), actor)
	if err != nil {
		return nil, err
	}

	// The changing items were passed first, so found begins with their referrers.
	for i, item := range r.GetItems() {
		missing := withoutDescriptors(found[i], item.GetReferrers())
		item.Referrers = slices.Concat(item.GetReferrers(), missing)
	}
	return warnings, nil
}

// publishReferrers publishes the referrers and the signature tags of the items' images. found[i] contains the
// referrers of items[i].
func (s *RolloutHandlers) publishReferrers(
	ctx context.Context, items []*catalogv1.RolloutItem, actor string,
) (found [][]*catalogv1.Descriptor, warnings []string, err error) {
	searchTimeout := defaultSearchTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// Leave a third of the time for the rest of the call.
		searchTimeout = time.Until(deadline) * 2 / 3
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()

	g, searchCtx := errgroup.WithContext(timeoutCtx)
	g.SetLimit(maxConcurrentSearches)

	// All searches share one deadline for the return of a registry whose agent is restarting.
	waitUntil := restartDeadline(searchCtx)

	found = make([][]*catalogv1.Descriptor, len(items))
	notes := make([][]string, len(items))
	for i, it := range items {
		g.Go(func() (err error) {
			found[i], notes[i], err = s.Publishing.publishItemReferrers(searchCtx, it, actor, waitUntil)
			return err
		})
	}

	err = g.Wait()
	onlySearchTimedOut := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	if onlySearchTimedOut {
		err = status.Errorf(codes.FailedPrecondition,
			"the registries of headquarters did not list the signatures of the images within %s; try again",
			searchTimeout.Round(time.Second))
	}
	return found, slices.Concat(notes...), err
}

// publishItemReferrers publishes the referrers of one item's image. It returns the referrers in the source
// repository, together with notes for the user. If the destination is in another repository and already has
// the image, the referrers in that repository are published, too, but not returned.
//
// It waits until the time waitUntil for a registry that does not answer.
func (s *PublishHandlers) publishItemReferrers(
	ctx context.Context, item *catalogv1.RolloutItem, actor string, waitUntil time.Time,
) (referrers []*catalogv1.Descriptor, notes []string, err error) {
	image := item.GetTarget().GetDigest()
	source := catalog.Ref{Repository: item.GetSourceRepository(), Tag: item.GetSourceTag()}
	destination := catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
	if image == "" || source.Repository == "" {
		return nil, nil, nil // The item removes a tag, or reverts another rollout.
	}

	// Skip offline registries, so that an urgent fix is possible while a registry of headquarters is down.
	// That is safe, because the planner has already refused images that may be outdated.
	const skipOffline = true
	sourceSearch := s.newReferrerSearch(source, image, actor, skipOffline)
	if err := sourceSearch.run(ctx, waitUntil); err != nil {
		return nil, nil, err
	}

	// run has added the referrers to the source's record. The destination gets them, too, if it already has the
	// image.
	if err := sourceSearch.addToRecord(ctx, destination); err != nil {
		return nil, nil, err
	}

	_, rec := s.Desired.Record(destination)
	isInOtherRepository := destination.Repository != source.Repository && catalog.TagDigest(rec) == image
	if !isInOtherRepository {
		return sourceSearch.referrers, sourceSearch.notes, nil
	}

	// The image is in the destination's repository, too, and may have other referrers there.
	s.awaitSignatureCopies(ctx, source.Repository, destination.Repository, sourceSearch.publishedTags)
	destinationSearch := s.newReferrerSearch(destination, image, actor, skipOffline)
	err = destinationSearch.run(ctx, waitUntil)
	return sourceSearch.referrers, slices.Concat(sourceSearch.notes, destinationSearch.notes), err
}

// awaitSignatureCopies waits briefly until rollouts have copied the given signature tags from sourceRepo to
// destinationRepo. The wait is limited, because a tag that a person has deleted or replaced in destinationRepo
// is never copied.
func (s *PublishHandlers) awaitSignatureCopies(ctx context.Context, sourceRepo, destinationRepo string, tags []string) {
	isMissing := func(tag string) bool {
		_, original := s.Desired.Record(catalog.Ref{Repository: sourceRepo, Tag: tag})
		_, copied := s.Desired.Record(catalog.Ref{Repository: destinationRepo, Tag: tag})
		return catalog.TagDigest(copied) != catalog.TagDigest(original)
	}

	began := time.Now()
	for slices.ContainsFunc(tags, isMissing) && time.Since(began) < signatureCopyTimeout {
		if !wait.Sleep(ctx, signatureCopyPoll) {
			return
		}
	}
}
