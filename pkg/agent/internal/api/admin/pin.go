package admin

import (
	"context"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/operation/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// pin handles a publish that names a digest or a list of image IDs. It pins these images, which means that
// they are published by digest, without a tag of the user. ref is not used if the request has image IDs.
func (s *PublishHandlers) pin(
	req *adminv1.PublishRequest, ref catalog.Ref, actor string, out grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := out.Context()
	pinRequest, err := s.Pins.NewRequest(actor, req.GetPinFor().AsDuration())
	if err != nil {
		return err
	}
	if len(req.GetImageIds()) > 0 {
		return s.pinIDs(ctx, pinRequest, req.GetImageIds(), out.Send)
	}

	rec, err := untilAdmitted(ctx, req, ref, out.Send, func() (*catalogv1.Record, error) {
		rec, _, err := pinRequest.Pin(ctx, ref)
		return rec, err
	})
	if err != nil {
		return err
	}

	// Report the progress as for any publish, and add the details of the pin to each message.
	note := pinRequest.Note(rec)
	return s.followPublish(ctx, req, ref, rec, localStream[adminv1.PublishResponse]{
		ctx: ctx,
		send: func(p *adminv1.PublishResponse) error {
			p.PinnedUntil = catalog.PinnedUntil(rec)
			p.Message = joinNotes(p.GetMessage(), note)
			return out.Send(p)
		},
	})
}

// pinIDs pins the images with the given IDs, and waits until enough registries have the new pins (see
// publish.copies). The call is not forwarded to the leader, since only this agent knows the caller's roles.
func (s *PublishHandlers) pinIDs(
	ctx context.Context, pinRequest *pins.Request, ids []string, send func(*adminv1.PublishResponse) error,
) error {
	var groups []*adminv1.TreeGroup
	err := s.Groups.Tree(&adminv1.TreeRequest{}, localStream[adminv1.TreeResponse]{
		ctx: ctx,
		send: func(t *adminv1.TreeResponse) error {
			groups = t.GetGroups()
			return nil
		},
	})
	if err != nil {
		return err
	}

	added, err := pinRequest.PinIDs(ctx, ids, groups, send)
	if err != nil {
		return err
	}

	// Wait for the copies of each new pin, without sending its progress to the caller. The nil request has no
	// options, so followPublish waits only for the copies at headquarters.
	discard := localStream[adminv1.PublishResponse]{ctx: ctx, send: func(*adminv1.PublishResponse) error { return nil }}
	for _, p := range added {
		ref, _ := catalog.ParseRef(p.GetRef())
		if rec, _ := s.Node.Catalog().Get(ref); catalog.IsPin(rec) {
			if err := s.followPublish(ctx, nil, ref, rec, discard); err != nil {
				return err
			}
		}
	}
	return send(&adminv1.PublishResponse{Done: true})
}

// lookUpPin answers the question whether this site's registry has the image of a pin (see LookUp). If it has,
// the response describes the image. A pin is never a push, so the response always has promotion.FoundNothing.
func (s *PublishHandlers) lookUpPin(ctx context.Context, ref catalog.Ref) (*adminv1.PublishResponse, error) {
	image, err := s.Pins.ReadImage(ctx, ref)
	return &adminv1.PublishResponse{
		Ref:       ref.String(),
		Found:     promotion.FoundNothing,
		Done:      true,
		Target:    image.Descriptor,
		Referrers: image.Referrers,
	}, s.Explainer.CallerError(ctx, ref, err)
}
