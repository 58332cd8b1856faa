package agent

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// registryProbe tells a load balancer sooner than the monitor that the registry has failed, and that it is read-only.
type registryProbe struct {
	agent *Agent

	uploadedAt    time.Time // of the last test upload
	uploadRefused bool
}

// run probes the registry once.
func (p *registryProbe) run(ctx context.Context) {
	a := p.agent
	if a.Embedded != nil || a.Checks.State().Err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	readOnly, err := p.saysReadOnly(ctx)
	if err != nil {
		a.Logger.Debug("the registry did not answer a probe", "error", err)
		a.monitor.Recheck.Set()
		return
	}
	p.setReadOnly(readOnly || p.refusesUploads(ctx))
}

// saysReadOnly asks a Harbor for its mode, since no delivery shows that while all pushes go there. Any other registry
// only has to answer.
func (p *registryProbe) saysReadOnly(ctx context.Context) (bool, error) {
	harbor, err := p.agent.webhooks.Harbor()
	if harbor == nil || err != nil {
		return false, p.agent.Registry.Ping(ctx)
	}
	return harbor.ReadOnly(ctx)
}

// refusesUploads reports whether a delivery was refused as if the registry were read-only, and a test upload to the
// agent's own repository, too. The delivery alone may say something only about its image.
func (p *registryProbe) refusesUploads(ctx context.Context) bool {
	if !p.hasRefusedDelivery() {
		return false
	}
	if time.Since(p.uploadedAt) >= local.CheckEvery {
		ref := catalog.Ref{Repository: registry.MarkerRepository}
		digest := registry.DigestOf([]byte(local.EmptyLayer))
		_, err := p.agent.Registry.PushBlob(ctx, ref.Repository, digest, local.InMemory(local.EmptyLayer))
		p.uploadedAt = time.Now()
		p.uploadRefused = err != nil && causes.SuggestsReadOnly(p.agent.explainer.Explain(ref, err))
	}
	return p.uploadRefused
}

func (p *registryProbe) hasRefusedDelivery() bool {
	pending, _ := p.agent.refs.PendingRefs()
	for ref := range pending {
		if ref.GetRefused() && causes.SuggestsReadOnly(ref.GetTrouble()) {
			return true
		}
	}
	return false
}

func (p *registryProbe) setReadOnly(readOnly bool) {
	a := p.agent
	was := a.Checks.Update(func(s *local.RegistryState) {
		if !readOnly {
			s.ReadOnlySince = time.Time{}
		} else if s.ReadOnlySince.IsZero() {
			s.ReadOnlySince = a.env.Now()
		}
	})
	if !readOnly && !was.ReadOnlySince.IsZero() {
		a.queue.Wake(queue.Registry)
	}
}
