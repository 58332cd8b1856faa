package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the registry of headquarters that has the caller's push. Behind a load balancer, the caller
// does not know which registry received the push, and the member that it calls may have an older image under
// the same tag. For example, a pipeline pushes shop/web:latest to hq-b, and then asks hq-a to publish it. hq-a
// must not report success for yesterday's image.
//
// The search uses lookups. A lookup asks a member what its registry has under a ref (see LookUp). The answer
// is FoundNothing, FoundNew for a push that can be published, or FoundKept for a push that can't. A member is
// silent if it, or its registry, gives no answer.

// maxPushToPublishDelay is the longest time that a pipeline is expected to take between its push and its
// publish.
const maxPushToPublishDelay = time.Minute

// mayBePushedElsewhere reports whether the other registries must be searched, because the image in this
// member's registry could be mistaken for the caller's push. There is no such risk if the request names the
// digest or resumes an earlier call, or if another member has forwarded it.
func mayBePushedElsewhere(ctx context.Context, req *adminv1.PublishRequest) bool {
	knowsImage := req.GetResumed() || wantedDigest(req) != ""
	return !knowsImage && !peers.Forwarded(ctx)
}

// ownRegistryError returns an error if this member's registry is down, so that the publish relies on the other
// registries alone. If no other registry can be asked, it returns nil, and the publish tries this one anyway.
func (s *PublishHandlers) ownRegistryError(ctx context.Context) error {
	isReadable := func(site string) bool { return !s.Remote.IsOffline(site) }
	hasOther := slices.ContainsFunc(s.Desired.OtherRegistries(), isReadable)
	if !hasOther || peers.Forwarded(ctx) {
		return nil
	}

	if err := s.Checks.State().Err; err != nil {
		return errors.New(s.Explainer.Summarize(err))
	}
	return nil
}

// findPush returns another member whose registry has an unpublished push of ref. It returns "" if this member
// should publish the ref as usual. ownErr is why this member's registry can't be used, or nil. mayWait is true
// if there is still time to wait for a member that is restarting.
//
// It fails with a silentMemberError if the push is likely to be in a registry that can't be asked. The publish
// then waits, and tries again.
func (s *PublishHandlers) findPush(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, actor string, ownErr error, mayWait bool,
) (site string, err error) {
	lookups := s.Remote.LookUpAtAll(ctx, ref, actor)
	if len(lookups) == 0 {
		return "", nil
	}

	for _, l := range lookups {
		found := l.Answer.GetFound()
		if l.Err != nil || found == promotion.FoundNothing {
			continue
		}
		if isIntendedRegistryDown(req, ownErr) {
			return l.Site, nil // Take any push that was found.
		}
		if found == promotion.FoundNew {
			return s.siteUnlessPushedHere(ctx, ref, l.Site), nil
		}
	}

	// A member may have published the push in the meantime, so update the catalog before judging by it.
	if err := s.Router.Sync(ctx); err != nil {
		return "", err
	}
	return "", s.ruleOutHiddenPush(ctx, req, ref, lookups, ownErr, mayWait)
}

// isIntendedRegistryDown reports whether the registry that the caller intended to use is down. Either the caller
// has failed over to this member, or this member's registry has the error ownErr.
func isIntendedRegistryDown(req *adminv1.PublishRequest, ownErr error) bool {
	return req.GetFailover() || ownErr != nil
}

// ruleOutHiddenPush is the last step of findPush, after no other registry has reported a push to publish. It
// returns a silentMemberError if the caller's push is likely to be hidden in a silent registry.
func (s *PublishHandlers) ruleOutHiddenPush(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, lookups []*remote.Lookup, ownErr error, mayWait bool,
) error {
	_, rec := s.Desired.Record(ref)
	mayBeInFailedRegistry := s.mayBeInFailedRegistry(req, rec, lookups, ownErr)
	restartingSite := ""
	if mayWait {
		restartingSite = s.restartingSiteWithPush(rec, lookups)
	}
	if !mayBeInFailedRegistry && restartingSite == "" {
		return nil
	}

	// A push in this member's own registry counts as the caller's push, so the silent registries do not matter.
	if ownErr == nil {
		isPushedHere, err := s.hasPushHere(ctx, ref)
		if err != nil {
			return err
		}
		if isPushedHere {
			return nil
		}
	}

	if restartingSite != "" {
		return &silentMemberError{site: restartingSite}
	}
	ownLookup := &remote.Lookup{Site: s.Config.Site, Err: ownErr}
	return s.checkSilentRegistries(ref, append(lookups, ownLookup))
}

// mayBeInFailedRegistry reports whether there is reason to suspect the caller's push in a registry that is down.
// rec is the current record of the tag, and may be nil.
func (s *PublishHandlers) mayBeInFailedRegistry(
	req *adminv1.PublishRequest, rec *catalogv1.Record, lookups []*remote.Lookup, ownErr error,
) bool {
	// A new push of a moving tag may have reached any registry that has just failed.
	if isMovingTag(rec) && slices.ContainsFunc(lookups, s.hasJustFailed) {
		return true
	}

	// A caller who skips offline sites accepts the published image of a tag that has never moved.
	if req.GetGoal().GetSkipOffline() && promotion.NeverMoved(rec) {
		return false
	}
	return isIntendedRegistryDown(req, ownErr)
}

// restartingSiteWithPush returns a member that may be restarting and may have the caller's push, or "" if there
// is none. rec is the current record of the tag, and may be nil.
func (s *PublishHandlers) restartingSiteWithPush(rec *catalogv1.Record, lookups []*remote.Lookup) string {
	for _, l := range lookups {
		// If the tag has never moved, and was published after the member became silent, the published image is
		// the caller's push. Any other tag may have been pushed again at the silent member.
		if !isMovingTag(rec) && rec.GetPublishedAt().AsTime().After(s.Remote.DownSinceOrNow(l.Site)) {
			continue
		}
		if s.mayBeRestarting(l) {
			return l.Site
		}
	}
	return ""
}

// isMovingTag reports whether a tag is published and has had several images, as "latest" has.
func isMovingTag(rec *catalogv1.Record) bool {
	return catalog.TagDigest(rec) != "" && !promotion.NeverMoved(rec)
}

// mayBeRestarting reports whether a member became silent so recently that it is worth waiting for its answer.
func (s *PublishHandlers) mayBeRestarting(lookup *remote.Lookup) bool {
	return lookup.IsSilent() && s.hasJustFailed(lookup) && s.Env.Since(s.Remote.DownSinceOrNow(lookup.Site)) < restartTimeout
}

// siteUnlessPushedHere chooses between this member and otherSite, which has a push of ref. It returns "" if this
// member's registry also has a push of ref, and otherwise otherSite.
func (s *PublishHandlers) siteUnlessPushedHere(ctx context.Context, ref catalog.Ref, otherSite string) string {
	here, err := s.LookUp(ctx, ref.String())
	if err == nil && here.GetFound() != promotion.FoundNothing {
		return ""
	}
	return otherSite
}

// hasJustFailed reports whether a lookup has failed, and its registry has been down for less than
// maxPushToPublishDelay. Such a registry may still have received the caller's push.
func (s *PublishHandlers) hasJustFailed(lookup *remote.Lookup) bool {
	// Two kinds of failures do not count: that of an agent that is too old for lookups, and that of a member
	// that probably shares this member's storage. This member would see a push to the shared storage itself.
	isAgentTooOld := status.Code(lookup.Err) == codes.InvalidArgument
	if lookup.Err == nil || isAgentTooOld || s.Desired.ProbablySharesWith(lookup.Site) {
		return false
	}
	return s.Env.Since(s.Remote.DownSinceOrNow(lookup.Site)) < maxPushToPublishDelay
}

// hasPushHere reports whether this member's registry has an unpublished push of ref. A tag that the registry
// had before fanout was installed does not count.
func (s *PublishHandlers) hasPushHere(ctx context.Context, ref catalog.Ref) (bool, error) {
	here, err := s.LookUp(ctx, ref.String())
	if err != nil {
		return false, err
	}
	olderThanFanout := s.History.DescribeExisting(ref) != ""
	return here.GetFound() != promotion.FoundNothing && !olderThanFanout, nil
}

// checkSilentRegistries returns a silentMemberError if the caller's push may be in a registry that could not
// be asked. lookups must include an entry for this member.
func (s *PublishHandlers) checkSilentRegistries(ref catalog.Ref, lookups []*remote.Lookup) error {
	// Several members can share one storage, and an answer from any of them covers it.
	answeredStorages := map[string]bool{}
	for _, l := range lookups {
		if l.Err == nil {
			answeredStorages[s.Desired.Storage(l.Site)] = true
		}
	}

	_, rec := s.Desired.Record(ref)
	originAnswers := answeredStorages[s.Desired.Storage(rec.GetOrigin())]
	for _, l := range lookups {
		if answeredStorages[s.Desired.Storage(l.Site)] {
			continue
		}

		// This registry is silent, so it may have the push. That is ruled out only if the published image
		// counts as the caller's push, which requires two things:
		//   - The image came from a registry that answers.
		//   - It was published at most maxPushToPublishDelay before the silent registry failed, or later.
		earliest := s.Remote.DownSinceOrNow(l.Site).Add(-maxPushToPublishDelay)
		isRecent := rec.GetPublishedAt().AsTime().After(earliest)
		publishedIsCallersPush := originAnswers && isRecent
		if !publishedIsCallersPush {
			return &silentMemberError{site: l.Site, finalErr: unknownPushError(l, ref, rec)}
		}
	}
	return nil
}

// IsPushed reports whether any reachable registry of headquarters has an unpublished push of ref or, if ref is
// a pin, has its image. It also tries to update this member's catalog, so that the catalog contains whatever
// was published in the meantime.
func (s *PublishHandlers) IsPushed(ctx context.Context, ref catalog.Ref) bool {
	// Allow one LookupTimeout for the other registries, and one for the steps after them.
	ctx, cancel := context.WithTimeout(ctx, 2*remote.LookupTimeout)
	defer cancel()

	lookups := s.Remote.LookUpAtAll(ctx, ref, access.Local)
	if s.Checks.State().Err == nil {
		// If the lookup fails, here is nil, which counts as no push.
		here, _ := s.LookUp(ctx, ref.String())
		lookups = append(lookups, &remote.Lookup{Site: s.Config.Site, Answer: here})
	}

	// The error is ignored, because the caller's own request fails anyway if there is no leader.
	_ = s.Router.Sync(ctx)

	return slices.ContainsFunc(lookups, func(l *remote.Lookup) bool {
		hasPush := l.Answer.GetDigest() != ""
		hasImage := l.Answer.GetTarget() != nil
		return hasPush || hasImage
	})
}

// unknownPushError returns the error for a push that may be in the registry of a silent member. rec is the
// current record of ref, and may be nil.
func unknownPushError(silent *remote.Lookup, ref catalog.Ref, rec *catalogv1.Record) error {
	fix := "push it to the registry of another member, or try again when " + silent.Site + " is back"
	if digest := catalog.TagDigest(rec); digest != "" {
		fix += fmt.Sprintf("; if you mean the image that is published, name it: %s@%s", ref, digest)
	}
	return status.Errorf(codes.FailedPrecondition, "%s can't say whether a newer %s was pushed there: %s; %s",
		silent.Site, ref, wording.Of(silent.Err), fix)
}
