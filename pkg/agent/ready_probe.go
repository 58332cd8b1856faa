package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// These probes find a master that accepts no pushes. No delivery shows that while all pushes go there.

const (
	// uploadEvery is the time between two test uploads that have the same result.
	uploadEvery = 5 * time.Second
	// uploadSize is that of a test upload. A full disk often has room for a few more bytes.
	uploadSize = 64 << 10
	// uploadFailures is how many test uploads in a row must fail.
	uploadFailures = 2
)

// probeMode asks a Harbor whether it is read-only. It also tells the monitor sooner that a registry has failed.
func (a *Agent) probeMode(ctx context.Context) {
	if a.Embedded != nil || a.Checks.State().Err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	readOnly, err := a.saysReadOnly(ctx)
	if err != nil {
		a.Logger.Debug("the registry did not answer a probe", "error", err)
		a.monitor.Recheck.Set()
		return
	}
	a.noteProbe(func(s *local.RegistryState) { s.HasReadOnlyMode = readOnly })
}

// saysReadOnly asks a Harbor for its mode. Any other registry only has to answer.
func (a *Agent) saysReadOnly(ctx context.Context) (bool, error) {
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

	last         time.Time
	failures     int  // in a row
	uploadFailed bool // the last time
}

// run makes a test upload if one is due. Without a load balancer, it does so only after a refusal.
func (p *uploadProbe) run(ctx context.Context) {
	a := p.agent
	isUnconfirmed := p.failures > 0 && p.failures < uploadFailures
	isDue := isUnconfirmed || time.Since(p.last) >= uploadEvery
	if !isDue || a.Checks.State().Err != nil {
		return
	}
	refused, diskFull := p.refusedDeliveries()
	if !refused && p.failures == 0 && !a.balancer.isAsked() {
		return
	}
	err := p.upload(ctx)
	if err == nil && p.uploadFailed {
		a.retryRefused()
	}
	p.last, p.uploadFailed = time.Now(), err != nil
	if err == nil && diskFull { // what is left is too little for images
		err = registry.ErrDiskFull
	}
	if err == nil {
		p.failures = 0
	} else {
		p.failures++
	}
	if err == nil || p.failures >= uploadFailures {
		a.noteProbe(func(s *local.RegistryState) { s.UploadErr = err })
	}
}

// upload returns an error only if the registry as a whole refuses a blob.
func (p *uploadProbe) upload(ctx context.Context) error {
	a, ref := p.agent, catalog.Ref{Repository: registry.MarkerRepository}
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

// refusedDeliveries reports whether one has failed as if the registry could store nothing, and whether for a full disk.
func (p *uploadProbe) refusedDeliveries() (refused, diskFull bool) {
	if counts, _ := p.agent.refs.Counts(); counts[refs.Failed] == 0 && p.failures == 0 {
		return false, false // a backlog may be long
	}
	pending, _ := p.agent.refs.PendingRefs()
	for ref := range pending {
		if causes.Exact(ref.GetTrouble()) == cause.RegistryDisk {
			return true, true
		}
		refused = refused || causes.SuggestsNoStorage(ref.GetTrouble())
	}
	return refused, false
}

func (a *Agent) retryRefused() {
	a.queue.Hurry()
	a.queue.Wake(queue.Registry | queue.Space)
}

// noteProbe stores the result of a probe. When the registry accepts pushes again, what has failed is retried at once.
func (a *Agent) noteProbe(change func(*local.RegistryState)) {
	accepts := false
	was := a.Checks.Update(func(s *local.RegistryState) {
		change(s)
		accepts = !s.HasReadOnlyMode && s.UploadErr == nil
		if accepts {
			s.ReadOnlySince = time.Time{}
		} else if s.ReadOnlySince.IsZero() {
			s.ReadOnlySince = a.env.Now()
		}
	})
	if accepts && !was.ReadOnlySince.IsZero() {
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
