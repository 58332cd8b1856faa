package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxSettled is the maximum number of losing digests that one call settles. A record can remember only a
// limited number of them.
const maxSettled = 10

// Conflicts lists the unresolved conflicts. A conflict arises when the same tag is pushed to two registries of
// headquarters. One push wins, and the other is listed until a person chooses which image to keep.
func (s *RecordHandlers) Conflicts(
	ctx context.Context, req *adminv1.ConflictsRequest,
) (*adminv1.ConflictsResponse, error) {
	return atHeadquarters(ctx, s.Base, "ask for conflicts", route.ReadCatalog, req, adminv1.AdminServiceClient.Conflicts,
		func(context.Context, *adminv1.ConflictsRequest, string) (*adminv1.ConflictsResponse, error) {
			resp := &adminv1.ConflictsResponse{}
			versions := s.Overview.Versions()

			// Undecided counts the refs for which a person must choose an image after a restore of
			// headquarters.
			resp.Undecided = uint32(len(s.Node.Catalog().Undecided()))
			for c := range s.Node.Catalog().AllConflicts() {
				resp.Conflicts = append(resp.Conflicts, conflictInfo(s.Desired, versions, c))
			}
			return resp, nil
		})
}

// conflictInfo describes the three sides of a conflict: the push that lost, the push that won, and the image
// that the ref has now.
func conflictInfo(view *desired.View, versions *overview.Versions, conflict *catalogv1.Conflict) *adminv1.ConflictInfo {
	ref := catalog.Ref{Repository: conflict.GetRepository(), Tag: conflict.GetTag()}
	_, rec := view.Record(ref)
	info := &adminv1.ConflictInfo{
		Ref:     ref.String(),
		NotedAt: conflict.GetNotedAt(),
		Reason:  conflict.GetReason(),
		Loser: &adminv1.ConflictSide{
			Digest:   conflict.GetTarget().GetDigest(),
			Site:     conflict.GetSite(),
			PushedAt: conflict.GetPushedAt(),
			PushedBy: conflict.GetPushedBy(),
		},
		Winner: &adminv1.ConflictSide{
			Digest:      conflict.GetWinner(),
			Site:        conflict.GetWinnerSite(),
			PushedAt:    conflict.GetWinnerPushedAt(),
			PublishedBy: conflict.GetWinnerPublishedBy(),
			PushedBy:    publish.PushedBy(conflict.GetWinnerPublishedBy()),
			Revision:    conflict.GetRevision(),
		},
		Now: &adminv1.ConflictSide{
			Digest:      catalog.TagDigest(rec),
			Site:        rec.GetOrigin(),
			PushedAt:    rec.GetPushedAt(),
			PublishedBy: rec.GetPublishedBy(),
			PushedBy:    publish.PushedBy(rec.GetPublishedBy()),
			Revision:    rec.GetRevision(),
		},
	}

	// Older versions of fanout stored no details about the winner. If it is still the current image, the
	// record has them.
	if info.Winner.GetPublishedBy() == "" && info.Now.GetDigest() == conflict.GetWinner() {
		info.Winner.Site = info.Now.GetSite()
		info.Winner.PushedAt = info.Now.GetPushedAt()
		info.Winner.PublishedBy = info.Now.GetPublishedBy()
		info.Winner.PushedBy = info.Now.GetPushedBy()
	}

	for _, side := range []*adminv1.ConflictSide{info.Loser, info.Winner, info.Now} {
		side.Version = versions.Of(ref, side.GetDigest())
	}
	return info
}

// SettleConflict settles the conflicts of a ref in favor of the image that the request names. If the ref must
// move to that image, a site that has its content handles the call.
//
// That site makes a single change to the catalog, after which the record points to the kept digest and
// remembers the losing digests. The conflicts of those digests are then no longer listed.
func (s *RecordHandlers) SettleConflict(
	ctx context.Context, req *adminv1.SettleConflictRequest,
) (*adminv1.SettleConflictResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.requireHeadquarters("settle conflicts"); err != nil {
		return nil, err
	}
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}

	return retryWhileChanged(ctx, s.Env, ref, func() (*adminv1.SettleConflictResponse, error) {
		if err := s.Router.Sync(ctx); err != nil {
			return nil, err
		}
		return s.trySettle(ctx, ref, req, actor)
	})
}

// trySettle makes one attempt to settle the conflicts of a ref, or forwards the request to a site that
// has the image to keep. If the record changes meanwhile, it returns causes.ErrChanged, and the caller tries
// again.
func (s *RecordHandlers) trySettle(
	ctx context.Context, ref catalog.Ref, req *adminv1.SettleConflictRequest, actor string,
) (*adminv1.SettleConflictResponse, error) {
	snap := s.Node.Catalog()
	conflicts := slices.Collect(snap.Conflicts(ref))
	stored, hasRecord := snap.Get(ref)
	isDeleted := !hasRecord || catalog.Tombstone(stored)
	keepsNone := req.GetKeep() == "" || req.GetKeep() == "none"
	if isDeleted && len(conflicts) > 0 && keepsNone {
		return s.keepDeletion(ctx, ref, stored.GetRevision(), conflicts, actor)
	}

	record, err := s.Overview.RequireRecord(ref)
	if err != nil {
		return nil, err
	}

	// served is the record as headquarters serves it. During a rollout, other groups may serve another image.
	served := s.Desired.Project(record)
	if len(conflicts) == 0 {
		return nil, status.Errorf(codes.NotFound, "no conflict over %s is listed; 'fanoutctl conflicts' lists all", ref)
	}

	// The change lists the losing digests that it settles.
	change := &catalogv1.Publish{
		Expect:     record.GetRevision(),
		Repository: ref.Repository,
		Tag:        ref.Tag,
		PushedAt:   timestamppb.New(s.Env.Now()),
		Settles:    digestsToSettle(conflicts),
	}

	// Put the image to keep into the change, or forward the request to a site that has that image.
	keep := req.GetKeep()
	loserSite, isLoser := siteOfLoser(conflicts, keep)
	switch {
	case keepsNone:
		return nil, status.Errorf(codes.InvalidArgument, "%s is not deleted: unpublish it first, or keep %s",
			ref, describeChoices(served, conflicts, "" /* unavailable */))
	case catalog.TagDigest(served) == keep:
		// The user keeps the image that the ref has now.
		change.Target = served.GetTarget()
	case isLoser && loserSite != s.Config.Site:
		// The user keeps a loser that was pushed at another site. A hold tag protects the image there, so that
		// site must handle the call.
		return s.settleAt(ctx, loserSite, actor, req)
	case isLoser:
		// The user keeps a loser that was pushed at this site.
		change.Target, change.Referrers, err = s.restoreLocalImage(ctx, ref, keep)
		if err != nil {
			return nil, err
		}
	case wasWinner(conflicts, keep):
		// The user keeps a former winner, which has been replaced since. No site protects that image, so look
		// in this site's registry first, and then ask the other members.
		change.Target, change.Referrers, err = s.restoreLocalImage(ctx, ref, keep)
		isMissingHere := status.Code(err) == codes.FailedPrecondition
		if isMissingHere && !peers.Forwarded(ctx) {
			return s.settleAtAnyMember(ctx, ref, actor, req, conflicts)
		}
		if err != nil {
			return nil, err
		}
	default:
		return nil, status.Errorf(codes.InvalidArgument, "%q is none of the digests that %s is in conflict over: keep %s",
			keep, ref, describeChoices(served, conflicts, "" /* unavailable */))
	}

	published, err := s.proposeSettlement(ctx, ref, change, served.GetTraceparent(), actor)
	if err != nil {
		return nil, err
	}
	if published.GetRevision() == record.GetRevision() {
		return nil, causes.ErrChanged // The change had no effect, since another call has resolved the conflict.
	}

	s.Events.Normal("ConflictSettled", ref.String(), fmt.Sprintf("%s is kept, by %s", keep, actor))
	return &adminv1.SettleConflictResponse{
		Ref:      ref.String(),
		Digest:   keep,
		Revision: published.GetRevision(),
		Settled:  countSettled(conflicts, change.GetSettles()),
		Losers:   change.GetSettles(),
	}, nil
}

// keepDeletion settles the conflicts of a deleted tag for a person who wants none of their images. No site has to
// change, so the record stays at its revision.
func (s *RecordHandlers) keepDeletion(
	ctx context.Context, ref catalog.Ref, revision uint64, conflicts []*catalogv1.Conflict, actor string,
) (*adminv1.SettleConflictResponse, error) {
	losers := digestsToSettle(conflicts)
	for _, digest := range losers {
		settle := &catalogv1.SettleConflict{Repository: ref.Repository, Tag: ref.Tag, Digest: digest}
		err := s.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_SettleConflict{SettleConflict: settle}})
		if err != nil {
			return nil, s.Explainer.CallerError(ctx, ref, err)
		}
	}

	s.Events.Normal("ConflictSettled", ref.String(), fmt.Sprintf("the tag stays deleted, by %s", actor))
	return &adminv1.SettleConflictResponse{
		Ref:      ref.String(),
		Revision: revision,
		Settled:  countSettled(conflicts, losers),
		Losers:   losers,
	}, nil
}

// siteOfLoser returns the site at which a losing image was pushed. isLoser is false if the digest has lost none
// of the conflicts.
func siteOfLoser(conflicts []*catalogv1.Conflict, digest string) (site string, isLoser bool) {
	for _, c := range conflicts {
		if c.GetTarget().GetDigest() == digest {
			return c.GetSite(), true
		}
	}
	return "", false
}

// wasWinner reports whether a digest has won one of the conflicts.
func wasWinner(conflicts []*catalogv1.Conflict, digest string) bool {
	return slices.ContainsFunc(conflicts, func(c *catalogv1.Conflict) bool { return c.GetWinner() == digest })
}

// proposeSettlement applies a change to the catalog within a span for tracing, and returns the resulting record.
// The error is either causes.ErrChanged, or one for the caller.
func (s *RecordHandlers) proposeSettlement(
	ctx context.Context, ref catalog.Ref, change *catalogv1.Publish, traceparent, actor string,
) (*catalogv1.Record, error) {
	began := time.Now()
	published, err := s.Tracer.TracePublish(ctx, telemetry.SpanSettle, ref, traceparent, actor,
		func(ctx context.Context) (*catalogv1.Record, error) {
			return s.Publisher.ProposePublish(ctx, change, actor)
		})
	err = s.Publisher.Admission.AwaitIfMissing(ctx, err, began, actor)
	switch {
	case errors.Is(err, causes.ErrChanged):
		return nil, causes.ErrChanged
	case err != nil:
		return nil, s.Explainer.CallerError(ctx, ref, err)
	}
	return published, nil
}

// countSettled returns the number of conflicts whose losing digest is among the settled ones.
func countSettled(conflicts []*catalogv1.Conflict, settled []string) (n uint32) {
	for _, c := range conflicts {
		if slices.Contains(settled, c.GetTarget().GetDigest()) {
			n++
		}
	}
	return n
}

// digestsToSettle returns the distinct losing digests of conflicts, up to maxSettled of them.
func digestsToSettle(conflicts []*catalogv1.Conflict) []string {
	var digests []string
	for _, c := range conflicts {
		digest := c.GetTarget().GetDigest()
		if !slices.Contains(digests, digest) && len(digests) < maxSettled {
			digests = append(digests, digest)
		}
	}
	return digests
}

// describeChoices lists the digests that the user can choose to keep, for an error message. It omits the
// digest unavailable, which may be empty.
func describeChoices(rec *catalogv1.Record, conflicts []*catalogv1.Conflict, unavailable string) string {
	var out []string
	seen := []string{unavailable}
	add := func(digest, what string) {
		if digest != "" && !slices.Contains(seen, digest) {
			seen = append(seen, digest)
			out = append(out, digest+" ("+what+")")
		}
	}

	add(catalog.TagDigest(rec), "shown now")
	for _, c := range conflicts {
		add(c.GetTarget().GetDigest(), "lost, held at "+c.GetSite())
	}
	for _, c := range conflicts {
		add(c.GetWinner(), "won then")
	}
	return strings.Join(out, " or ")
}

// settleAt forwards the call to a site that should have the image to keep. It fails if that site is not
// connected, or if the call has already been forwarded once.
func (s *RecordHandlers) settleAt(
	ctx context.Context, site, actor string, req *adminv1.SettleConflictRequest,
) (*adminv1.SettleConflictResponse, error) {
	mayForward := !peers.Forwarded(ctx) // A second hop could send the call in a circle.
	for _, m := range s.otherMembers() {
		if m.Site == site && mayForward {
			return s.Router.Member(ctx, m.Addr).SettleConflict(peers.OnBehalf(ctx, actor), req)
		}
	}
	return nil, status.Errorf(codes.Unavailable,
		"%s is only at site %s, which is not connected now; try again when it is back", req.GetKeep(), site)
}

// settleAtAnyMember forwards the call to the other members, one after another, until it finds a member that has
// the image to keep.
func (s *RecordHandlers) settleAtAnyMember(
	ctx context.Context, ref catalog.Ref, actor string, req *adminv1.SettleConflictRequest,
	conflicts []*catalogv1.Conflict,
) (*adminv1.SettleConflictResponse, error) {
	var failures []string
	for _, m := range s.otherMembers() {
		r, err := s.settleAt(ctx, m.Site, actor, req)
		switch status.Code(err) {
		case codes.OK:
			return r, nil
		case codes.FailedPrecondition: // This member does not have the image either.
		default:
			failures = append(failures, m.Site+": "+wording.Of(err))
		}
	}

	_, rec := s.Desired.Record(ref)
	text := fmt.Sprintf("%s won then and was replaced since, and no registry of headquarters that answers still "+
		"has all of it", req.GetKeep())
	if len(failures) > 0 {
		text += " (" + strings.Join(failures, "; ") + ")"
	}
	return nil, status.Errorf(codes.FailedPrecondition, "%s: push it again, or keep %s", text,
		describeChoices(rec, conflicts, req.GetKeep()))
}

// restoreLocalImage returns the descriptor and the referrers of an image in this site's registry. It fails with
// codes.FailedPrecondition unless the registry has the complete image.
func (s *RecordHandlers) restoreLocalImage(
	ctx context.Context, ref catalog.Ref, digest string,
) (target *catalogv1.Descriptor, referrers []*catalogv1.Descriptor, err error) {
	if s.Registry == nil {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "%s has no registry", s.Config.Site)
	}

	// The image may survive only as a hold in a private repository of the agent. If so, copy it back into the
	// repository of ref first.
	if err := s.Registry.Restore(ctx, ref.Repository, digest); err != nil {
		return nil, nil, s.Explainer.CallerError(ctx, ref, err)
	}

	target, closure, err := s.Content.ReadToPublish(ctx, ref.Repository, digest)
	if err == nil {
		err = s.Auditor.CheckContent(ctx, ref, target)
	}
	if err != nil {
		return nil, nil, status.Errorf(codes.FailedPrecondition,
			"the registry of %s no longer has all of %s (%s); push it again",
			s.Config.Site, digest, s.Explainer.Summarize(err))
	}

	found, err := s.Publisher.ReferrersOf(ctx, ref, digest, closure.Manifests)
	if err != nil {
		return nil, nil, s.Explainer.CallerError(ctx, ref, err)
	}
	return target, found, nil
}
