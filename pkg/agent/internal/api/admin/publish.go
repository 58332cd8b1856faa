package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// PublishHandlers implement the call Publish, which publishes tags and pins digests. To publish is to record a
// push to a registry of headquarters in the catalog, so that the image is sent to the other groups.
//
// Headquarters may have several registries, and the caller does not know which one received its push. So the
// publish of a tag has these steps:
//
//  1. publishTag chooses the member whose registry has the push, and relays the call if that is another member.
//  2. PublishHere records the push from this member's registry.
//  3. If this registry has no such push, publishElsewhere asks the other members.
//  4. followPublish streams the progress of the delivery.
//
// A member is silent if it, or its registry, does not answer. The steps are repeated for a while if a silent
// member may have the push.
type PublishHandlers struct {
	*Base
	Groups *GroupHandlers

	// These parts give access to the registries of headquarters.
	Registry *local.Registry // Registry is nil at a witness, which has no registry.
	Checks   *local.Checks
	Content  *source.Local
	Remote   *remote.Registries

	// These parts have the desired and the known state of each ref.
	Desired *desired.View
	Refs    *refs.Table
	History *history.History
	Queue   *queue.Queue

	// These parts change the catalog.
	Pins      *pins.Pinner
	Publisher *publish.Publisher

	Explainer *causes.Explainer
	Tracer    telemetry.Tracer
}

// errNothingNew means that this site's registry has no unpublished push of a ref, or not the one that the
// caller wants.
var errNothingNew = errors.New("nothing here that is not published")

// Publish publishes the image that a registry of headquarters has under a ref, and streams the progress. If
// the ref is a digest, it pins that image.
//
// The same call also serves three other kinds of requests, which have no ref:
//   - Pinning a list of image IDs.
//   - Listing the images that existed before fanout.
//   - Lookups, with which other members ask whether this registry has a push (see LookUp).
func (s *PublishHandlers) Publish(
	req *adminv1.PublishRequest, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	if err := waitgoal.Check(req.GetGoal()); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}

	switch {
	case len(req.GetImageIds()) > 0:
		// This case must come first. The guard does not check the repositories of a request with image IDs, and
		// leaves that to the code that pins them.
		return s.servePinOfImageIDs(req, actor, stream)
	case req.GetExisting():
		if err := s.requireHeadquarters("publish"); err != nil {
			return err
		}
		return s.listExisting(req, actor, stream)
	case req.GetLook() != "" && s.Config.Headquarters():
		answer, err := s.answerLookup(ctx, req)
		if err != nil {
			return err
		}
		return stream.Send(answer)
	default:
		return s.servePublishOfRef(req, actor, stream)
	}
}

// servePinOfImageIDs pins the images whose IDs a request lists.
func (s *PublishHandlers) servePinOfImageIDs(
	req *adminv1.PublishRequest, actor string, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	if err := s.requireHeadquarters("publish"); err != nil {
		return err
	}
	if err := s.Router.Sync(stream.Context()); err != nil {
		return err
	}

	var unusedRef catalog.Ref // The image IDs name what to pin.
	return s.pin(req, unusedRef, actor, stream)
}

// servePublishOfRef publishes the tag, or pins the digest, that a request names.
func (s *PublishHandlers) servePublishOfRef(
	req *adminv1.PublishRequest, actor string, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	ref, err := refToPublish(req)
	if err != nil {
		return err
	}
	if err := s.requireHeadquarters("publish"); err != nil {
		return err
	}

	// Update this member's catalog first. It may contain a record that was replaced long ago.
	if err := s.Router.Sync(ctx); err != nil {
		return err
	}

	want := wantedDigest(req)
	if pinned := catalog.PinnedDigest(ref.Tag); pinned != "" {
		if want != "" && want != pinned {
			return overview.OtherDigestError(ref, want, pinned)
		}
		return s.pin(req, ref, actor, stream)
	}

	if req.GetPinFor() != nil {
		return status.Errorf(codes.InvalidArgument, "%s is a tag, and only a digest can be pinned for a time", ref)
	}
	settings := s.Node.Catalog().Settings()
	if settings == nil {
		return overview.NoSettingsError()
	}
	if !desired.IsPublishable(settings.GetPublish(), ref) {
		return overview.NotPublishableError(ref)
	}

	return s.retryWhileMemberSilent(ctx, ref, func(mayWait bool) error {
		return s.publishTag(req, ref, actor, mayWait, stream)
	})
}

// publishTag makes one attempt to publish the push of a tag, at the member whose registry has it, and streams
// the progress. mayWait is true if there is still time to wait for a member that is restarting.
func (s *PublishHandlers) publishTag(
	req *adminv1.PublishRequest, ref catalog.Ref, actor string, mayWait bool,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	callPublishAt := func(site string) (grpc.ServerStreamingClient[adminv1.PublishResponse], error) {
		return s.Router.Site(ctx, site).Publish(peers.OnBehalf(ctx, actor), req)
	}
	relayTo := func(site string) error {
		from, err := callPublishAt(site)
		return route.Relay(from, err, stream.Send)
	}

	// If this member can't use its registry, but another member that shares it can, let that member publish.
	if other := s.substituteRegistryUser(ctx); other != "" {
		// If the call fails, try to publish the tag here. The leader has named the other member, and may itself be
		// that member and have died since.
		if from, err := callPublishAt(other); err == nil {
			return route.Relay(from, nil /* err */, stream.Send)
		}
	}

	// The caller's push may be in the registry of another member.
	ownErr := s.ownRegistryError(ctx)
	if mayBePushedElsewhere(ctx, req) {
		site, err := s.findPush(ctx, req, ref, actor, ownErr, mayWait)
		if err != nil {
			return err
		}
		if site != "" {
			return relayTo(site)
		}
	}
	if ownErr != nil {
		// This member's registry is down, so treat it as one without a push.
		return s.publishElsewhere(req, ref, actor, stream, errNothingNew)
	}

	// Publish from this member's registry. If it has no complete new push, ask the other members.
	ctx = s.Tracer.Join(ctx, peers.CallerTrace(ctx))
	namedByCaller := req.GetExactRef()
	rec, err := untilAdmitted(ctx, req, ref, stream.Send, func() (*catalogv1.Record, error) {
		return s.publishAfterScan(ctx, req, ref, actor, stream.Send)
	})
	if errors.Is(err, errNothingNew) || errors.As(err, new(*causes.IncompleteError)) {
		return s.publishElsewhere(req, ref, actor, stream, err)
	}
	if route.HasCause(err, causes.IsMissingVerdict) {
		return err
	}
	if err != nil {
		// This member may have just lost its connection to the registry, so let a member that shares the
		// registry try.
		if other := s.fallbackRegistryUser(ctx); other != "" {
			return relayTo(other)
		}
		return err
	}

	// The image has its verdict. From now on, a later push replaces it as it does without a verifier.
	req.ExactRef = namedByCaller
	s.Tracer.LinkTrace(ctx, ref, rec)
	return s.followPublish(ctx, req, ref, rec, stream)
}

// scanPollInterval is the pause between two attempts to publish an image that Harbor is scanning.
const scanPollInterval = 2 * time.Second

// publishAfterScan calls PublishHere for a request. Harbor may refuse to serve an image until it has scanned
// it, and a pipeline publishes right after its push. So a request with the option "wait" is retried until the
// scan has ended. Any other refusal needs a person to act, and ends the request.
func (s *PublishHandlers) publishAfterScan(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, actor string,
	send func(*adminv1.PublishResponse) error,
) (*catalogv1.Record, error) {
	for first := true; ; first = false {
		rec, err := s.PublishHere(ctx, ref, req, actor)
		if !req.GetWait() || !isPullRule(err) || !s.Registry.AwaitsScan(ctx, ref, err) {
			return rec, err
		}

		if first {
			notice := &adminv1.PublishResponse{Ref: ref.String(), Message: "Harbor is scanning the image"}
			if err := send(notice); err != nil {
				return nil, err
			}
		}
		if !wait.Sleep(ctx, scanPollInterval) {
			return nil, ctx.Err()
		}
	}
}

// isPullRule reports whether an error of PublishHere means that a rule of the registry forbids pulling the
// image.
func isPullRule(err error) bool { return route.HasCause(err, causes.IsPullRule) }

// refToPublish returns the ref that a request names. For the form REPOSITORY:TAG@DIGEST, it validates the
// digest and returns the ref without it.
func refToPublish(req *adminv1.PublishRequest) (catalog.Ref, error) {
	if req.GetExactRef() == "" {
		return overview.ParseRef(req.GetRef())
	}
	name, digest, _ := strings.Cut(req.GetExactRef(), "@")
	if !registry.ValidDigest(digest) {
		return catalog.Ref{}, status.Errorf(codes.InvalidArgument, "%q is not REPOSITORY:TAG@DIGEST", req.GetExactRef())
	}
	return overview.ParseRef(name)
}

// wantedDigest returns the digest that the tag of a request must have, or "" if the request accepts any
// digest.
func wantedDigest(req *adminv1.PublishRequest) string {
	_, digest, _ := strings.Cut(req.GetExactRef(), "@")
	return digest
}

// PublishHere publishes the image that this site's registry has under a ref, and returns its record. If req
// names a digest, the image must have it. If the image is already the one in the catalog, PublishHere returns the
// existing record.
//
// If an image has to wait for a verdict, PublishHere writes its digest into req. The caller waits for that image, so
// the success of another push must not end the command.
//
// It returns an error that matches errNothingNew if the site has no registry, or if the registry lacks the
// tag, is behind the catalog, is a proxy cache for the ref, or has another image than the wanted one.
func (s *PublishHandlers) PublishHere(
	ctx context.Context, ref catalog.Ref, req *adminv1.PublishRequest, actor string,
) (*catalogv1.Record, error) {
	if s.Registry == nil {
		return nil, errNothingNew
	}

	began := time.Now()
	rec, err := reconciler.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (*catalogv1.Record, error) {
		rec, err := s.tryPublishHere(ctx, ref, wantedDigest(req), actor)
		if missing, ok := errors.AsType[*admission.MissingError](err); ok && missing.Request.Ref == ref {
			req.ExactRef = ref.String() + "@" + missing.Request.Digest
		}
		return rec, s.Publisher.Admission.AwaitIfMissing(ctx, err, began, actor)
	})
	if errors.Is(err, errNothingNew) {
		return nil, err
	}
	return rec, s.Explainer.CallerError(ctx, ref, err)
}

// tryPublishHere makes one attempt of PublishHere. It returns causes.ErrChanged if the attempt must be repeated.
func (s *PublishHandlers) tryPublishHere(
	ctx context.Context, ref catalog.Ref, want, actor string,
) (*catalogv1.Record, error) {
	// Keep the reconciler's workers away from the ref. A worker could overwrite the tag with the image that it
	// delivers, and this site would then treat its own change as a later push.
	unreserve, err := s.Queue.Reserve(ctx, ref)
	if err != nil {
		return nil, err
	}
	defer unreserve()

	observedAt := s.Env.Now()
	observed, err := s.Registry.Observe(ctx, ref)
	if errors.Is(err, registry.ErrProxyCache) {
		return nil, fmt.Errorf("%w: %w", errNothingNew, err)
	}
	if err != nil {
		return nil, err
	}
	if s.Publisher.Announced.Expects(queue.KeyOf(ref), observed) {
		return nil, causes.ErrChanged // Another push is about to appear in the registry.
	}

	_, rec := s.Desired.Record(ref)
	if observed == "" {
		return nil, errNothingNew
	}

	// stored is the state of the tag that this site has last recorded.
	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return nil, err
	}

	// If a delivery has overwritten an earlier push, publish that push first, and then start again.
	recovered, err := s.Publisher.RecoverOverwritten(ctx, ref, rec, stored, observed)
	if err != nil {
		return nil, err
	}
	if recovered {
		return nil, causes.ErrChanged
	}

	isInCatalog := rec != nil && !rec.GetDeleted() && !catalog.Expired(rec)
	if isInCatalog && rec.GetTarget().GetDigest() == observed {
		// The registry's image is already published, so return the existing record.
		if want != "" && want != observed {
			return nil, errNothingNew // Another site may have the wanted push.
		}
		// A lapse is a note in the catalog that the tag had disappeared from this registry. Withdraw it, so that
		// the registry counts as a copy again.
		return rec, s.Publisher.WithdrawLapses(ctx, ref)
	}

	// The registry differs from the catalog. The merge decides which of the two is newer.
	input, err := s.mergeInput(ctx, ref, rec, stored, observed)
	if err != nil {
		return nil, err
	}
	if err := s.checkIsWantedPush(ref, rec, input, observed, want); err != nil {
		return nil, err
	}
	return s.Publisher.Publish(ctx, ref, observed, rec, actor, observedAt)
}

// checkIsWantedPush returns an error unless the image observed, which the registry has in place of the image in
// rec, is a push that the caller wants and may publish. input describes both images for the merge.
func (s *PublishHandlers) checkIsWantedPush(
	ref catalog.Ref, rec *catalogv1.Record, input reconcile.Input, observed, want string,
) error {
	verdict := reconcile.Merge(input)
	if verdict.Action == reconcile.Conflict && mayBeCallersPush(input, observed, want) {
		return status.Errorf(codes.FailedPrecondition, "this push of %s is in conflict with another one at %s: %s; "+
			"push it again, or see fanoutctl conflicts", ref, s.Config.Site, verdict.Reason)
	}
	if verdict.Action == reconcile.Deliver || verdict.Action == reconcile.Conflict {
		return errNothingNew // The catalog is newer than this registry. Another site may have a push.
	}
	if want != "" && want != observed {
		return &otherPushError{digest: observed}
	}

	// Refuse a purged image, because a publish would cancel the purge. The registry still has the tag only
	// because the reconciler has not removed it yet.
	isPurged := catalog.Purges(rec, observed) || s.Node.Catalog().Purged(ref.Repository, observed)
	if verdict.Action == reconcile.Remove && isPurged {
		return status.Errorf(codes.FailedPrecondition, "%s: %s was purged, which can't be undone: push another image",
			ref, observed)
	}
	return nil
}

// mayBeCallersPush reports whether the image observed in the registry may be the one that the caller has pushed.
// want is the digest that the caller has named, or "".
func mayBeCallersPush(input reconcile.Input, observed, want string) bool {
	if want != "" {
		return want == observed
	}
	isPublishedAutomatically := input.PublishMatch
	isOlderThanFanout := input.Existing
	return isPublishedAutomatically && !isOlderThanFanout
}

// otherPushError means that this site's registry has an unpublished push, but not with the digest that the caller
// wants. It matches errNothingNew.
type otherPushError struct {
	digest string // the digest of the push in the registry
}

func (e *otherPushError) Error() string { return "the registry has another push: " + e.digest }
func (e *otherPushError) Unwrap() error { return errNothingNew }

// publishElsewhere handles a publish for which this site's registry has no usable push. localErr is the
// reason. It asks the other members in turn, unless one of them has forwarded the call. If none of them has a
// push but the ref is already published, it streams the progress of the existing record.
func (s *PublishHandlers) publishElsewhere(
	req *adminv1.PublishRequest, ref catalog.Ref, actor string,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse], localErr error,
) error {
	ctx := stream.Context()
	if peers.Forwarded(ctx) {
		return explainNoLocalPush(ref, localErr)
	}

	// A registry counts as silent until a member that uses it has answered.
	silentSites := s.Desired.OtherRegistries()
	if s.Registry != nil && s.Checks.State().Err != nil {
		silentSites = append(silentSites, s.Config.Site)
	}
	tooOldSite := ""

	for _, m := range s.otherMembers() {
		from, callErr := s.Router.Member(ctx, m.Addr).Publish(peers.OnBehalf(ctx, actor), req)
		err := route.Relay(from, callErr, stream.Send)

		switch code := status.Code(err); {
		case code == codes.Unavailable:
			continue // The member is silent.
		case code == codes.NotFound:
			// The member has no such push.
		case code == codes.InvalidArgument && wantedDigest(req) != "":
			// An older agent does not know the field with the exact ref, so it finds no ref in the request.
			tooOldSite = m.Site
		default:
			return err // The member has handled the request. err is nil if it has published the push.
		}
		silentSites = slices.DeleteFunc(silentSites, func(site string) bool {
			return s.Desired.Storage(site) == s.Desired.Storage(m.Site)
		})
	}
	return s.finishWithoutPush(req, ref, stream, localErr, silentSites, tooOldSite)
}

// finishWithoutPush ends a publish for which no member that answered has a push. If the tag is already
// published, it streams the progress of that record. Otherwise it returns the error that helps the caller most.
//
// localErr is why this site has no usable push. silentSites could not be asked, and tooOldSite, if not empty,
// could not compare the wanted digest.
func (s *PublishHandlers) finishWithoutPush(
	req *adminv1.PublishRequest, ref catalog.Ref, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
	localErr error, silentSites []string, tooOldSite string,
) error {
	want := wantedDigest(req)
	record, served := s.Desired.Record(ref) // served is the record as headquarters serves it.
	hasTag := catalog.TagDigest(served) != "" && !catalog.Expired(record)
	hasWantedImage := hasTag && (want == "" || want == catalog.TagDigest(served))

	// A silent member may have the push, so retryWhileMemberSilent may try again.
	if len(silentSites) > 0 && !hasWantedImage && !explainsMissingPush(localErr) {
		return &silentMemberError{site: silentSites[0], finalErr: pushNotFoundError(ref, silentSites[0], hasTag)}
	}
	if catalog.Expired(record) {
		return overview.ExpiredError(ref)
	}
	if tooOldSite != "" && !hasWantedImage {
		return status.Errorf(codes.FailedPrecondition, "%s may have this push, but its agent is too old to compare the "+
			"digest; upgrade it, or publish %s without the digest", tooOldSite, ref)
	}
	if otherPush, ok := errors.AsType[*otherPushError](localErr); ok {
		return overview.OtherDigestError(ref, want, otherPush.digest)
	}
	if hasTag {
		// followPublish fails if the caller wants another digest.
		return s.followPublish(stream.Context(), req, ref, served, stream)
	}
	return explainNoLocalPush(ref, localErr)
}

// explainsMissingPush reports whether an error of this site is reason enough for a publish to fail, so that no
// silent member is waited for. That is so for an incomplete image, and for a proxy-cache project.
func explainsMissingPush(localErr error) bool {
	return errors.As(localErr, new(*causes.IncompleteError)) || errors.Is(localErr, registry.ErrProxyCache)
}

// explainNoLocalPush converts localErr, the reason why this site's registry has no usable push of ref, into an
// error for the caller.
func explainNoLocalPush(ref catalog.Ref, localErr error) error {
	if errors.Is(localErr, registry.ErrProxyCache) {
		return status.Errorf(codes.NotFound,
			"%s is in a proxy-cache project, from which nothing is published; push the image to another project", ref)
	}
	if incomplete, ok := errors.AsType[*causes.IncompleteError](localErr); ok {
		return incomplete.GRPCStatus().Err()
	}
	return status.Errorf(codes.NotFound, "no registry of headquarters that answers has %s; push it first%s",
		ref, overview.HostHint(ref))
}
