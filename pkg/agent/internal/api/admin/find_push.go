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

// This file finds the registry that has a caller's push. Behind a load balancer, the caller does not know that, and
// the member that it asks may have an older image under the same tag.

// maxPushToPublishDelay is the time that a pipeline may take from its push to its publish.
const maxPushToPublishDelay = time.Minute

// mayBePushedElsewhere reports whether this member's image could be mistaken for the push that a caller means.
func mayBePushedElsewhere(ctx context.Context, req *adminv1.PublishRequest) bool {
	knowsImage := req.GetResumed() || wantedDigest(req) != ""
	return !knowsImage && !peers.Forwarded(ctx)
}

// ownRegistryError returns why this member's registry can't be used, if the other registries should answer for it.
func (s *PublishHandlers) ownRegistryError(ctx context.Context) error {
	hasOther := slices.ContainsFunc(s.Desired.OtherRegistries(), func(site string) bool { return !s.Remote.IsUnreadable(site) })
	if !hasOther || peers.Forwarded(ctx) {
		return nil
	}
	if err := s.Checks.State().Err; err != nil {
		return errors.New(s.Explainer.Summarize(err))
	}
	return nil
}

// findPush returns the other member whose registry has an unpublished push of a ref, or "" if this member can
// publish it as usual.
//
// It fails if the push is likely to be in a registry that can't be asked. That may be the one of the member that the
// caller wanted to ask, after a failover or with ownErr. For a moving tag, it may also be one that has just failed.
func (s *PublishHandlers) findPush(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, actor string, ownErr error, mayWait bool,
) (site string, err error) {
	looks := s.Remote.LookAtAll(ctx, ref, actor)
	if len(looks) == 0 {
		return "", nil
	}
	intendedIsDown := req.GetFailover() || ownErr != nil
	for _, l := range looks {
		switch found := l.Answer.GetFound(); {
		case l.Err != nil, found == promotion.FoundNothing:
		case intendedIsDown:
			return l.Site, nil
		case found == promotion.FoundNew:
			return s.preferOwnPush(ctx, ref, l.Site), nil
		}
	}
	if err := s.Router.Sync(ctx); err != nil { // the others may have published it meanwhile
		return "", err
	}

	_, rec := s.Desired.Record(ref)
	isMovingTag := catalog.TagDigest(rec) != "" && !promotion.NeverMoved(rec)
	acceptsPublished := req.GetGoal().GetSkipOffline() && promotion.NeverMoved(rec)
	mayBeAtIntended := intendedIsDown && !acceptsPublished
	mayBeAtOther := isMovingTag && slices.ContainsFunc(looks, s.hasJustFailed)
	restartingIndex := slices.IndexFunc(looks, func(l *remote.Look) bool {
		// A new tag that has come since the member fell silent is the caller's. Any other may have been pushed again.
		isCallersPush := !isMovingTag && rec.GetPublishedAt().AsTime().After(s.Remote.UnreadSince(l.Site))
		return mayWait && !isCallersPush && s.mayBeRestarting(l)
	})
	if !mayBeAtIntended && !mayBeAtOther && restartingIndex < 0 {
		return "", nil
	}
	if ownErr == nil {
		if pushed, err := s.hasPushHere(ctx, ref); pushed || err != nil {
			return "", err
		}
	}
	if restartingIndex >= 0 {
		return "", &silentMemberError{site: looks[restartingIndex].Site}
	}
	return "", s.ruleOutLostPush(ref, append(looks, &remote.Look{Site: s.Config.Site, Err: ownErr}))
}

// mayBeRestarting reports whether a member has fallen silent so recently that its answer is worth a wait.
func (s *PublishHandlers) mayBeRestarting(look *remote.Look) bool {
	return look.IsSilent() && s.hasJustFailed(look) && s.Env.Since(s.Remote.UnreadSince(look.Site)) < restartTime
}

// preferOwnPush returns "" if this member has a push of a ref, too, and else the other member that has one.
func (s *PublishHandlers) preferOwnPush(ctx context.Context, ref catalog.Ref, other string) string {
	if here, err := s.Look(ctx, ref.String()); err == nil && here.GetFound() != promotion.FoundNothing {
		return ""
	}
	return other
}

// hasJustFailed reports whether a registry that can't be asked may still have taken the caller's push.
func (s *PublishHandlers) hasJustFailed(look *remote.Look) bool {
	tooOldToLook := status.Code(look.Err) == codes.InvalidArgument
	if look.Err == nil || tooOldToLook || s.Desired.ProbablySharesWith(look.Site) {
		return false
	}
	return s.Env.Since(s.Remote.UnreadSince(look.Site)) < maxPushToPublishDelay
}

// hasPushHere reports whether this member's registry has an unpublished push of a ref.
func (s *PublishHandlers) hasPushHere(ctx context.Context, ref catalog.Ref) (bool, error) {
	here, err := s.Look(ctx, ref.String())
	if err != nil {
		return false, err
	}
	olderThanFanout := s.History.DescribeExisting(ref) != ""
	return here.GetFound() != promotion.FoundNothing && !olderThanFanout, nil
}

// ruleOutLostPush returns an error if the caller's push may be in a registry that could not be asked.
func (s *PublishHandlers) ruleOutLostPush(ref catalog.Ref, looks []*remote.Look) error {
	answeredStorages := map[string]bool{} // by storage
	for _, l := range looks {
		if l.Err == nil {
			answeredStorages[s.Desired.Storage(l.Site)] = true
		}
	}
	_, rec := s.Desired.Record(ref)
	originAnswers := answeredStorages[s.Desired.Storage(rec.GetOrigin())]
	for _, l := range looks {
		if answeredStorages[s.Desired.Storage(l.Site)] {
			continue
		}
		// A push that another registry took just before this one was lost, or since then, is that of the caller.
		isRecent := rec.GetPublishedAt().AsTime().After(s.Remote.UnreadSince(l.Site).Add(-maxPushToPublishDelay))
		if !originAnswers || !isRecent {
			return &silentMemberError{site: l.Site, final: unknownPushError(l, ref, rec)}
		}
	}
	return nil
}

// IsPushed reports whether a registry of headquarters that answers has an unpublished push of a ref, or the image of a pin.
// Afterwards this member's catalog has what was published meanwhile.
func (s *PublishHandlers) IsPushed(ctx context.Context, ref catalog.Ref) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*remote.LookTimeout)
	defer cancel()
	looks := s.Remote.LookAtAll(ctx, ref, access.Local)
	if s.Checks.State().Err == nil {
		here, _ := s.Look(ctx, ref.String())
		looks = append(looks, &remote.Look{Site: s.Config.Site, Answer: here})
	}
	_ = s.Router.Sync(ctx) // the call itself fails without a root
	return slices.ContainsFunc(looks, func(l *remote.Look) bool { return l.Answer.GetDigest() != "" || l.Answer.GetTarget() != nil })
}

// unknownPushError is the error for a push that may be in the registry of a silent member. rec may be nil.
func unknownPushError(silent *remote.Look, ref catalog.Ref, rec *catalogv1.Record) error {
	fix := "push it to the registry of another member, or try again when " + silent.Site + " is back"
	if digest := catalog.TagDigest(rec); digest != "" {
		fix += fmt.Sprintf("; if you mean the image that is published, name it: %s@%s", ref, digest)
	}
	return status.Errorf(codes.FailedPrecondition, "%s can't say whether a newer %s was pushed there: %s; %s",
		silent.Site, ref, wording.Of(silent.Err), fix)
}
