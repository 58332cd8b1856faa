package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// idleTimeout is the time without a request after which a build is cancelled.
	idleTimeout = time.Minute
	// makeBackoff is the time after a failed build during which the same delta is refused.
	makeBackoff = 10 * time.Minute
)

// errUnwanted ends a build that nobody has requested for idleTimeout, or whose target was purged.
var errUnwanted = errors.New("nobody asks for it any more")

// build is this site's work on one delta, which all callers that request the delta share. A receiver first
// asks for an estimate of the delta's size and cost. If that is good enough, it asks for the delta to be made.
// So a build estimates the delta, waits for that second request, and then makes the delta as a job in s.lanes.
type build struct {
	estimated     chan struct{}            // closed when estimate is set
	makeRequested chan transferv1.Priority // receives the priority of the first request to make the delta
	ended         chan struct{}            // closed when the build has succeeded or failed
	idleTimer     *time.Timer              // cancels the build, unless a request resets it in time

	// Site.mu guards these fields.
	estimate layerdelta.Estimate
	job      *job      // nil until a caller has asked for the delta to be made
	err      error     // why the build has failed
	endedAt  time.Time // zero while the build runs
}

// blobPair has the inputs of a delta: the old layer (base), the new layer (target), and the compression
// libraries with which the receiver can compress the rebuilt target again.
type blobPair struct {
	base, target layer
	libraries    recompress.Set
}

// offerOwn answers a request for a delta whose base and target are both at this site. It starts a build if
// necessary. The answer has a digest if the delta is made, and is otherwise an estimate.
func (s *Site) offerOwn(
	ctx context.Context, base layer, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	key := keyOf(req.GetPurpose(), req.GetDelta())
	entry := s.startBuild(key, blobPair{
		base:      base,
		target:    targetOf(req.GetPurpose(), req.GetDelta()),
		libraries: recompress.Set(key.Libraries),
	})
	// The receiver waits longer for a delta that several groups will use.
	_, shared := s.commonLibraries(key.repository, base.Repository)

	work := entry.build
	if err := work.await(ctx, req); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case entry.answer != nil:
		return entry.answer, nil
	case work.err != nil:
		return nil, fmt.Errorf("%w: %s can't make the delta: %v", transfer.ErrNotFound, s.Config.Site, work.err)
	case work.estimate.Tar == 0:
		// The size of the target's tar is still unset, so the estimate was not ready in time.
		return nil, fmt.Errorf("%w: %s is too busy for a delta", transfer.ErrNotFound, s.Config.Site)
	}

	// The delta is not made yet. If no job is queued for it, estimate the wait for a job that would be queued
	// now.
	j := work.job
	if j == nil {
		j = &job{priority: req.GetPriority(), cost: work.estimate.Make}
	}
	return &transferv1.OfferDeltaResponse{
		Size:           work.estimate.Size,
		WaitSeconds:    s.lanes.timeUntilDone(j).Seconds(),
		RebuildSeconds: work.estimate.Rebuild.Seconds(),
		Shared:         shared,
	}, nil
}

// await waits for the estimate. If req asks for the delta to be made, it passes that on, and waits for the delta
// instead. Both waits have a time limit, after which await returns nil. It returns an error only if ctx ends.
func (b *build) await(ctx context.Context, req *transferv1.OfferDeltaRequest) error {
	awaited := b.estimated
	timeout := estimateTimeout
	if req.GetMake() {
		awaited = b.ended
		timeout = longPoll
		select {
		case b.makeRequested <- req.GetPriority():
		default: // an earlier request is still in the channel, and one is enough
		}
	}

	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-awaited:
	case <-b.ended:
	case <-timer.C:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}

// startBuild returns the entry of s.offers for a delta, and starts a build for it. It starts none if a build
// is running, has left its result in the spool, or has failed recently.
func (s *Site) startBuild(key offerKey, pair blobPair) *offerEntry {
	s.mu.Lock()
	defer s.mu.Unlock()

	if entry := s.offers[key]; entry != nil && entry.build != nil {
		if isRunning := entry.build.endedAt.IsZero(); isRunning {
			entry.build.idleTimer.Reset(idleTimeout)
			return entry
		}
		isInSpool := entry.answer != nil && s.inSpool(entry.answer.GetDigest())
		if isInSpool || entry.build.hasFailedRecently() {
			return entry
		}
	}

	ctx, cancel := context.WithCancelCause(s.ctx)
	b := &build{
		estimated:     make(chan struct{}),
		ended:         make(chan struct{}),
		makeRequested: make(chan transferv1.Priority, 1),
		idleTimer:     time.AfterFunc(idleTimeout, func() { cancel(errUnwanted) }),
	}
	entry := &offerEntry{build: b}
	makeRoom(s.offers)[key] = entry

	work := func() {
		answer, err := s.runBuild(ctx, pair, b)
		if ctx.Err() != nil && err != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
		s.endBuild(entry, pair.target, answer, err)
	}

	// After Close, nothing may be added to s.wg. The work then ends at once, since its context is cancelled.
	if s.ctx.Err() != nil {
		go work()
	} else {
		s.wg.Go(work)
	}
	return entry
}

// hasFailedRecently reports whether the build has failed within makeBackoff. A build that nobody wanted any more
// has not failed. The caller must hold Site.mu.
func (b *build) hasFailedRecently() bool {
	return b.err != nil && b.err != errUnwanted && time.Since(b.endedAt) < makeBackoff
}

// endBuild stores the result of a build in its entry, and wakes the callers that wait for it.
func (s *Site) endBuild(entry *offerEntry, target layer, answer *transferv1.OfferDeltaResponse, err error) {
	// If the target was purged during the build, its delta must not stay in the spool.
	if err == nil && s.Content.Desired.Catalog().Purged(target.Repository, target.Root) {
		_ = s.Content.Local.Store.Spool().Remove(answer.GetDigest(), nil /* cause */)
		answer = nil
		err = errUnwanted
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	b := entry.build
	b.idleTimer.Stop()
	entry.answer = answer
	b.err = err
	b.endedAt = time.Now()
	close(b.ended)
}

// runBuild takes the steps of a build, and returns the offer for the finished delta.
func (s *Site) runBuild(ctx context.Context, pair blobPair, b *build) (*transferv1.OfferDeltaResponse, error) {
	var estimate layerdelta.Estimate
	err := withSlot(ctx, s.estimateSlots, func() (err error) {
		estimate, err = s.estimateDelta(ctx, pair)
		return err
	})
	if err != nil {
		return nil, err
	}

	// The receiver decides by the expected wait. That wait depends on how slow this machine was in earlier jobs,
	// so let an old measurement fade.
	s.lanes.decay()
	s.mu.Lock()
	b.estimate = estimate
	s.mu.Unlock()
	close(b.estimated)

	// Wait until a caller asks for the delta to be made.
	j := &job{cost: estimate.Make}
	select {
	case j.priority = <-b.makeRequested:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	b.job = j
	s.mu.Unlock()

	return s.makeInLane(ctx, pair, j, estimate)
}

// makeInLane waits for the turn of the job j, and makes the delta. It counts and logs the result.
func (s *Site) makeInLane(
	ctx context.Context, pair blobPair, j *job, estimate layerdelta.Estimate,
) (answer *transferv1.OfferDeltaResponse, err error) {
	err = s.lanes.run(ctx, j, func() (err error) {
		answer, err = s.makeDelta(ctx, pair, j)
		return err
	})
	switch {
	case err == nil:
		s.madeMetric.WithLabelValues(resultMade).Inc()
		s.Logger.Debug("made a delta", "target", pair.target.Digest, "size", pair.target.Size, "delta", answer.GetSize(),
			"estimate", estimate.Size, "builder", estimate.Builder, "took", time.Since(j.began), "nominal", j.cost)
	case ctx.Err() != nil:
		s.madeMetric.WithLabelValues(resultUnwanted).Inc()
	default:
		s.madeMetric.WithLabelValues(resultFailed).Inc()
		s.Logger.Info("a delta could not be made, so its layer travels whole", "repository", pair.target.Repository,
			"digest", pair.target.Digest, "base", pair.base.Digest, "error", err)
	}
	return answer, err
}

// estimateDelta estimates a delta from the first bytes of both layers. It fails if the target's tar would
// exceed the limit for temporary files.
func (s *Site) estimateDelta(ctx context.Context, pair blobPair) (estimate layerdelta.Estimate, err error) {
	baseHead, err := s.readHead(ctx, pair.base, layerdelta.BaseHeadSize)
	if err != nil {
		return estimate, err
	}
	targetHead, err := s.readHead(ctx, pair.target, layerdelta.TargetHeadSize)
	if err != nil {
		return estimate, err
	}

	estimate, err = layerdelta.EstimateFromHeads(ctx, baseHead, targetHead, pair.target.Size, pair.libraries)
	if estimate.Tar > s.scratch.Limit {
		err = fmt.Errorf("%w: it takes about %d bytes, more than limits.deltaScratch", layerdelta.ErrNoScratch, estimate.Tar)
	}
	return estimate, err
}

// makeDelta makes a delta, puts it into the spool, and returns its offer. It sets j.actualCost.
func (s *Site) makeDelta(ctx context.Context, pair blobPair, j *job) (*transferv1.OfferDeltaResponse, error) {
	unpack := func(ctx context.Context, packed bool) (layerdelta.File, error) {
		return s.unpackBase(ctx, pair.base, packed)
	}
	delta, err := layerdelta.Make(ctx, unpack, s.opener(ctx, pair.target), layerdelta.Options{
		Target:    pair.target.Digest,
		Libraries: pair.libraries,
		Workers:   workerCount(),
		Scratch:   s.scratch.File,
		Memory:    int64(cmp.Or(s.Config.Limits.DeltaMemory, 2*config.LeastDeltaMemory)),
	})
	if err != nil {
		return nil, err
	}
	defer delta.Close()

	j.actualCost = delta.Make
	digest, err := s.spoolDelta(delta)
	if err != nil {
		return nil, err
	}
	return &transferv1.OfferDeltaResponse{Digest: digest, Size: delta.Size, RebuildSeconds: delta.Rebuild.Seconds()}, nil
}

// spoolDelta puts a delta into the spool, and returns its digest.
func (s *Site) spoolDelta(delta *layerdelta.Delta) (string, error) {
	const defaultAlgorithm = "" // SHA-256
	hash := digests.New(defaultAlgorithm)
	if _, err := io.Copy(hash, delta.Reader()); err != nil {
		return "", err
	}
	digest := digests.Sum(hash)
	return digest, s.Content.Local.SpoolBlob(digest, delta.Size, delta.Reader())
}
