package deliver

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// needsProof reports whether the registry must serve the image of a move before its tag changes. That holds for all
// that a rollout changes, forward or back, also at a site that learns of it after its end.
func (dr *Deliverer) needsProof(m *move) bool {
	if !dr.Registry.PullRulesMatter(m.ref) || m.observed == m.wanted.GetTarget().GetDigest() {
		return false
	}
	record, _ := dr.Desired.Record(m.ref)
	return m.isFrozenReturn || len(record.GetReleases()) > 0 || desired.ChangedBy(record) != ""
}

// proveServed puts the image into its repository without a tag, and returns an error unless a client can pull it from
// there. Only that repository can tell, since rules, signatures and allowed vulnerabilities belong to its project.
func (d *delivery) proveServed(ctx context.Context) error {
	reg := d.site.Registry
	digest := d.wanted.GetTarget().GetDigest()
	if err := d.putByDigest(ctx, digest); err != nil {
		return err
	}
	err := reg.CheckPull(ctx, d.ref, digest, digest)
	if !errors.Is(err, registry.ErrPullRule) {
		return err
	}
	refused := reg.HandleRefusal(ctx, d.ref, digest, err)
	refused.Waits = true
	refused.Next = digest
	return refused
}

// putByDigest puts a manifest without a tag. A move that waits for its proof puts none twice, since Harbor may start
// a new scan at each put.
func (d *delivery) putByDigest(ctx context.Context, digest string) error {
	isPresent := false
	if d.mustProve {
		err := d.site.Registry.Client.CheckPull(ctx, d.progress.repo, digest)
		isPresent = err == nil || errors.Is(err, registry.ErrPullRule)
	}
	if !isPresent {
		m, err := d.manifest(ctx, digest)
		if err != nil {
			return err
		}
		d.progress.wrote.Store(true)
		if err := d.site.Registry.PutManifest(ctx, d.progress.repo, digest, m); err != nil {
			return err
		}
	}
	return d.site.Store.MarkManifests(d.progress.repo, store.HasManifest, digest)
}

// noteServed stores whether the registry was seen to serve a tag that has moved. If not, the ref stays pending.
func (dr *Deliverer) noteServed(m *move) error {
	if m.removes() || m.delivery.progress.served || m.isFrozenReturn { // a tag that returns stays pending in any case
		return dr.Refs.ClearUnserved(m.ref)
	}
	return dr.Refs.SetUnserved(m.ref, m.wanted.GetRevision(), catalog.TagDigest(m.wanted), nil)
}
