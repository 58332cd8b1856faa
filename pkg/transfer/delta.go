package transfer

import (
	"cmp"
	"context"
	"fmt"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Delta names a delta between two blobs. A delta is content like any other, with a digest of its own.
type Delta struct {
	Base, Target string // digests
	TargetSize   int64
	Libraries    uint64 // the compression libraries that the receiver has, and its versions of the format
	// BaseRepository is empty if it is that of the target. BaseRoot is an image in it that has the base, and may be empty.
	BaseRepository, BaseRoot string
}

// DeltaOf returns the Delta of a message, which may be nil.
func DeltaOf(d *transferv1.Delta) Delta {
	return Delta{
		Base:           d.GetBase(),
		Target:         d.GetTarget(),
		TargetSize:     d.GetTargetSize(),
		Libraries:      d.GetLibraries(),
		BaseRepository: d.GetBaseRepository(),
		BaseRoot:       d.GetBaseRoot(),
	}
}

// Message is the inverse of DeltaOf.
func (d Delta) Message() *transferv1.Delta {
	if d == (Delta{}) {
		return nil
	}
	return &transferv1.Delta{
		Base:           d.Base,
		Target:         d.Target,
		TargetSize:     d.TargetSize,
		Libraries:      d.Libraries,
		BaseRepository: d.BaseRepository,
		BaseRoot:       d.BaseRoot,
	}
}

// Deltas makes deltas for other sites, or finds them further up. The server has checked that the caller may read the
// target, but not the base. Its methods return ErrNotFound if there is no such delta.
type Deltas interface {
	Offer(context.Context, *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error)
	// Confirm returns an error unless the requested digest is that of the requested delta.
	Confirm(context.Context, *transferv1.FetchRequest) error
}

// OfferDelta implements transferv1.TransferServiceServer.
func (s *Server) OfferDelta(ctx context.Context, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	err := checkCaller(req.GetCaller(), req.GetPurpose())
	if err == nil {
		err = s.authorizeDelta(ctx, req.GetCaller(), req.GetPurpose(), req.GetDelta())
	}
	if err != nil {
		return nil, toStatus(err)
	}
	rank := s.remoteRank(&transferv1.FetchRequest{Purpose: req.GetPurpose(), Priority: req.GetPriority()})
	req.Priority = rank.Priority
	if !s.cfg.Fellow(req.GetCaller()) {
		if err := s.link.stopError(rank); err != nil {
			return nil, toStatus(err)
		}
	}
	offer, err := s.cfg.Deltas.Offer(ctx, req)
	return offer, toStatus(err)
}

// authorizeFetch returns an error unless the caller may read what it requests.
func (s *Server) authorizeFetch(ctx context.Context, req *transferv1.FetchRequest) error {
	if req.GetDelta() == nil {
		return s.cfg.Authorize(ctx, req.GetCaller(), req.GetPurpose(), true, req.GetDigest())
	}
	if err := s.authorizeDelta(ctx, req.GetCaller(), req.GetPurpose(), req.GetDelta()); err != nil {
		return err
	}
	return s.cfg.Deltas.Confirm(ctx, req)
}

func (s *Server) authorizeDelta(ctx context.Context, caller *transferv1.Caller, purpose *transferv1.Purpose, delta *transferv1.Delta) error {
	target := delta.GetTarget()
	if err := checkDigests([]string{cmp.Or(delta.GetBase(), target), cmp.Or(delta.GetBaseRoot(), target), target}); err != nil {
		return err
	}
	if size := delta.GetTargetSize(); size <= 0 || size > MaxBlob {
		return fmt.Errorf("%w: a target of %d bytes, want 1 to %d", ErrInvalid, size, int64(MaxBlob))
	}
	if s.cfg.Deltas == nil || !s.cfg.Fellow(caller) && !s.isBelow(caller) {
		return fmt.Errorf("%w: this site has no deltas for %s", ErrNotFound, caller.GetGroup())
	}
	return s.cfg.Authorize(ctx, caller, purpose, true, target)
}

// Stops returns the StoppedError of this site's link if that stops content of a priority now, and otherwise nil.
func (f *Fetcher) Stops(p transferv1.Priority) error { return f.link.stopError(Rank{Priority: p}) }

// countLink counts the bytes that a flight has received from outside the group, once it is known what they were for.
func (fl *flight) countLink() {
	reason := linkBlob
	if fl.request(0).Delta != (Delta{}) {
		reason = linkForwarded
		if fl.rebuilds.Load() {
			reason = linkDelta
		}
	}
	fl.fetcher.metrics.link.WithLabelValues(reason).Add(float64(fl.uncountedBytes.Swap(0)))
}
