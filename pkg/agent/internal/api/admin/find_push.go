package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	sitestatus "github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the registry that has a caller's push. Behind a load balancer, the caller does not know that, and
// the member that it asks may have an older image under the same tag.

const (
	// findTimeout bounds the search for a push in the registries of headquarters.
	findTimeout = 8 * time.Second
	// pushToPublish is the time that a pipeline may take from its push to its publish.
	pushToPublish = time.Minute
)

// mayBePushedElsewhere reports whether this member's image could be mistaken for the push that a caller means.
func mayBePushedElsewhere(ctx context.Context, req *adminv1.PublishRequest) bool {
	knowsImage := req.GetResumed() || wantedDigest(req) != ""
	return !knowsImage && !peers.Forwarded(ctx)
}

// look is what a member has said about a ref in its registry.
type look struct {
	site   string
	answer *adminv1.PublishResponse
	err    error
}

// isSilent reports whether the member or its registry has given no answer.
func (l *look) isSilent() bool {
	return slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown}, status.Code(l.err))
}

// isAgentSilent reports whether the member itself has given no answer. An agent explains each failure of its registry.
func (l *look) isAgentSilent() bool {
	return l.isSilent() && !hasProblem(l.err, func(*treev1.Trouble) bool { return true })
}

// ownRegistryError returns why this member's registry can't be used, if the other registries should answer for it.
func (s *PublishHandlers) ownRegistryError(ctx context.Context) error {
	hasOther := slices.ContainsFunc(s.Desired.OtherRegistries(), func(site string) bool { return !s.isUnreadable(site) })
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
	looks := s.lookElsewhere(ctx, ref, actor)
	if len(looks) == 0 {
		return "", nil
	}
	wantedIsDown := req.GetFailover() || ownErr != nil
	for _, l := range looks {
		switch found := l.answer.GetFound(); {
		case l.err != nil, found == promotion.FoundNothing:
		case wantedIsDown:
			return l.site, nil
		case found == promotion.FoundNew:
			return s.preferOwnPush(ctx, ref, l.site), nil
		}
	}
	if err := s.Router.Sync(ctx); err != nil { // the others may have published it meanwhile
		return "", err
	}

	_, rec := s.Desired.Record(ref)
	isMovingTag := catalog.TagDigest(rec) != "" && !promotion.NeverMoved(rec)
	meansPublished := req.GetGoal().GetSkipOffline() && promotion.NeverMoved(rec)
	mayBeAtWanted := wantedIsDown && !meansPublished
	mayBeAtOther := isMovingTag && slices.ContainsFunc(looks, s.hasJustFailed)
	restarting := slices.IndexFunc(looks, func(l *look) bool {
		// A new tag that has come since the member fell silent is the caller's. Any other may have been pushed again.
		isCallers := !isMovingTag && rec.GetPublishedAt().AsTime().After(s.unreadSince(l.site))
		return mayWait && !isCallers && s.mayBeRestarting(l)
	})
	if !mayBeAtWanted && !mayBeAtOther && restarting < 0 {
		return "", nil
	}
	if ownErr == nil {
		if pushed, err := s.hasPushHere(ctx, ref); pushed || err != nil {
			return "", err
		}
	}
	if restarting >= 0 {
		return "", &silentMemberError{site: looks[restarting].site}
	}
	return "", s.ruleOutLostPush(ref, append(looks, &look{site: s.Config.Site, err: ownErr}))
}

// mayBeRestarting reports whether a member has fallen silent so recently that its answer is worth a wait.
func (s *PublishHandlers) mayBeRestarting(l *look) bool {
	return l.isSilent() && s.hasJustFailed(l) && s.Env.Since(s.unreadSince(l.site)) < restartTime
}

// preferOwnPush returns "" if this member has a push of a ref, too, and else the other member that has one.
func (s *PublishHandlers) preferOwnPush(ctx context.Context, ref catalog.Ref, other string) string {
	if here, err := s.Look(ctx, ref.String()); err == nil && here.GetFound() != promotion.FoundNothing {
		return ""
	}
	return other
}

// hasJustFailed reports whether a registry that can't be asked may still have taken the caller's push.
func (s *PublishHandlers) hasJustFailed(l *look) bool {
	tooOldToLook := status.Code(l.err) == codes.InvalidArgument
	if l.err == nil || tooOldToLook || s.Desired.ProbablySharesWith(l.site) {
		return false
	}
	return s.Env.Since(s.unreadSince(l.site)) < pushToPublish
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
func (s *PublishHandlers) ruleOutLostPush(ref catalog.Ref, looks []*look) error {
	read := map[string]bool{} // by storage
	for _, l := range looks {
		if l.err == nil {
			read[s.Desired.Storage(l.site)] = true
		}
	}
	_, rec := s.Desired.Record(ref)
	originAnswers := read[s.Desired.Storage(rec.GetOrigin())]
	for _, l := range looks {
		if read[s.Desired.Storage(l.site)] {
			continue
		}
		// A push that another registry took just before this one was lost, or since then, is that of the caller.
		recent := rec.GetPublishedAt().AsTime().After(s.unreadSince(l.site).Add(-pushToPublish))
		if !originAnswers || !recent {
			return &silentMemberError{site: l.site, final: unknownPush(l, ref, rec)}
		}
	}
	return nil
}

// lookElsewhere asks the members with another registry than this one's what they show under a ref.
func (s *PublishHandlers) lookElsewhere(ctx context.Context, ref catalog.Ref, actor string) (looks []*look) {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for _, site := range s.Desired.OtherRegistries() {
		l := &look{site: site}
		looks = append(looks, l)
		if s.isUnreadable(site) { // each job would wait for findTimeout
			l.err = errDown
			continue
		}
		asking.Go(func() { l.answer, l.err = s.LookAt(ctx, l.site, ref, actor) })
	}
	asking.Wait()
	return looks
}

// IsPushed reports whether a registry of headquarters that answers has an unpublished push of a ref, or the image of a pin.
// Afterwards this member's catalog has what was published meanwhile.
func (s *PublishHandlers) IsPushed(ctx context.Context, ref catalog.Ref) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*findTimeout)
	defer cancel()
	looks := s.lookElsewhere(ctx, ref, access.Local)
	if s.Checks.State().Err == nil {
		here, _ := s.Look(ctx, ref.String())
		looks = append(looks, &look{site: s.Config.Site, answer: here})
	}
	_ = s.Router.Sync(ctx) // the call itself fails without a root
	return slices.ContainsFunc(looks, func(l *look) bool { return l.answer.GetDigest() != "" || l.answer.GetTarget() != nil })
}

// FindAtOtherMaster returns an image of a repository with its referrers. It has no descriptor if no other registry of
// headquarters has all of it.
func (s *PublishHandlers) FindAtOtherMaster(ctx context.Context, repo, digest string) (_ catalog.Target, unanswered error) {
	for _, l := range s.lookElsewhere(ctx, catalog.PinRef(repo, digest), access.Local) {
		if l.answer.GetTarget() != nil {
			return catalog.Target{Descriptor: l.answer.GetTarget(), Referrers: l.answer.GetReferrers()}, nil
		}
		// Any other error may end, such as the refusal of a member that has lost its data.
		tooOldToLook := status.Code(l.err) == codes.InvalidArgument
		isFinal := !l.isSilent() && (tooOldToLook || hasProblem(l.err, causes.LastsForImage))
		if l.err != nil && !isFinal {
			unanswered = l.err
		}
	}
	return catalog.Target{}, unanswered
}

// isUnreadable reports whether a member's registry can't be read, and not only for a moment.
func (s *PublishHandlers) isUnreadable(site string) bool {
	return s.Env.Since(s.unreadSince(site)) >= sitestatus.OfflineAfter
}

// unreadSince returns since when a member's registry can't be read. That is now if the root has not noticed it yet.
func (s *PublishHandlers) unreadSince(site string) time.Time {
	since, _ := s.downSince(site)
	return since
}

// downSince returns since when a member's registry can't be read. If the leader knows of no outage, it returns the
// current time and false.
func (s *PublishHandlers) downSince(site string) (since time.Time, isDown bool) {
	for _, r := range s.Overview.UnreadRegistries() {
		if r.GetSite() == site && !r.GetPolled() && r.GetSince() != nil {
			return r.GetSince().AsTime(), true
		}
	}
	return s.Env.Now(), false
}

// unknownPush is the error for a push that may be in the registry of a silent member. rec may be nil.
func unknownPush(silent *look, ref catalog.Ref, rec *catalogv1.Record) error {
	fix := "push it to the registry of another member, or try again when " + silent.site + " is back"
	if digest := catalog.TagDigest(rec); digest != "" {
		fix += fmt.Sprintf("; if you mean the image that is published, name it: %s@%s", ref, digest)
	}
	return status.Errorf(codes.FailedPrecondition, "%s can't say whether a newer %s was pushed there: %s; %s",
		silent.site, ref, wording.Of(silent.err), fix)
}
