package promotion

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Items returns the items of the rollout for a request, and warnings for the user. Unless the request is a dry
// run, it first publishes any new pushes of the requested refs.
//
// An item gives a destination ref the image of a source ref. For example, "promote shop/web:1.4 --as live"
// gives one item, with the source shop/web:1.4 and the destination shop/web:live.
func (pl *Planner) Items(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) ([]*catalogv1.RolloutItem, []string, error) {
	if len(req.GetRefs()) == 0 {
		return nil, nil, status.Error(codes.InvalidArgument, "no ref is named; write REPOSITORY:TAG")
	}
	if pl.Node.Catalog().Settings() == nil {
		return nil, nil, overview.NoSettingsError()
	}
	if err := pl.refuseGroupAsDestination(req.GetTo()); err != nil {
		return nil, nil, err
	}

	refs, patternWarnings, err := pl.expandPatterns(ctx, req.GetRefs(), actor)
	if err != nil {
		return nil, nil, err
	}
	named, err := parseRequestedRefs(refs)
	if err != nil {
		return nil, nil, err
	}

	// A user who names two refs may think that the second is the destination, as in "docker tag". advice then has
	// the right command, and is empty for other requests.
	advice := destinationAdvice(req, named)
	items, warnings, err := pl.itemsOf(ctx, req, named, actor)
	if err != nil {
		return nil, nil, pl.withDestinationAdvice(err, advice, named)
	}

	secondRefWarnings, err := pl.checkSecondRef(advice, items)
	return items, slices.Concat(patternWarnings, warnings, secondRefWarnings), err
}

// parseRequestedRefs parses refs of the form REPOSITORY:TAG, each with an optional @DIGEST.
func parseRequestedRefs(texts []string) (named []requestedRef, err error) {
	for _, text := range texts {
		name, digest, _ := strings.Cut(text, "@")
		ref, err := overview.ParseRef(name)
		if err != nil {
			return nil, err
		}
		if digest != "" && !catalog.ValidDigest(digest) {
			return nil, status.Errorf(codes.InvalidArgument,
				"%q is not a valid digest; write sha256: and 64 hex digits", digest)
		}
		named = append(named, requestedRef{ref: ref, digest: digest})
	}
	return named, nil
}

// withDestinationAdvice appends advice to the error of a request if the second ref was probably meant as the
// destination. That is likely if headquarters does not serve that ref.
func (pl *Planner) withDestinationAdvice(err error, advice string, named []requestedRef) error {
	if advice == "" {
		return err
	}
	second, _ := pl.Node.Catalog().Get(named[1].ref)
	if isServed := catalog.ShownBy(second, pl.Config.Group) != ""; isServed {
		return err
	}
	return status.Errorf(status.Code(err), "%s; %s", status.Convert(err).Message(), advice)
}

// itemsOf returns an item for each requested ref. It finds the image, builds the destination ref from the
// options --to and --as, and checks that the destination may be promoted.
func (pl *Planner) itemsOf(
	ctx context.Context, req *adminv1.StartRolloutRequest, named []requestedRef, actor string,
) ([]*catalogv1.RolloutItem, []string, error) {
	settings := pl.Node.Catalog().Settings()
	newPushes, warnings, err := pl.publishNewestPushes(ctx, named, actor, req)
	if err != nil {
		return nil, nil, err
	}

	var items []*catalogv1.RolloutItem
	for _, requested := range named {
		image, err := pl.sourceImage(ctx, requested, newPushes[requested.ref])
		if err != nil {
			return nil, nil, err
		}

		item := &catalogv1.RolloutItem{
			SourceRepository: requested.ref.Repository,
			SourceTag:        requested.ref.Tag,
			Repository:       cmp.Or(req.GetTo(), requested.ref.Repository),
			Tag:              cmp.Or(req.GetAs(), requested.ref.Tag),
			Target:           image.Descriptor,
			Referrers:        image.Referrers,
		}
		if item.Repository == upgraderef.Repository {
			if req.GetAs() != "" && req.GetAs() != upgraderef.Tag {
				return nil, nil, status.Errorf(codes.InvalidArgument, "an upgrade of fanout always moves the tag %s; leave out --as",
					upgraderef.Tag)
			}
			item.Tag = upgraderef.Tag
		}
		destination, err := overview.ParseRef(item.Repository + ":" + item.Tag)
		if err != nil {
			return nil, nil, err
		}

		isOnlyPromoted := isPinOfPublished(settings, destination) || upgraderef.Is(item.Repository, item.Tag)
		if !desired.IsPublishable(settings.GetPublish(), destination) && !isOnlyPromoted {
			return nil, nil, overview.NotPublishableError(destination)
		}
		if fault := pl.Faults.Policies().FaultStoppingPromotion(destination.Repository); fault != "" {
			return nil, nil, &causes.PolicyError{Ref: destination, Fault: fault}
		}
		items = append(items, item)
	}
	return items, warnings, nil
}

// sourceImage returns the image for a requested ref, with its referrers. push is nil unless a dry run has found
// a push that is not published yet. The image is the first of these that applies:
//
//   - The image of push.
//   - The image that headquarters serves under the ref, if the user named no digest.
//   - The image with the named digest, if the ref has or had it.
func (pl *Planner) sourceImage(ctx context.Context, requested requestedRef, push *newPush) (*catalog.Target, error) {
	if push != nil {
		return &catalog.Target{Descriptor: push.GetTarget(), Referrers: push.GetReferrers()}, nil
	}

	ref := requested.ref
	digest := requested.digest
	rec, err := pl.Overview.RequireRecord(ref)
	if err != nil {
		return nil, err
	}
	if catalog.Expired(rec) {
		return nil, overview.ExpiredError(ref)
	}

	// projected is the record as it applies to headquarters' own group.
	projected := catalog.Project(rec, pl.Config.Group)
	if digest == "" {
		if projected.GetDeleted() {
			return nil, status.Errorf(codes.FailedPrecondition,
				"headquarters shows nothing under %s; push it first, or name a digest as %s@sha256:…", ref, ref)
		}
		return &catalog.Target{Descriptor: projected.GetTarget(), Referrers: projected.GetReferrers()}, nil
	}

	// Content returns the images that the record gives to any group now.
	for _, image := range catalog.Content(rec) {
		if image.Descriptor.GetDigest() == digest {
			return &image, nil
		}
	}

	// No group gets the image now. Accept it if the ref had it earlier.
	wasImageOfRef := projected.GetTarget().GetDigest() == digest || // a deleted record keeps its last target
		slices.Contains(projected.GetHistory(), digest) ||
		rolloutMentionsImage(pl.Node.Catalog(), ref, digest)
	if !wasImageOfRef {
		return nil, pl.unknownDigestError(ctx, ref, rec, digest)
	}
	return pl.readEarlierImage(ctx, ref, digest)
}

// readEarlierImage reads an earlier image of a ref, with its referrers, from this site's registry. No group serves
// the image any more, so its content may be gone.
func (pl *Planner) readEarlierImage(ctx context.Context, ref catalog.Ref, digest string) (*catalog.Target, error) {
	if pl.Registry == nil {
		return nil, status.Errorf(codes.FailedPrecondition,
			"%s is a witness without a registry, and can't check whether %s still exists; ask another agent of "+
				"headquarters, or push it again", pl.Config.Site, digest)
	}
	// If the image is kept in fanout's own repository for held images, copy it back to the ref's repository.
	if err := pl.Registry.Restore(ctx, ref.Repository, digest); err != nil {
		return nil, pl.Explainer.CallerError(ctx, ref, err)
	}

	// The registry's garbage collection may have removed the image and its signatures. ReadToPublish would not
	// notice that, since it trusts the store. So ask the registry first, with the digest in place of a tag.
	servedDigest, err := pl.Registry.Observe(ctx, catalog.Ref{Repository: ref.Repository, Tag: digest})
	if err != nil {
		return nil, pl.Explainer.CallerError(ctx, ref, err)
	}
	if servedDigest == "" {
		return nil, status.Errorf(codes.FailedPrecondition,
			"the registry of headquarters' root %s no longer has %s; push it again, with its signatures", pl.Config.Site, digest)
	}

	target, closure, err := pl.Content.ReadToPublish(ctx, ref.Repository, digest)
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition,
			"the registry of headquarters' root %s no longer has all of %s (%s); push it again",
			pl.Config.Site, digest, pl.Explainer.Summarize(err))
	}
	referrers, err := pl.Publisher.ReferrersOf(ctx, ref, digest, closure.Manifests)
	if err != nil {
		return nil, pl.Explainer.CallerError(ctx, ref, err)
	}
	return &catalog.Target{Descriptor: target, Referrers: referrers}, nil
}

// rolloutMentionsImage reports whether a stored rollout gave an image to a ref, or replaced that image there.
// This finds images that are too old for the record's history, which has only the last digests.
//
// For an archived rollout, only the new images count, because catalog.Outline leaves out the groups, which
// list the replaced images.
func rolloutMentionsImage(snap *catalog.Snapshot, ref catalog.Ref, digest string) bool {
	for _, r := range snap.Rollouts() {
		if givesOrReplaces(r, ref, digest) {
			return true
		}
	}
	for _, a := range snap.Archived() {
		if r, err := catalog.Outline(a); err == nil && givesOrReplaces(r, ref, digest) {
			return true
		}
	}
	return false
}

// givesOrReplaces reports whether a rollout gives an image to a ref, or replaces that image there.
func givesOrReplaces(r *catalogv1.Rollout, ref catalog.Ref, digest string) bool {
	for i, item := range r.GetItems() {
		if destinationRef(item) != ref {
			continue
		}
		if item.GetTarget().GetDigest() == digest {
			return true
		}
		for _, g := range r.GetGroups() {
			// before has, for each item, the digest that the group served before the rollout.
			if before := g.GetBefore(); i < len(before) && before[i] == digest {
				return true
			}
		}
	}
	return false
}

// unknownDigestError returns the error for a digest that a ref never had. People often copy the digest that a
// node displays, which belongs to a single platform. In that case, the error names the whole image.
func (pl *Planner) unknownDigestError(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, digest string,
) error {
	projected := catalog.Project(rec, pl.Config.Group)
	imageDigests := append([]string{catalog.TagDigest(projected)}, projected.GetHistory()...)
	hasDigest := func(d *registry.Descriptor) bool { return d.GetDigest() == digest }
	for i, imageDigest := range imageDigests {
		index, err := pl.Content.ReadManifest(ctx, ref.Repository, imageDigest)
		if err != nil {
			continue // the image is gone, or the tag does not exist
		}
		parsed, err := registry.ParseManifest(registry.Manifest(index))
		if err != nil || !slices.ContainsFunc(parsed.Children, hasDigest) {
			continue
		}

		part := "a part"
		if platform := registry.PlatformOf(index.Content, digest); platform != "" {
			part = "platform " + platform
		}
		image := ref.String()
		if i > 0 { // the image is from the history, so the tag alone does not name it
			image += "@" + imageDigest
		}
		return status.Errorf(codes.FailedPrecondition, "%s is only %s of %s; promote the whole image as %s", digest, part,
			image, image)
	}

	return status.Errorf(codes.FailedPrecondition, "%s never was %s, as far as is remembered; name a digest that "+
		"'fanoutctl describe %s' lists, or push the whole image under a tag first", ref, digest, ref)
}

// isPinOfPublished reports whether a ref is a pin in a repository that headquarters publishes.
func isPinOfPublished(settings *catalogv1.GroupSettings, ref catalog.Ref) bool {
	return catalog.PinnedDigest(ref.Tag) != "" &&
		desired.IsPublishable(settings.GetPublish(), catalog.Ref{Repository: ref.Repository})
}
