package admin

import (
	"cmp"
	"context"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/verifier"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the parts of commands that concern the verifiers of policies.

const (
	// A command that waits for a signature repeats its attempt after a quarter of the time that it has waited, within
	// these limits.
	minSignaturePause = time.Second
	maxSignaturePause = 30 * time.Second

	// promotionVerdictTimeout is how long one call for a promotion waits for its verdicts. fanoutctl repeats the call.
	promotionVerdictTimeout = 10 * time.Second
	// parallelVerdicts is the number of images of a promotion whose verdicts are awaited at the same time.
	parallelVerdicts = 16

	// maxReasonChars limits the length of the reason for an admin's admission.
	maxReasonChars = 500
)

// untilAdmitted calls attempt, and returns its result. For a request with the option "wait", it repeats the call for as
// long as a verifier refuses the image, since its signature may still arrive. It sends the reason to the caller.
func untilAdmitted(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref,
	send func(*adminv1.PublishResponse) error, attempt func() (*catalogv1.Record, error),
) (*catalogv1.Record, error) {
	began := time.Now()
	for {
		rec, err := attempt()
		mayBeAdmitted := admission.IsRefusal(err) || admission.IsRunning(err)
		if !req.GetWait() || !mayBeAdmitted {
			return rec, err
		}

		if admission.IsRefusal(err) {
			waiting := &adminv1.PublishResponse{Ref: ref.String(), Digest: wantedDigest(req), Message: wording.Of(err)}
			if err := send(waiting); err != nil {
				return nil, err
			}
		}
		if !wait.Sleep(ctx, min(max(time.Since(began)/4, minSignaturePause), maxSignaturePause)) {
			return nil, ctx.Err()
		}
	}
}

// verifyHere answers the request of another member to run verifiers on an image in this site's registry.
func (s *PublishHandlers) verifyHere(ctx context.Context, req *adminv1.PublishRequest) (*adminv1.PublishResponse, error) {
	ref, err := overview.ParseRef(req.GetLook())
	if err != nil {
		return nil, err
	}
	request := admission.Request{Ref: ref, Digest: req.GetVerify().GetDigest(), Verifiers: req.GetVerify().GetVerifiers()}
	if !catalog.ValidDigest(request.Digest) || verifier.CheckNames(request.Verifiers) != nil {
		return nil, status.Error(codes.InvalidArgument, "verify needs a digest, and the names of the verifiers of one policy")
	}

	began := time.Now().Add(-req.GetVerify().GetWaited().AsDuration())
	if err := s.Publisher.Admission.AwaitHere(ctx, request, began); err != nil {
		return nil, admission.WithRefusal(s.Explainer.CallerError(ctx, ref, err), err)
	}
	return &adminv1.PublishResponse{Ref: ref.String(), Digest: request.Digest, Done: true}, nil
}

// verifyItems gets the verdicts that the destinations of a promotion require. The verifiers read each image where it is
// promoted from. A dry run gets the verdicts, too, so that a preview which succeeds is no false promise.
func (s *RolloutHandlers) verifyItems(ctx context.Context, items []*catalogv1.RolloutItem, actor string) error {
	began := time.Now()
	verdictCtx, cancel := context.WithTimeout(ctx, promotionVerdictTimeout)
	defer cancel()

	var group errgroup.Group
	group.SetLimit(parallelVerdicts)
	for _, item := range items {
		request := admission.Request{
			Ref:       catalog.Ref{Repository: item.GetSourceRepository(), Tag: item.GetSourceTag()},
			Digest:    item.GetTarget().GetDigest(),
			Verifiers: s.Node.Catalog().VerifiersToPromote(item),
		}
		if len(request.Verifiers) == 0 {
			continue
		}
		group.Go(func() error {
			err := s.Publishing.Publisher.Admission.Await(verdictCtx, request, began, actor)
			return s.Publishing.Explainer.CallerError(ctx, request.Ref, err)
		})
	}
	return group.Wait()
}

// Admit implements adminv1.AdminServiceServer.
func (s *RecordHandlers) Admit(ctx context.Context, req *adminv1.AdmitRequest) (*adminv1.AdmitResponse, error) {
	return atHeadquarters(ctx, s.Base, "admit", route.ChangeCatalog, req, adminv1.AdminServiceClient.Admit, s.admit)
}

// admit stores an admission that stands in for all verifiers. The guard has written the reason to the log of calls.
func (s *RecordHandlers) admit(ctx context.Context, req *adminv1.AdmitRequest, actor string) (*adminv1.AdmitResponse, error) {
	// The guard has turned REPOSITORY@DIGEST into the ref of a pin.
	name, digest, _ := strings.Cut(req.GetRef(), "@")
	ref, err := overview.ParseRef(name)
	if err != nil {
		return nil, err
	}
	digest = cmp.Or(digest, catalog.PinnedDigest(ref.Tag))
	if !catalog.ValidDigest(digest) {
		return nil, status.Errorf(codes.InvalidArgument, "%s has no valid digest; write REPOSITORY:TAG@DIGEST", ref)
	}

	reason := phrase.PrintableLine(req.GetReason(), maxReasonChars)
	if reason == "" {
		return nil, status.Error(codes.InvalidArgument, "the reason is empty; say why the image needs no verdict")
	}

	change := &catalogv1.Change{Kind: &catalogv1.Change_Admit{Admit: &catalogv1.Admission{Digest: digest}}}
	if err := s.Node.Change(ctx, actor, change); err != nil {
		return nil, changeStatus(err)
	}
	message := sentence.New("admitted-by-admin", "%s, without a verdict, by %s: %s", digest, actor, reason)
	s.Events.AddSentence("Warning", "Admitted", []string{ref.String()}, message, "" /* errorText */)
	return &adminv1.AdmitResponse{}, nil
}
