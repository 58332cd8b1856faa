package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The probes in this file detect a registry that responds, but can store nothing. One asks a Harbor for its
// read-only mode, and the other makes a test upload. If either finds a problem, the registry "counts as
// read-only", even if the real reason is a full disk or a rate limit.
//
// Deliveries are not enough to detect this. A refused delivery may concern only its own image, and a master (a
// registry of headquarters) has no deliveries at all while it receives all pushes itself.

const (
	// uploadInterval is the time between two test uploads while their result stays the same.
	uploadInterval = 5 * time.Second
	// uploadSize is the size of a test upload in bytes. It is not tiny, because a full disk often has room for
	// a few more bytes.
	uploadSize = 64 << 10
	// requiredUploadFailures is how many test uploads in a row must fail before the registry counts as
	// read-only.
	requiredUploadFailures = 2
	// uploadRetryDelay is the time between the first failed test upload and the next one.
	uploadRetryDelay = time.Second
)

// probeReadOnlyMode asks a Harbor whether it is in read-only mode, and stores the answer. If the registry does
// not respond, it triggers the registry's regular health check (a.monitor), which then detects the outage
// sooner. It does nothing for an embedded registry, or if that check is already failing.
func (a *Agent) probeReadOnlyMode(ctx context.Context) {
	if a.Embedded != nil || a.Checks.State().Err != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	readOnly, err := a.queryReadOnlyMode(ctx)
	if err != nil {
		a.Logger.Debug("the registry did not answer a probe", "error", err)
		a.monitor.Recheck.Set()
		return
	}

	a.noteProbe(func(s *local.RegistryState) { s.HasReadOnlyMode = readOnly })
}

// queryReadOnlyMode reports whether the registry is a Harbor in read-only mode. Any other registry is only
// pinged.
func (a *Agent) queryReadOnlyMode(ctx context.Context) (bool, error) {
	harbor, err := a.webhooks.Harbor()
	if harbor == nil || err != nil {
		return false, a.Registry.Ping(ctx)
	}
	return harbor.ReadOnly(ctx)
}

// uploadProbe tests whether the registry can store content. It uploads a blob to the repository of the agent's
// marker image, because a refused delivery may concern only one image or one project.
//
// One probe combines such a test upload with the evidence from failed deliveries. A success counts at once,
// and a failure only when further failures have confirmed it.
type uploadProbe struct {
	agent *Agent

	lastProbeAt time.Time
	// failures is the number of consecutive probes that have failed.
	failures int
	// lastUploadFailed is true if the last test upload has failed. A probe can also fail for other reasons.
	lastUploadFailed bool
}

// awaitsConfirmation reports whether the probe has failed, but not yet often enough to confirm the failure.
func (p *uploadProbe) awaitsConfirmation() bool {
	return p.failures > 0 && p.failures < requiredUploadFailures
}

// due returns a channel that fires when run must be called again. It returns a nil channel, which never fires, if
// run is needed only after the next refused delivery.
func (p *uploadProbe) due() <-chan time.Time {
	switch {
	case p.awaitsConfirmation():
		return time.After(uploadRetryDelay)
	case p.failures > 0:
		return time.After(uploadInterval)
	case time.Since(p.lastProbeAt) < uploadInterval:
		// run skips the probe for a delivery that is refused within uploadInterval of the last probe. So call
		// run once more when that interval ends.
		return time.After(uploadInterval - time.Since(p.lastProbeAt))
	}
	return nil
}

// run probes the registry if a probe is due and needed, and stores a confirmed result. It does nothing while
// the registry's own health check fails.
func (p *uploadProbe) run(ctx context.Context) {
	a := p.agent
	isDue := p.awaitsConfirmation() || time.Since(p.lastProbeAt) >= uploadInterval
	if !isDue || a.Checks.State().Err != nil {
		return
	}

	// Probes are needed after a refused delivery, and then until one succeeds. They are always needed while a
	// load balancer sends health checks to this agent.
	refusal := p.strongestEvidence()
	isNeeded := refusal != noRefusal || p.failures > 0 || a.balancer.isBeingChecked()
	if !isNeeded {
		return
	}

	err := p.check(ctx, refusal)
	p.lastProbeAt = time.Now()
	if err == nil {
		p.failures = 0
	} else {
		p.failures++
	}
	if p.awaitsConfirmation() {
		return
	}
	a.noteProbe(func(s *local.RegistryState) { s.UploadErr = err })
}

// check returns why the registry can store nothing, or nil if it can store content. refusal is the evidence
// from the failed deliveries. If a test upload succeeds after a failed one, check also retries the refused
// deliveries.
func (p *uploadProbe) check(ctx context.Context, refusal evidence) error {
	if refusal == rateLimited {
		// Make no test upload, since it would use up the next request that the rate limit allows.
		return registry.ErrTooMany
	}

	if err := p.upload(ctx); err != nil {
		p.lastUploadFailed = true
		return err
	}
	if p.lastUploadFailed {
		p.agent.retryRefused()
		p.lastUploadFailed = false
	}

	if refusal == diskFull {
		// The test blob fits, but the remaining space is too small for images.
		return registry.ErrDiskFull
	}
	return nil
}

// upload makes one test upload. It returns an error only if the failure suggests that the registry as a whole
// can store nothing.
func (p *uploadProbe) upload(ctx context.Context) error {
	a := p.agent
	ref := catalog.Ref{Repository: registry.MarkerRepository}
	// The disk is checked first, because the agent's own upload could still succeed by using the reserved
	// space.
	if a.Embedded != nil && a.space.Check(uploadSize) != nil {
		return registry.ErrDiskFull
	}

	ctx, cancel := context.WithTimeout(ctx, local.CheckEvery)
	defer cancel()
	blob := make(local.InMemory, uploadSize)
	_, err := a.Registry.PushBlob(ctx, ref.Repository, registry.DigestOf(blob), blob)

	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("test upload: %w", registry.ErrHangs)
	}
	if err != nil && causes.SuggestsNoStorage(a.explainer.Explain(ref, err)) {
		return err
	}
	return nil
}

// evidence describes what the failed deliveries suggest about the registry. A higher value is stronger
// evidence.
type evidence int

const (
	// noRefusal means that no failed delivery suggests a problem with the storage.
	noRefusal evidence = iota
	// unexplainedRefusal means that only a test upload can show whether a refusal concerns all images.
	unexplainedRefusal
	// diskFull means that the registry had no space for an image.
	diskFull
	// rateLimited means that the registry's rate limit has refused an image, and that the registry has accepted
	// no content of that image since then.
	rateLimited
)

// strongestEvidence returns the strongest evidence among the pending refs, which the site has yet to deliver.
// GetTrouble of such a ref explains why it is not delivered.
func (p *uploadProbe) strongestEvidence() evidence {
	// The backlog may be long, so it is read only if something has failed.
	counts, _ := p.agent.refs.Counts()
	if counts[refs.Failed] == 0 && p.failures == 0 {
		return noRefusal
	}

	strongest := noRefusal
	pending, _ := p.agent.refs.PendingRefs()
	for ref := range pending {
		exactCause := causes.Exact(ref.GetTrouble())
		switch {
		case exactCause == cause.RateLimited && ref.GetRefused():
			return rateLimited
		case exactCause == cause.RegistryDisk && p.isTooFull(ref):
			strongest = diskFull
		case causes.SuggestsNoStorage(ref.GetTrouble()):
			strongest = max(strongest, unexplainedRefusal)
		}
	}
	return strongest
}

// isTooFull reports whether the registry counts as full for all images, given a ref for which it had no space.
//   - With another master, it always counts as full, so that its clients go to a master with room for all pushes.
//   - Otherwise, it counts as full only until it has stored another image.
func (p *uploadProbe) isTooFull(ref *treev1.PendingRef) bool {
	a := p.agent
	return a.desired.HasOtherMaster() || !a.refs.HasStoredSince(ref.GetSince().AsTime())
}

// retryRefused immediately retries the deliveries that the registry has refused.
func (a *Agent) retryRefused() {
	a.queue.Hurry()
	a.queue.Wake(queue.Registry | queue.Space)
}

// noteProbe stores the result of a probe by applying change to the state of the registry. If the registry now
// accepts pushes again, the refused deliveries are retried immediately.
func (a *Agent) noteProbe(change func(*local.RegistryState)) {
	acceptsPushes := false
	previous := a.Checks.Update(func(s *local.RegistryState) {
		change(s)
		acceptsPushes = !s.HasReadOnlyMode && s.UploadErr == nil
		if acceptsPushes {
			s.ReadOnlySince = time.Time{}
		} else if s.ReadOnlySince.IsZero() {
			s.ReadOnlySince = a.env.Now()
		}
	})

	acceptedBefore := previous.ReadOnlySince.IsZero()
	if acceptsPushes == acceptedBefore {
		return
	}

	a.reportDue.Set()
	// The deliveries are not retried after a rate limit, because the queue itself then resumes them, one image
	// at a time.
	wasLimited := errors.Is(previous.UploadErr, registry.ErrTooMany)
	if acceptsPushes && !wasLimited {
		a.retryRefused()
	}
}

// whyNoPushes returns why the registry accepts no pushes. Call it only if the registry counts as read-only.
func (a *Agent) whyNoPushes() *sentence.Sentence {
	// Without an error of a test upload, the registry itself has reported its read-only mode.
	err := a.Checks.State().UploadErr
	var noRef catalog.Ref // the error concerns the whole registry
	if err == nil || causes.SuggestsReadOnly(a.explainer.Explain(noRef, err)) {
		return sentence.New("master-read-only", "the registry is read-only; turn that mode off")
	}
	if errors.Is(err, registry.ErrDiskFull) {
		return sentence.New("master-disk-full", "the disk of the registry is full; free space there")
	}
	return sentence.New("master-stores-nothing", "the registry can store nothing; check its storage and its log")
}
