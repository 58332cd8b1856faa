package admin

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout/promotion"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file serves clients that know several members of the group, and call another one when theirs fails.

const (
	// confirmTimeout bounds the check that this member reaches a root. The client asks other members meanwhile.
	confirmTimeout = 2 * time.Second
	// findTimeout bounds the search for a push in the registries of headquarters.
	findTimeout = 8 * time.Second
	// pushToPublish is the time that a pipeline may take from its push to its publish.
	pushToPublish = time.Minute
)

// addMembers tells a client whether this member can answer for its group, and who else can.
func (s *Base) addMembers(ctx context.Context, confirm bool, resp *adminv1.VersionResponse) {
	if caller, _ := guard.From(ctx); caller.Agent.Site != "" && caller.Agent.Group != s.Config.Group {
		return // any agent may ask for the version, but not for the members of another group
	}
	resp.Unavailable = s.whyUnavailable(ctx, confirm)
	if resp.Unavailable == "" {
		resp.MemberAddresses = append(s.Node.OtherAddresses(), s.Config.Fabric.Advertise)
		slices.Sort(resp.MemberAddresses)
	}
}

// whyUnavailable returns why this member can't answer for its group; empty if it can. A member still names its root
// for a moment after it has lost it, which only confirm finds out.
func (s *Base) whyUnavailable(ctx context.Context, confirm bool) string {
	if s.Node.Removed() {
		return s.Node.RemovedReason()
	}
	if why := s.Router.WhyNoRoot(); why != "" {
		return why
	}
	if confirm {
		ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
		defer cancel()
		if err := s.Node.Sync(ctx); err != nil {
			return wording.Of(err)
		}
	}
	return wording.Of(s.Node.CheckRoles())
}

// otherReader returns another member that can use this one's registry, and whether this one can, as far as the root knows.
// It names none for a call that was forwarded already.
func (s *Base) otherReader(ctx context.Context) (site string, worksHere bool) {
	for _, m := range s.Node.Roster().Sharing {
		if m.Site == s.Config.Site {
			worksHere = true
		} else if site == "" && !peers.Forwarded(ctx) {
			site = m.Site
		}
	}
	return site, worksHere
}

// fallbackReader returns the member to ask after this one's registry has failed; "" if there is none. The root learns
// the result of a probe some seconds after this member does.
func (s *PublishHandlers) fallbackReader(ctx context.Context) string {
	if site, _ := s.otherReader(ctx); site != "" || peers.Forwarded(ctx) {
		return site
	}
	for _, m := range s.Node.Roster().Members {
		if m.Site != s.Config.Site && s.Desired.SharesWith(m.Site) {
			return m.Site
		}
	}
	return ""
}

// mayBePushedElsewhere reports whether this member's image could be mistaken for the push that a caller means.
func mayBePushedElsewhere(ctx context.Context, req *adminv1.PublishRequest) bool {
	knowsImage := req.GetResumed() || wantedDigest(req) != ""
	return req.GetFailover() && !knowsImage && !peers.Forwarded(ctx)
}

// look is what a member has said about a ref in its registry.
type look struct {
	site   string
	answer *adminv1.PublishResponse
	err    error
}

// findPush returns the other member whose registry has an unpublished push of a ref, or "" if this member can
// publish it as usual. It fails if the push may be in a registry that can't be asked.
func (s *PublishHandlers) findPush(ctx context.Context, ref catalog.Ref, actor string) (site string, err error) {
	looks := s.lookElsewhere(ctx, ref, actor)
	if len(looks) == 0 {
		return "", nil
	}
	read := map[string]bool{s.Desired.Storage(s.Config.Site): true} // by storage
	for _, l := range looks {
		if l.err != nil {
			continue
		}
		if l.answer.GetFound() != promotion.FoundNothing {
			return l.site, nil
		}
		read[s.Desired.Storage(l.site)] = true
	}

	// Look also waits for the records that the others have published meanwhile.
	here, err := s.Look(ctx, ref.String())
	if err != nil {
		return "", err
	}
	olderThanFanout := s.History.DescribeExisting(ref) != ""
	if here.GetFound() != promotion.FoundNothing && !olderThanFanout {
		return "", nil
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
			return "", unknownPush(l, ref, rec)
		}
	}
	return "", nil
}

// lookElsewhere asks the members with another registry than this one's what they show under a ref.
func (s *PublishHandlers) lookElsewhere(ctx context.Context, ref catalog.Ref, actor string) (looks []*look) {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for _, m := range s.Node.Catalog().Members() {
		hasRegistry := m.GetIncarnation() != "" && m.GetRegistryType() != "none"
		if !hasRegistry || s.Desired.Storage(m.GetSite()) == s.Desired.Storage(s.Config.Site) {
			continue
		}
		l := &look{site: m.GetSite()}
		looks = append(looks, l)
		asking.Go(func() { l.answer, l.err = s.LookAt(ctx, l.site, ref, actor) })
	}
	asking.Wait()
	return looks
}

// unreadSince returns since when a member's registry can't be read. That is now if the root has not noticed it yet.
func (s *PublishHandlers) unreadSince(site string) time.Time {
	for _, r := range s.Overview.UnreadRegistries() {
		if r.GetSite() == site && !r.GetPolled() && r.GetSince() != nil {
			return r.GetSince().AsTime()
		}
	}
	return s.Env.Now()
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
