package deltas

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// rebuildBackoff is the time after a failed rebuild during which the layer is only fetched whole.
const rebuildBackoff = 24 * time.Hour

// attempt is one attempt to get a layer as a delta from one source. It searches for a base, negotiates with
// the source for an offer (first an estimate, then a finished delta), and then fetches and applies the delta.
// Between these steps, the function decide chooses whether to continue or to fetch the whole layer.
//
// The grace period is the time by which the attempt may delay an ordinary layer to save bytes. The slack is
// the short delay that is tolerated for each step after that.
type attempt struct {
	*Site
	*transfer.Rebuild // the layer's request, its source, and access to its transfer

	graceStart time.Time // when the layer's grace period starts: see facts.graceLeft
	// libraries is what the attempt announces to the source: its compression libraries, and the version of the
	// delta format.
	libraries recompress.Set
	lastRate  atomic.Int64 // the last known rate of the link: see rate
	earlyBase *earlyBase   // nil unless the base is being unpacked early

	// Only the attempt's own goroutine writes these fields. It holds Site.mu for that, since others read them.
	base  candidate                      // the base of the current offer
	offer *transferv1.OfferDeltaResponse // the current offer, or nil
	// awaitedDigest is the digest of an arriving layer for which the attempt waits, to use it as its base. It
	// is empty at other times.
	awaitedDigest string
}

// Rebuild tries to get a layer as a delta. It is the function for transfer.FetcherConfig.Rebuild, which the
// fetcher calls before it requests a blob from outside the group. If it returns nil without having written the
// layer, the fetcher downloads the whole layer.
func (s *Site) Rebuild(ctx context.Context, r *transfer.Rebuild) error {
	hasBases := s.Content.Local.Registry != nil || isProgram(r.Request)
	if s.Config.Delta == "never" || !hasBases || r.Request.Size < layerdelta.MinLayerSize {
		return nil
	}

	a := &attempt{Site: s, Rebuild: r, graceStart: time.Now()}
	digest := r.Request.Digest
	if !s.register(a) {
		return nil
	}
	result, err := a.run(ctx)

	// A cancelled attempt has no result. But a rebuild that has run can end ctx itself: the registry then has the
	// layer, or has refused its content.
	hasRebuildRun := result == resultRebuilt || result == resultFailed
	if ctx.Err() != nil && !hasRebuildRun {
		result = ""
	}
	s.unregister(a, result)
	if result != "" {
		s.layersMetric.WithLabelValues(result).Inc()
		s.Logger.Debug("considered a delta", "digest", digest, "result", result, "base", a.base.Digest,
			"similarity", a.base.similarity)
	}
	return err
}

// register adds an attempt to s.attempts, unless the rebuild of the layer has failed recently.
func (s *Site) register(a *attempt) (registered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.rebuildFailures[a.Request.Digest]) < rebuildBackoff {
		return false
	}
	s.attempts[a.Request.Digest] = a
	return true
}

// unregister removes an attempt from s.attempts, and records the cost or the failure of its layer.
func (s *Site) unregister(a *attempt, result string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.attempts, a.Request.Digest)
	switch result {
	case resultRebuilt:
		s.addCost(a.Request, a.offer.GetSize())
	case resultFailed:
		makeRoom(s.rebuildFailures)[a.Request.Digest] = time.Now()
	case resultNoGain, resultNoOffer, resultNoBase:
		s.addCost(a.Request, a.Request.Size)
	}
}

// attemptFor returns the running attempt for the layer with the given digest, or nil.
func (s *Site) attemptFor(digest string) *attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempts[digest]
}

// facts returns the current inputs for the rules.
func (a *attempt) facts() facts {
	f := facts{
		always:      a.alwaysPrefersDelta(),
		rate:        a.rate(),
		limited:     a.Limited(),
		priority:    a.Priority(),
		clientWaits: a.ClientWaits(),
		overtakes:   a.Overtakes(),
		graceUsed:   time.Since(a.graceStart),
	}
	f.layerBytes, f.otherBytes = a.Left()

	if a.offer != nil {
		f.base = &a.base
		f.offer = &offerFacts{
			made:        isMade(a.offer),
			size:        a.offer.GetSize() - a.spooledBytes(a.offer.GetDigest()),
			computeTime: seconds(a.offer.GetWaitSeconds()) + a.lanes.timeUntilDone(a.newRebuildJob()),
		}
	}
	return f
}

// rate returns the speed of the link in bytes per second, or 0 if it has never been known. If the speed was
// known only from a bandwidth limit that no longer applies, it keeps returning that limit, so that the steps
// of the attempt still have deadlines.
func (a *attempt) rate() int64 {
	if known := a.KnownRate(); known > 0 {
		a.lastRate.Store(known)
	}
	return a.lastRate.Load()
}

// alwaysPrefersDelta reports whether a delta is preferred however long it takes. That holds with "delta: always". It also
// holds for a program of fanout, which is not compressed, and for which nobody waits.
func (a *attempt) alwaysPrefersDelta() bool {
	return a.Config.Delta == "always" || isProgram(a.Request)
}

// isProgram reports whether a request is for a program of fanout itself.
func isProgram(req transfer.Request) bool { return req.Repository == upgraderef.Repository }

// hasWholeLayer reports whether the whole layer has arrived, through a download that ran beside the requests for
// a delta.
func (a *attempt) hasWholeLayer() bool {
	layerBytesLeft, _ := a.Left()
	return layerBytesLeft == 0
}

// restartGrace gives the layer its full grace period again, starting after the given delay.
func (a *attempt) restartGrace(after time.Duration) { a.graceStart = time.Now().Add(after) }

// spooledBytes returns how many bytes of a blob the spool has.
func (s *Site) spooledBytes(digest string) int64 {
	// The result is zero if the blob is not there.
	st, _ := s.Content.Local.Store.Spool().Stat(digest)
	return st.Received
}

// run takes the steps of an attempt: it searches for bases, chooses some, gets an offer, and applies the
// delta. It returns one of the result constants, or an error if the source fails or ctx ends.
func (a *attempt) run(ctx context.Context) (result string, err error) {
	candidates, searched, err := a.search(ctx)
	switch {
	case err != nil:
		return "", err
	case searched && len(candidates) == 0: // without a search, the result is resultNoGain below
		return resultNoBase, nil
	}

	candidates = slices.DeleteFunc(candidates, func(c candidate) bool { return !a.isWorthAsking(c) })
	if len(candidates) == 0 {
		return resultNoGain, nil
	}

	bases := a.chooseBases(ctx, candidates)
	if len(bases) == 0 {
		return resultNoBase, context.Cause(ctx)
	}

	a.libraries = layerdelta.Libraries()
	return a.rebuildFrom(ctx, bases)
}

// rebuildFrom negotiates a delta from one of the bases, and applies it if the rules prefer it to the whole
// layer. Its results are those of run.
func (a *attempt) rebuildFrom(ctx context.Context, bases []candidate) (result string, err error) {
	defer a.dropEarlyBase()

	if err := a.negotiate(ctx, bases); err != nil {
		return "", err
	}
	if a.offer == nil && !a.hasWholeLayer() {
		return resultNoOffer, nil
	}
	if !isMade(a.offer) || decide(a.facts()) == takeLayer {
		a.lanes.decay() // an outdated measurement of this machine's slowness may have caused the decision
		return resultNoGain, nil
	}
	return a.apply(ctx)
}

// deltaFrom returns the identity of the delta from a base to the attempt's layer.
func (a *attempt) deltaFrom(base candidate) transfer.Delta {
	return deltaOf(base.layer, a.Request, uint64(a.libraries))
}

// newRebuildJob returns a new job for applying the offered delta.
func (a *attempt) newRebuildJob() *job {
	return &job{priority: a.Priority(), cost: seconds(a.offer.GetRebuildSeconds())}
}

// apply fetches the offered delta, unpacks the base in the meantime, and rebuilds the layer. Its results are
// those of run.
func (a *attempt) apply(ctx context.Context) (result string, err error) {
	// Report no special step while the delta is transferred like any other blob.
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_UNSPECIFIED)

	// Fetch calls unpack when the delta has begun to arrive.
	base := &unpackedBase{}
	unpack := func() error { return a.unpackInto(ctx, base) }
	delta, err := a.Fetch(ctx, a.deltaFrom(a.base), a.offer.GetDigest(), a.offer.GetSize(), unpack)
	defer base.close()
	if err != nil {
		if onlyTransferFailed := base.err == nil && !transfer.SpoolTooSmall(err); onlyTransferFailed {
			return "", err // a later attempt can continue the transfer
		}
		return a.handleFailedRebuild(ctx, base, err)
	}

	saved, err := a.writeLayer(ctx, base, io.NewSectionReader(delta, 0, delta.Size()))
	_ = delta.Close()
	if err != nil {
		return a.handleFailedRebuild(ctx, base, err)
	}

	a.Saved(saved)
	// A leaf is a site from which no other site fetches, so the delta need not stay in its spool.
	if a.Content.IsLeaf() {
		a.Content.Local.Store.Spool().Evict(a.offer.GetDigest())
	}
	return resultRebuilt, nil
}

// unpackedBase is the result of unpacking the base of a delta. Both fields are nil until that has been tried.
type unpackedBase struct {
	// file has the tar of the base, or its blob if the delta needs the packed form.
	file layerdelta.File
	err  error
}

// close removes the temporary file. It may be called more than once.
func (b *unpackedBase) close() {
	if b.file != nil {
		_ = b.file.Close()
		b.file = nil
	}
}

// unpackInto unpacks the attempt's base, and stores the result in base. It returns base.err.
func (a *attempt) unpackInto(ctx context.Context, base *unpackedBase) error {
	// Unpacking may take as long as the transfer of the delta, plus half of the rebuild.
	planned := timeFor(a.offer.GetSize(), a.rate()) + a.newRebuildJob().cost/2
	base.err = a.runUnlessBehind(ctx, planned, func(ctx context.Context) (err error) {
		base.file, err = a.takeBase(ctx)
		return err
	})
	return base.err
}

// handleFailedRebuild decides how to continue after apply has failed with err. Its results are those of run.
func (a *attempt) handleFailedRebuild(ctx context.Context, base *unpackedBase, err error) (result string, _ error) {
	usesVersion2 := a.libraries&layerdelta.Version2 != 0
	hasRoomOnlyForBase := errors.Is(err, layerdelta.ErrNoScratch) && base.err == nil
	switch {
	case ctx.Err() != nil && !errors.Is(err, transfer.ErrCorrupt):
		// The attempt was cancelled.
		return "", context.Cause(ctx)
	case errors.Is(err, errBehind):
		// The rebuild was slower than a download, so the rest of the layer is downloaded.
		return resultNoGain, nil
	case hasRoomOnlyForBase && usesVersion2:
		// Start again with version 1 of the format, which needs disk space only for the base.
		a.libraries &^= layerdelta.Version2
		chosen := a.base
		a.accept(candidate{}, nil /* offer */) // forget the offer, which is for version 2
		base.close()
		return a.rebuildFrom(ctx, []candidate{chosen})
	}

	a.Logger.Warn("a layer could not be rebuilt from a delta, and is fetched whole", "repository", a.Request.Repository,
		"digest", a.Request.Digest, "base", a.base.Digest, "error", err)
	return resultFailed, nil
}

// writeLayer waits for a lane, applies the delta to the base, and writes the layer to its transfer. It returns the
// number of bytes that the delta has saved.
func (a *attempt) writeLayer(ctx context.Context, base *unpackedBase, delta *io.SectionReader) (saved int64, err error) {
	// Only the delta shows that it starts from the packed base, so the tar was unpacked in vain.
	if layerdelta.NeedsPackedBase(delta) {
		base.close()
		base.file, base.err = a.unpackBase(ctx, a.base.layer, true /* packed */)
		if base.err != nil {
			return 0, base.err
		}
	}

	j := a.newRebuildJob()
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_REBUILD)

	err = a.runUnlessBehind(ctx, a.lanes.timeUntilDone(j), func(ctx context.Context) error {
		applyDelta := func(w io.Writer) error {
			opts := layerdelta.Options{Workers: workerCount(), Scratch: a.scratch.File}
			return layerdelta.Apply(ctx, base.file, delta, a.Request.Size, w, opts)
		}
		return a.lanes.run(ctx, j, func() (err error) {
			saved, err = a.Write(ctx, delta.Size(), applyDelta)
			return err
		})
	})
	return saved, err
}

// errBehind cancels a step of a rebuild that is slower than downloading the layer would be.
var errBehind = errors.New("the link is faster than the processor")

// runUnlessBehind calls step, and watches how far it lags behind a plain download. For example, if the step has
// run for 10 seconds, and the link would have carried the rebuilt bytes in 4, the lag is 6 seconds.
//
// If the lag exceeds the planned time plus the slack, and the grace period is over, runUnlessBehind cancels the
// step and returns errBehind. The bytes that were rebuilt are kept.
//
// With "delta: always", it never cancels the step.
func (a *attempt) runUnlessBehind(ctx context.Context, planned time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	began := time.Now()
	watcherDone := make(chan struct{})
	missingAtStart, _ := a.Left()

	go func() {
		defer close(watcherDone)
		for !a.alwaysPrefersDelta() && wait.Sleep(ctx, minSlack/2) {
			f := a.facts()
			lag := time.Since(began) - f.transferTime(missingAtStart-f.layerBytes)
			if lag > planned+f.slack() && f.graceLeft() == 0 {
				cancel(errBehind)
			}
		}
	}()
	defer func() {
		cancel(nil)
		// Wait for the watcher, since it reads fields of the attempt that the caller may change next.
		<-watcherDone
	}()

	err := step(ctx)
	// Corrupt content must be reported as such, even if ctx has ended meanwhile.
	if err == nil || errors.Is(err, transfer.ErrCorrupt) {
		return err
	}
	return cmp.Or(context.Cause(ctx), err)
}
