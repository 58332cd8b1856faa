package deltas

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// longPoll is how long a caller waits for a delta that is being made, before it gets a new estimate.
	longPoll = 10 * time.Second
	// askTimeout bounds a request to a source, which may forward it.
	askTimeout = time.Minute
)

// offerKey identifies a delta. It includes the repository, so that a caller learns nothing about the blobs of
// other repositories.
type offerKey struct {
	repository string
	transfer.Delta
}

func keyOf(p *transferv1.Purpose, d *transferv1.Delta) offerKey {
	return offerKey{p.GetRepository(), transfer.DeltaOf(d)}
}

// offer is what this site knows of a delta. Site.mu guards it.
type offer struct {
	answer *transferv1.OfferDeltaResponse // with a digest; nil: the delta is not made yet
	build  *build                         // nil: the delta comes from further up
}

// Offer implements transfer.Deltas.
func (s *Site) Offer(ctx context.Context, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	if s.Config.Delta == "never" {
		return nil, fmt.Errorf("%w: %s has no deltas", transfer.ErrNotFound, s.Config.Site)
	}
	key := keyOf(req.GetPurpose(), req.GetDelta())
	if answer := s.known(key); answer != nil && s.isSpooled(answer) {
		return answer, nil
	}
	if size, hasBase := s.localSize(ctx, key.repository, key.Base); hasBase && size > 0 {
		if has, err := s.Content.StatBlob(ctx, key.repository, key.Target); err == nil && has == key.TargetSize {
			return s.offerOwn(ctx, key, layerdelta.Blob{Digest: key.Base, Size: size}, req)
		} else if s.Config.Headquarters() { // another member may have it, or this one in a moment
			return nil, fmt.Errorf("%w: %s lacks %s", transfer.ErrUnavailable, s.Config.Site, key.Target)
		}
	}
	answer, err := s.forward(ctx, req)
	if answer.GetDigest() != "" {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.remember(key, &offer{answer: answer})
	}
	return answer, err
}

// Confirm implements transfer.Deltas.
func (s *Site) Confirm(ctx context.Context, req *transferv1.FetchRequest) (err error) {
	answer := s.known(keyOf(req.GetPurpose(), req.GetDelta()))
	if answer.GetDigest() != req.GetDigest() { // another member has offered it, or this one before a restart
		answer, err = s.Offer(ctx, &transferv1.OfferDeltaRequest{
			Caller: req.GetCaller(), Purpose: req.GetPurpose(), Delta: req.GetDelta(),
		})
	}
	if err == nil && (answer.GetDigest() != req.GetDigest() || answer.GetSize() != req.GetSize()) {
		err = fmt.Errorf("%w: %s has not offered the delta %s", transfer.ErrNotFound, s.Config.Site, req.GetDigest())
	}
	return err
}

// known returns the last offer of a delta that is made, or nil.
func (s *Site) known(key offerKey) *transferv1.OfferDeltaResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.offers[key]; o != nil {
		return o.answer
	}
	return nil
}

func (s *Site) isSpooled(answer *transferv1.OfferDeltaResponse) bool {
	st, err := s.Content.Local.Store.Spool().Stat(answer.GetDigest())
	return err == nil && st.Committed
}

// remember caches an offer. If the cache is full, it evicts a random one. The caller holds mu.
func (s *Site) remember(key offerKey, o *offer) {
	for other := range s.offers {
		if len(s.offers) < maxCached {
			break
		}
		delete(s.offers, other)
	}
	s.offers[key] = o
}

// forward asks the site through which this one would fetch the target. A member's request leaves the group, so no
// request goes in a circle.
func (s *Site) forward(ctx context.Context, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	p, fromMember := req.GetPurpose(), req.GetCaller().GetGroup() == s.Config.Group
	if fromMember && !s.Content.Node.Roster().IsCarrier || s.Config.Headquarters() {
		return nil, fmt.Errorf("%w: %s lacks one of the two blobs", transfer.ErrNotFound, s.Config.Site)
	}
	if err := s.Content.Fetcher.Stops(req.GetPriority()); err != nil {
		return nil, err
	}
	sources, err := s.Content.Sources(ctx, transfer.Request{
		Repository: p.GetRepository(), Tag: p.GetTag(), Revision: p.GetRevision(), Root: p.GetRoot(),
		Delta: transfer.DeltaOf(req.GetDelta()),
	})
	if err != nil {
		return nil, err
	}
	all := &transfer.SourcesError{Digest: req.GetDelta().GetTarget()}
	for _, src := range sources {
		if !src.ReadThrough || fromMember && !src.Upstream {
			continue
		}
		answer, err := s.askSource(ctx, src, req)
		if err == nil {
			return answer, nil
		} else if !errors.Is(err, transfer.ErrUnavailable) {
			return nil, fmt.Errorf("%w: %s: %v", transfer.ErrNotFound, src.Site, err)
		}
		all.Sources, all.Errs = append(all.Sources, src), append(all.Errs, err)
	}
	return nil, all
}

// askSource returns the offer of a source.
func (s *Site) askSource(
	ctx context.Context, src transfer.Source, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	client, err := s.Content.DialTransfer(ctx, src.Addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	req = proto.CloneOf(req)
	req.Caller = s.Content.Caller()
	began := time.Now()
	answer, err := client.OfferDelta(ctx, req)
	switch made := answer.GetDigest() != ""; {
	case err != nil:
		return nil, transfer.FromStatus(err)
	case made && (!digests.Valid(answer.GetDigest()) || answer.GetSize() <= 0 || answer.GetSize() > transfer.MaxBlob),
		made && answer.GetDigest() == req.GetDelta().GetTarget(), !made && req.GetMake() && time.Since(began) < longPoll/2:
		return nil, fmt.Errorf("%w: %s offers %.150q with %d bytes", transfer.ErrProtocol, src.Site, answer.GetDigest(),
			answer.GetSize())
	}
	return answer, nil
}
