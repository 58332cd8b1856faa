package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// longPoll is how long a request waits for a delta that is being made, before it is answered with a new
	// estimate.
	longPoll = 10 * time.Second
	// estimateTimeout is how long a request waits for the first estimate. On a busy machine, several layers
	// may be queued for their estimates.
	estimateTimeout = 45 * time.Second
	// askTimeout is the timeout for a request to a source, which may have to forward it.
	askTimeout = time.Minute
)

// offerKey identifies a delta. It includes the repositories, so that a caller learns nothing about the blobs of
// other repositories.
type offerKey struct {
	repository string
	transfer.Delta
}

// keyOf returns the key of a requested delta.
func keyOf(p *transferv1.Purpose, d *transferv1.Delta) offerKey {
	key := offerKey{p.GetRepository(), transfer.DeltaOf(d)}
	// Several images may contain the same base, and the delta is the same for all of them.
	key.BaseRoot = ""
	return key
}

// targetOf returns the layer that a requested delta rebuilds.
func targetOf(p *transferv1.Purpose, d *transferv1.Delta) layer {
	return layer{
		Blob:       layerdelta.Blob{Digest: d.GetTarget(), Size: d.GetTargetSize()},
		Repository: p.GetRepository(),
		Root:       p.GetRoot(),
	}
}

// baseOf returns the base of a requested delta, without its size. If the caller may not read the base, it
// returns the same error as for a base that does not exist.
func (s *Site) baseOf(caller *transferv1.Caller, purpose *transferv1.Purpose, delta *transferv1.Delta) (layer, error) {
	repo := cmp.Or(delta.GetBaseRepository(), purpose.GetRepository())
	snap := s.Content.Desired.Catalog()
	if snap.Purged(repo, delta.GetBaseRoot()) {
		return layer{}, s.missingBlobError()
	}

	// The server has checked the caller's access only for the target's repository.
	if repo != purpose.GetRepository() && !s.mayUseBaseFrom(snap, caller, repo) {
		return layer{}, s.missingBlobError()
	}

	return layer{Blob: layerdelta.Blob{Digest: delta.GetBase()}, Repository: repo, Root: delta.GetBaseRoot()}, nil
}

// mayUseBaseFrom reports whether a caller may name a base in a repository other than that of the target.
func (s *Site) mayUseBaseFrom(snap *catalog.Snapshot, caller *transferv1.Caller, repo string) bool {
	// An agent of an older version forwards requests without checking who may read their bases.
	if !caller.GetChecksBases() {
		return false
	}

	isOrdinaryRepo := registry.ValidRepository(repo) && repo != registry.HeldRepository
	return isOrdinaryRepo && s.Content.InScope(snap, caller.GetGroup(), repo)
}

// missingBlobError returns the error for a delta whose base or target this site does not have.
func (s *Site) missingBlobError() error {
	return fmt.Errorf("%w: %s lacks one of the two blobs", transfer.ErrNotFound, s.Config.Site)
}

// offerEntry is the state of one delta at this site. Site.mu guards it.
type offerEntry struct {
	// answer describes the finished delta, with its digest. It is nil until the delta is made.
	answer *transferv1.OfferDeltaResponse
	// build is this site's work on the delta. It is nil if a site further up has made the delta.
	build *build
}

// Offer implements transfer.Deltas. It answers a request about the delta from an old layer, the base, to a new
// one, the target. The answer is called an offer: an estimate, or the digest and size of a delta that is made
// and can be fetched like a blob.
//
// If this site has both layers, it estimates or makes the delta itself. Otherwise it forwards the request to
// its own source. A request without a base asks only for the sketch of the target.
func (s *Site) Offer(ctx context.Context, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	if s.Config.Delta == "never" {
		return nil, fmt.Errorf("%w: %s has no deltas", transfer.ErrNotFound, s.Config.Site)
	}
	if req.GetDelta().GetBase() == "" {
		return s.offerSketch(ctx, req)
	}

	base, err := s.baseOf(req.GetCaller(), req.GetPurpose(), req.GetDelta())
	if err != nil {
		return nil, err
	}
	s.recordGroupLibraries(req)

	key := keyOf(req.GetPurpose(), req.GetDelta())
	if answer := s.cachedAnswer(key); answer != nil && s.mayRepeat(answer, key.TargetSize) {
		return answer, nil
	}

	base.Size = s.usableBaseSize(ctx, base)
	if hasBase := base.Size > 0; hasBase {
		hasTarget, err := s.hasTarget(ctx, req)
		if err != nil {
			return nil, err
		}
		if hasTarget {
			return s.offerOwn(ctx, base, req)
		}
	}

	answer, err := s.forward(ctx, req)
	if err != nil {
		return nil, err
	}
	// Remember a finished delta, so that Confirm can check the requests that fetch it through this site.
	if isMade(answer) {
		s.cacheAnswer(key, answer)
	}
	return answer, nil
}

// mayRepeat reports whether an earlier answer about a finished delta can be given again without any further work.
func (s *Site) mayRepeat(answer *transferv1.OfferDeltaResponse, targetSize int64) bool {
	if s.inSpool(answer.GetDigest()) {
		return true
	}
	// A delta that is too large to be worth fetching never gets into the spool. The sites that wait for its layer
	// ask again and again, and their requests must not cross the link above.
	return float64(answer.GetSize()) >= layerdelta.MaxDeltaShare*float64(targetSize)
}

// hasTarget reports whether this site's registry has the target of a delta. At headquarters, where there is no
// site above to ask, a missing target is an error.
func (s *Site) hasTarget(ctx context.Context, req *transferv1.OfferDeltaRequest) (bool, error) {
	target := targetOf(req.GetPurpose(), req.GetDelta())
	has := s.hasSmallLayer(ctx, target) || s.sizeInRegistry(ctx, target) == target.Size
	// The error is temporary: another member may have the target, or this one may have it soon.
	if !has && s.Config.Headquarters() {
		return false, fmt.Errorf("%w: %s lacks %s", transfer.ErrUnavailable, s.Config.Site, target.Digest)
	}
	return has, nil
}

// hasSmallLayer reports whether a layer is small, and this site's registry has it. It checks that by reading
// the layer into memory, since its content is needed next in any case.
func (s *Site) hasSmallLayer(ctx context.Context, l layer) bool {
	if s.Content.Local.Registry == nil {
		return false
	}
	_, err := s.Content.ReadSmall(ctx, l.Repository, l.Digest, l.Size)
	return err == nil
}

// offerSketch answers a request for the sketch of the target. The first site on the way up that has the target
// makes the sketch, and each site below it keeps a copy.
func (s *Site) offerSketch(
	ctx context.Context, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	target := targetOf(req.GetPurpose(), req.GetDelta())
	sketch, err := s.sketches.getOrCreate(ctx, target, func() (layerdelta.Sketch, error) {
		hasTarget, err := s.hasTarget(ctx, req)
		if err != nil {
			return nil, err
		}
		if hasTarget {
			// A layer that cannot be unpacked has no sketch, which is not an error.
			sketch, _ := s.makeSketch(ctx, target)
			return sketch, nil
		}

		answer, err := s.forward(ctx, req)
		return answer.GetSketch(), err
	})
	return &transferv1.OfferDeltaResponse{Sketch: sketch}, err
}

// Confirm implements transfer.Deltas. It checks that a fetch asks for exactly the digest and size that were
// offered for the delta that it names. Otherwise a caller could read any blob in the spool.
func (s *Site) Confirm(ctx context.Context, req *transferv1.FetchRequest) (err error) {
	if _, err := s.baseOf(req.GetCaller(), req.GetPurpose(), req.GetDelta()); err != nil {
		return err
	}

	answer := s.cachedAnswer(keyOf(req.GetPurpose(), req.GetDelta()))
	// The offer may have come from another member, or from this site before a restart. Then ask for it again.
	if answer.GetDigest() != req.GetDigest() {
		answer, err = s.Offer(ctx, &transferv1.OfferDeltaRequest{
			Caller:  req.GetCaller(),
			Purpose: req.GetPurpose(),
			Delta:   req.GetDelta(),
		})
		if err != nil {
			return err
		}
	}

	if answer.GetDigest() != req.GetDigest() || answer.GetSize() != req.GetSize() {
		return fmt.Errorf("%w: %s has not offered the delta %s", transfer.ErrNotFound, s.Config.Site, req.GetDigest())
	}
	return nil
}

// cachedAnswer returns the last offer for a finished delta, or nil if this site has none.
func (s *Site) cachedAnswer(key offerKey) *transferv1.OfferDeltaResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.offers[key]; o != nil {
		return o.answer
	}
	return nil
}

// cacheAnswer remembers the offer for a finished delta that a site further up has made.
func (s *Site) cacheAnswer(key offerKey, answer *transferv1.OfferDeltaResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	makeRoom(s.offers)[key] = &offerEntry{answer: answer}
}

// inSpool reports whether the spool has the complete blob.
func (s *Site) inSpool(digest string) bool {
	st, err := s.Content.Local.Store.Spool().Stat(digest)
	return err == nil && st.Committed
}

// forward passes a request on to the sites from which this site would fetch the target, and returns the first
// answer. It tries the next source only if a source is unavailable.
//
// A request from a member of this group is forwarded only by the carrier, the member that fetches over the link.
// The carrier forwards it only out of the group, so that no request goes in a circle.
func (s *Site) forward(ctx context.Context, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	purpose := req.GetPurpose()
	fromMember := req.GetCaller().GetGroup() == s.Config.Group
	if fromMember && !s.Content.Node.Roster().IsCarrier {
		return nil, s.missingBlobError()
	}
	if s.Config.Headquarters() {
		return nil, s.missingBlobError()
	}
	// Do not use the link while a budget stops it for this priority.
	if err := s.Content.Fetcher.Stops(req.GetPriority()); err != nil {
		return nil, err
	}

	sources, err := s.Content.Sources(ctx, transfer.Request{
		Repository: purpose.GetRepository(),
		Tag:        purpose.GetTag(),
		Revision:   purpose.GetRevision(),
		Root:       purpose.GetRoot(),
		Delta:      transfer.DeltaOf(req.GetDelta()),
	})
	if err != nil {
		return nil, err
	}

	failures := &transfer.SourcesError{Digest: req.GetDelta().GetTarget()}
	for _, src := range sources {
		if !src.ReadThrough {
			continue // this source does not fetch what it lacks
		}
		if isInThisGroup := !src.Upstream; isInThisGroup && fromMember {
			continue
		}

		answer, err := s.askSource(ctx, src, req)
		if err == nil {
			return answer, nil
		}
		if !errors.Is(err, transfer.ErrUnavailable) {
			return nil, fmt.Errorf("%w: %s: %v", transfer.ErrNotFound, src.Site, err)
		}
		failures.Sources = append(failures.Sources, src)
		failures.Errs = append(failures.Errs, err)
	}
	return nil, failures
}

// askSource sends a request for a delta or a sketch to a source, with this site as the caller. It returns an
// error if the answer is invalid.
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
	if err != nil {
		return nil, transfer.FromStatus(err)
	}

	if !isValidAnswer(req, answer, time.Since(began)) {
		return nil, fmt.Errorf("%w: %s offers %.150q with %d bytes", transfer.ErrProtocol, src.Site, answer.GetDigest(),
			answer.GetSize())
	}
	return answer, nil
}

// isValidAnswer reports whether a source's answer follows the protocol. elapsed is the time that the answer has taken.
func isValidAnswer(req *transferv1.OfferDeltaRequest, answer *transferv1.OfferDeltaResponse, elapsed time.Duration) bool {
	if len(answer.GetSketch()) > layerdelta.SketchSize {
		return false
	}

	if !isMade(answer) {
		// Reject an estimate that comes too early. A request to make the delta is a long poll that the caller
		// repeats, so quick answers would cause a busy loop.
		isTooEarly := req.GetMake() && elapsed < longPoll/2
		return !isTooEarly
	}

	hasValidSize := answer.GetSize() > 0 && answer.GetSize() <= transfer.MaxBlob
	isTargetItself := answer.GetDigest() == req.GetDelta().GetTarget()
	return digests.Valid(answer.GetDigest()) && hasValidSize && !isTargetItself
}
