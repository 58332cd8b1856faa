package deliver

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// rollbackArrival is how long a rollout's change of a record may take to reach a site, if it is to count as a step of
// that rollout although it leaves no release.
const rollbackArrival = 10 * time.Minute

// checkOrder returns a *refs.Wait if the tag must wait for older ones. A tag that a rollout moves never waits, and neither
// does one that only gets referrers.
func (d *delivery) checkOrder(ctx context.Context) error {
	dr, digest := d.site, d.rec.GetTarget().GetDigest()
	if !d.inOrder || d.ours == digest {
		return nil
	}
	st, err := dr.Refs.Stored(d.ref)
	raw, _ := dr.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(raw, dr.Config.Group, d.ours)
	justChanged := desired.ChangedBy(raw) != "" && time.Since(raw.GetPublishedAt().AsTime()) < rollbackArrival
	again := st.Base == digest
	if err != nil || !again && (rollout != "" || justChanged) {
		return err
	}
	return dr.Refs.CheckOrder(d.ref, again)
}

// keepNewestLast dates the newest release of a repository again after an older tag was put, so that a rule for the
// most recently pushed images keeps it. Only Harbor dates images by their tags, and a site with such rules accepts
// deletions. A failure does not fail the delivery, since a deleted newest release is put back.
func (d *delivery) keepNewestLast(ctx context.Context) {
	dr, repo := d.site, d.ref.Repository
	accepts := dr.Desired.Catalog().Settings().GetDrift().GetDeleted() == "accept"
	if dr.Config.Registry.Type != "harbor" || !accepts || !catalog.IsRelease(d.ref.Tag) {
		return
	}
	newest := dr.Refs.Overtaken(repo, d.rec.GetTarget().GetDigest())
	if newest == "" {
		return
	}
	done, err := dr.dating.Lock(ctx, repo)
	if err != nil {
		return
	}
	defer done()
	m, err := dr.Source.Manifest(ctx, transfer.Request{Repository: repo, Root: newest, Digest: newest})
	if err == nil {
		err = dr.Registry.Redate(ctx, repo, m.Manifest)
	}
	if err != nil {
		dr.Logger.Warn("the newest release is no longer the most recently pushed image", "repository", repo,
			"digest", newest, "error", err)
	}
}
