package transfer

import (
	"cmp"
	"context"
	"fmt"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Delta identifies a delta: the difference between a blob that a site needs (the target) and a similar blob
// that it already has (the base). A delta is transferred like any other blob, and has a digest of its own.
type Delta struct {
	// Base and Target are the digests of the two blobs.
	Base, Target string
	TargetSize   int64
	// Libraries has a bit for each compression library that the receiver has, and for each later version of the delta
	// format that it supports.
	Libraries uint64
	// BaseRepository is the repository of the base. It is empty if that is also the repository of the target.
	// BaseRoot is the digest of an image in the base's repository that contains the base. It may be empty.
	BaseRepository, BaseRoot string
}

// DeltaOf converts a message to a Delta. It returns the zero Delta if d is nil.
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

// Deltas makes deltas for other sites, or finds them further up the tree. Before it calls a method, the server
// has checked that the caller may read the target. It has not checked that for the base. The methods return
// ErrNotFound if there is no such delta.
type Deltas interface {
	// Offer describes the requested delta.
	Offer(context.Context, *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error)
	// Confirm returns an error unless the requested digest is the digest of the requested delta.
	Confirm(context.Context, *transferv1.FetchRequest) error
}

// OfferDelta implements transferv1.TransferServiceServer. It describes a delta that the caller can then
// request with Fetch.
func (s *Server) OfferDelta(
	ctx context.Context, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	if err := checkCaller(req.GetCaller(), req.GetPurpose()); err != nil {
		return nil, toStatus(err)
	}
	if err := s.authorizeDelta(ctx, req.GetCaller(), req.GetPurpose(), req.GetDelta()); err != nil {
		return nil, toStatus(err)
	}

	// Replace the priority that the caller names with the one that a fetch for the same record would get. So a
	// caller can't make its own request urgent, which would let it exceed a budget.
	rank := s.remoteRank(&transferv1.FetchRequest{Purpose: req.GetPurpose(), Priority: req.GetPriority()})
	req.Priority = rank.Priority

	// Offer nothing while the link's budget stops this rank. The budget applies only to callers outside the group.
	isMember := s.cfg.Fellow(req.GetCaller())
	if !isMember {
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
		const mayAskOtherSites = true
		return s.cfg.Authorize(ctx, req.GetCaller(), req.GetPurpose(), mayAskOtherSites, req.GetDigest())
	}
	if err := s.authorizeDelta(ctx, req.GetCaller(), req.GetPurpose(), req.GetDelta()); err != nil {
		return err
	}
	return s.cfg.Deltas.Confirm(ctx, req)
}

// authorizeDelta validates a delta, and returns an error unless the caller may read its target. Only members of this
// group and groups below it get deltas.
func (s *Server) authorizeDelta(
	ctx context.Context, caller *transferv1.Caller, purpose *transferv1.Purpose, delta *transferv1.Delta,
) error {
	// The base and its image are optional. The target stands in for a digest that is not set.
	target := delta.GetTarget()
	base := cmp.Or(delta.GetBase(), target)
	baseRoot := cmp.Or(delta.GetBaseRoot(), target)
	if err := checkDigests([]string{base, baseRoot, target}); err != nil {
		return err
	}
	if size := delta.GetTargetSize(); size <= 0 || size > MaxBlob {
		return fmt.Errorf("%w: a target of %d bytes, want 1 to %d", ErrInvalid, size, int64(MaxBlob))
	}

	if s.cfg.Deltas == nil || !s.isMemberOrBelow(caller) {
		return fmt.Errorf("%w: this site has no deltas for %s", ErrNotFound, caller.GetGroup())
	}
	const mayAskOtherSites = true
	return s.cfg.Authorize(ctx, caller, purpose, mayAskOtherSites, target)
}

// isMemberOrBelow reports whether the caller is a member of this group, or of a group below it.
func (s *Server) isMemberOrBelow(caller *transferv1.Caller) bool {
	return s.cfg.Fellow(caller) || s.isBelow(caller)
}

// Stops returns a StoppedError if the budget of this site's link currently stops content of the given
// priority. Otherwise it returns nil.
func (f *Fetcher) Stops(p transferv1.Priority) error { return f.link.stopError(Rank{Priority: p}) }

// countLink adds the bytes that the flight has received from outside the group since the last call to the
// link's metric.
//
// The label of a delta changes once this site wants to rebuild a blob from it. So for a delta, call countLink
// only from then on, or when the flight ends.
func (fl *flight) countLink() {
	label := fl.linkLabel()
	received := fl.uncountedBytes.Swap(0)
	fl.fetcher.metrics.link.WithLabelValues(label).Add(float64(received))
}

// linkLabel returns the label of the flight's bytes in the link's metric: a whole blob, a delta from which this
// site rebuilds a blob, or a delta that it only forwards.
func (fl *flight) linkLabel() string {
	isDelta := fl.oldestRequest().Delta != (Delta{})
	switch {
	case !isDelta:
		return linkBlob
	case fl.rebuilds.Load():
		return linkDelta
	default:
		return linkForwarded
	}
}
