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

// These probes find a registry that answers, but can store nothing. A refused delivery does not prove that, and a master
// has no deliveries while all pushes go there.

const (
	// uploadInterval is the time between two test uploads that have the same result.
	uploadInterval = 5 * time.Second
	// uploadSize is that of a test upload. A full disk often has room for a few more bytes.
	uploadSize = 64 << 10
	// requiredUploadFailures is how many test uploads in a row must fail.
	requiredUploadFailures = 2
	// uploadRetryDelay is the time after the first of them.
	uploadRetryDelay = time.Second
)

// probeReadOnlyMode asks a Harbor whether it is read-only. It also tells the monitor sooner that a registry has failed.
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

// queryReadOnlyMode asks a Harbor for its mode. Any other registry only has to answer.
func (a *Agent) queryReadOnlyMode(ctx context.Context) (bool, error) {
	harbor, err := a.webhooks.Harbor()
	if harbor == nil || err != nil {
		return false, a.Registry.Ping(ctx)
	}
	return harbor.ReadOnly(ctx)
}

// uploadProbe uploads to the agent's own repository, since a refused delivery may say something only about its image or
// its project.
type uploadProbe struct {
	agent *Agent

	lastProbeAt      time.Time
	failures         int  // in a row
	lastUploadFailed bool // the last time
}

// isUnconfirmed reports whether the registry has failed, but not yet often enough.
func (p *uploadProbe) isUnconfirmed() bool {
	return p.failures > 0 && p.failures < requiredUploadFailures
}

// due returns a channel that fires when run must be called again. It returns nil if only a refusal can make that necessary.
func (p *uploadProbe) due() <-chan time.Time {
	switch {
	case p.isUnconfirmed():
		return time.After(uploadRetryDelay)
	case p.failures > 0:
		return time.After(uploadInterval)
	case time.Since(p.lastProbeAt) < uploadInterval: // a refusal may have come too soon
		return time.After(uploadInterval - time.Since(p.lastProbeAt))
	}
	return nil
}

// run makes a test upload if one is due. Without a load balancer, it does so only after a refusal.
func (p *uploadProbe) run(ctx context.Context) {
	a := p.agent
	isDue := p.isUnconfirmed() || time.Since(p.lastProbeAt) >= uploadInterval
	if !isDue || a.Checks.State().Err != nil {
		return
	}
	refusal := p.strongestEvidence()
	if refusal == noRefusal && p.failures == 0 && !a.balancer.isBeingChecked() {
		return
	}

	err := p.check(ctx, refusal)
	p.lastProbeAt = time.Now()
	if err == nil {
		p.failures = 0
	} else {
		p.failures++
	}
	if !p.isUnconfirmed() {
		a.noteProbe(func(s *local.RegistryState) { s.UploadErr = err })
	}
}

// check returns why the registry can store nothing, or nil.
func (p *uploadProbe) check(ctx context.Context, refusal evidence) error {
	if refusal == rateLimited {
		return registry.ErrTooMany // a test upload would use up what the limit allows next
	}

	err := p.upload(ctx)
	if err == nil && p.lastUploadFailed {
		p.agent.retryRefused()
	}
	p.lastUploadFailed = err != nil
	if err == nil && refusal == diskFull {
		return registry.ErrDiskFull // what is left is too little for images
	}
	return err
}

// upload returns an error only if the registry as a whole refuses a blob.
func (p *uploadProbe) upload(ctx context.Context) error {
	a := p.agent
	ref := catalog.Ref{Repository: registry.MarkerRepository}
	if a.Embedded != nil && a.space.Check(uploadSize) != nil { // the agent's own upload could still use the reserve
		return registry.ErrDiskFull
	}
	ctx, cancel := context.WithTimeout(ctx, local.CheckEvery)
	defer cancel()
	blob := make(local.InMemory, uploadSize)
	_, err := a.Registry.PushBlob(ctx, ref.Repository, registry.DigestOf(blob), blob)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("test upload: %w", registry.ErrHangs)
	}
	if err == nil || !causes.SuggestsNoStorage(a.explainer.Explain(ref, err)) {
		return nil
	}
	return err
}

// evidence is what the failed deliveries suggest about the registry. A higher one says more.
type evidence int

const (
	noRefusal          evidence = iota
	unexplainedRefusal          // only a test upload can tell whether it concerns all images
	diskFull
	rateLimited // and the registry has accepted nothing of that image since
)

// strongestEvidence returns the highest evidence among the pending refs.
func (p *uploadProbe) strongestEvidence() evidence {
	if counts, _ := p.agent.refs.Counts(); counts[refs.Failed] == 0 && p.failures == 0 {
		return noRefusal // a backlog may be long
	}

	strongest := noRefusal
	pending, _ := p.agent.refs.PendingRefs()
	for ref := range pending {
		switch exact := causes.Exact(ref.GetTrouble()); {
		case exact == cause.RateLimited && ref.GetRefused():
			return rateLimited
		case exact == cause.RegistryDisk && p.isTooFull(ref):
			strongest = diskFull
		case causes.SuggestsNoStorage(ref.GetTrouble()):
			strongest = max(strongest, unexplainedRefusal)
		}
	}
	return strongest
}

// isTooFull reports whether a ref that the registry had no space for speaks for all images. It does not once a smaller image
// has fitted. A master must still leave its clients to another one, which has room for all their pushes.
func (p *uploadProbe) isTooFull(ref *treev1.PendingRef) bool {
	a := p.agent
	return a.desired.HasOtherMaster() || !a.refs.HasStoredSince(ref.GetSince().AsTime())
}

func (a *Agent) retryRefused() {
	a.queue.Hurry()
	a.queue.Wake(queue.Registry | queue.Space)
}

// noteProbe stores the result of a probe. When the registry accepts pushes again, what has failed is retried at once.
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
	if acceptsPushes == previous.ReadOnlySince.IsZero() {
		return
	}
	a.reportDue.Set()
	wasLimited := errors.Is(previous.UploadErr, registry.ErrTooMany) // the queue then adds one image at a time
	if acceptsPushes && !wasLimited {
		a.retryRefused()
	}
}

// whyNoPushes says why a registry with ReadOnlySince accepts none.
func (a *Agent) whyNoPushes() *sentence.Sentence {
	err := a.Checks.State().UploadErr
	if err == nil || causes.SuggestsReadOnly(a.explainer.Explain(catalog.Ref{}, err)) {
		return sentence.New("master-read-only", "the registry is read-only; turn that mode off")
	}
	if errors.Is(err, registry.ErrDiskFull) {
		return sentence.New("master-disk-full", "the disk of the registry is full; free space there")
	}
	return sentence.New("master-stores-nothing", "the registry can store nothing; check its storage and its log")
}
