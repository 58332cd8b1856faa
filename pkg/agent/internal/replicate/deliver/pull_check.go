package deliver

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A rule of a registry can refuse pulls of an image that the registry has, for example because of a vulnerability. So
// a rollout checks that its image can be pulled before it moves the tag, and every delivery checks that afterwards.

// needsProof reports whether the registry must serve the image of a move by its digest before the tag may
// change. That is required for every change that a rollout or its rollback makes, even at a site that gets the
// change after the rollout has ended.
func (dr *Deliverer) needsProof(m *move) bool {
	if !dr.Registry.PullRulesMatter(m.ref) || m.observed == m.wanted.GetTarget().GetDigest() {
		return false
	}
	record, _ := dr.Desired.Record(m.ref)
	hasReleases := len(record.GetReleases()) > 0 // some groups get a staged or promoted image
	wasChangedByRollout := desired.ChangedBy(record) != ""
	return m.isFrozenReturn || hasReleases || wasChangedByRollout
}

// proveServed puts the image into its repository without a tag, and returns an error unless a client can pull
// it from there. A check of a hold in another repository would prove nothing, since rules, signatures and
// allowed vulnerabilities belong to the project.
func (d *delivery) proveServed(ctx context.Context) error {
	reg := d.deliverer.Registry
	digest := d.wanted.GetTarget().GetDigest()
	if err := d.putByDigest(ctx, digest); err != nil {
		return err
	}

	err := reg.CheckPull(ctx, d.ref, digest, digest)
	if !errors.Is(err, registry.ErrPullRule) {
		return err
	}

	refused := reg.HandleRefusal(ctx, d.ref, digest, err)
	// Report that the tag keeps its current image, and waits to move to this one.
	refused.Waits = true
	refused.NextDigest = digest
	return refused
}

// putByDigest puts a manifest without a tag. If the delivery must prove that its image is served, it skips a
// manifest that the registry already has, since Harbor may start a new scan at each put.
func (d *delivery) putByDigest(ctx context.Context, digest string) error {
	isPresent := false
	if d.mustProve {
		err := d.deliverer.Registry.Client.CheckPull(ctx, d.progress.repo, digest)
		isPresent = err == nil || errors.Is(err, registry.ErrPullRule)
	}

	if !isPresent {
		m, err := d.manifest(ctx, digest)
		if err != nil {
			return err
		}
		d.progress.wrote.Store(true)
		if err := d.deliverer.Registry.PutManifest(ctx, d.progress.repo, digest, m); err != nil {
			return err
		}
	}

	return d.deliverer.Store.MarkManifests(d.progress.repo, store.HasManifest, digest)
}

// noteServed stores whether the registry has served the image after its tag has moved. If it has not, the ref
// stays pending.
func (dr *Deliverer) noteServed(m *move) error {
	// A frozen tag that follows a rollback needs no such note, since its ref stays pending in any case.
	if m.removes() || m.delivery.progress.served || m.isFrozenReturn {
		return dr.Refs.ClearUnserved(m.ref)
	}
	return dr.Refs.SetUnserved(m.ref, m.wanted.GetRevision(), catalog.TagDigest(m.wanted), nil /* the reason is not known */)
}
