package deliver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// maxManifestBytes bounds the Content of manifests that a delivery keeps in memory. The rest is read from the
// cache when it is put.
const maxManifestBytes = 1 << 20

// gather reads all manifests under the record.
func (d *delivery) gather(ctx context.Context) (err error) {
	ctx, span := d.site.Tracer.Start(ctx, telemetry.SpanGather)
	defer func() {
		if err != nil || d.progress.askedPeers.Load() || !d.kind.isHold() {
			d.site.Tracer.EndSpan(ctx, span, d.ref, err)
		}
	}()
	targets := desired.Targets(d.progress.record)
	found := make([][]parsedManifest, len(targets))
	errs := make([]error, len(targets))
	err = wait.Each(ctx, len(targets), func(ctx context.Context, i int) (err error) {
		found[i], err = d.gatherTarget(ctx, targets[i])
		if source.InvalidContent(err) {
			errs[i] = err
			err = nil
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("gathering manifests: %w", err)
	}
	sizes := agreedBlobSizes(found)
	for i, target := range targets {
		if errs[i] == nil {
			errs[i] = d.addManifests(target.GetDigest(), found[i], sizes)
		}
		if errs[i] != nil && !d.leaveOutReferrer(target.GetDigest(), errs[i]) {
			return fmt.Errorf("gathering manifests: %w", errs[i])
		}
	}
	return nil
}

// parsedManifest is a manifest with its parsed content. The manifest's own Content may be left out.
type parsedManifest struct {
	registry.Manifest
	registry.Parsed
	size int64
}

// gatherTarget reads the manifests under one root, children before parents.
func (d *delivery) gatherTarget(ctx context.Context, target *catalogv1.Descriptor) (found []parsedManifest, err error) {
	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		return d.readManifest(ctx, target.GetDigest(), digest)
	}
	done, err := d.site.ManifestLimiter.Acquire(ctx, target.GetSize())
	if err != nil {
		return nil, err
	}
	defer done()
	err = d.site.Desired.Platforms.Walk(ctx, get, target, func(_ *registry.Descriptor, m registry.Manifest, p registry.Parsed) error {
		size := int64(len(m.Content))
		if d.manifestBytes.Add(size) > maxManifestBytes {
			d.manifestBytes.Add(-size)
			m.Content = nil
		}
		p.Annotations = nil
		found = append(found, parsedManifest{m, p, size})
		return nil
	})
	return found, err
}

// readManifest returns a manifest under a root.
func (d *delivery) readManifest(ctx context.Context, target, digest string) (registry.Manifest, error) {
	m, err := d.site.Source.Manifest(ctx, d.request(target, digest))
	if m.Fetched {
		d.progress.askedPeers.Store(true)
	}
	return m.Manifest, err
}

// manifest returns a gathered manifest with its Content.
func (d *delivery) manifest(ctx context.Context, digest string) (registry.Manifest, error) {
	if m := d.manifests[digest]; m.Content != nil {
		return m, nil
	}
	m, err := d.readManifest(ctx, d.targetOf[digest], digest)
	if err == nil && digests.Of(m.Content, digest) != digest {
		err = fmt.Errorf("manifest %s: %w", digest, registry.ErrDigest)
	}
	return m, err
}

// addManifests adds the manifests under a root to the delivery. It fails if one of them names a blob with a wrong
// size.
func (d *delivery) addManifests(target string, found []parsedManifest, sizes map[string]int64) error {
	for _, m := range found {
		for _, b := range m.Blobs {
			if size := sizes[b.GetDigest()]; size != b.GetSize() {
				has := fmt.Sprintf("other manifests name it with %d", size)
				return &causes.SizeError{Manifest: m.Digest, Blob: b.GetDigest(), Named: b.GetSize(), Has: has}
			}
		}
	}
	for _, m := range found {
		planned := reconcile.Manifest{Digest: m.Digest, Subject: m.Subject.GetDigest()}
		d.site.Registry.NoteSubject(d.ref.Repository, planned.Subject)
		for _, c := range m.Children {
			planned.Children = append(planned.Children, c.GetDigest())
		}
		for _, b := range m.Blobs {
			if _, again := d.blobSizes[b.GetDigest()]; !again {
				d.blobSizes[b.GetDigest()] = b.GetSize()
				d.targetOf[b.GetDigest()] = target
			}
			delete(d.foreign, b.GetDigest())
		}
		planned.Blobs = slices.Concat(m.Blobs, d.addForeign(target, m))
		d.manifests[m.Digest] = m.Manifest
		d.parsed[m.Digest] = planned
		d.manifestSizes[m.Digest] = m.size
		if d.targetOf[m.Digest] == "" {
			d.targetOf[m.Digest] = target
		}
	}
	return nil
}

// agreedBlobSizes returns the size of each blob that the manifests name. The first root is the image. Where manifests
// disagree, the image decides, else most of the referrers, else the smaller size.
func agreedBlobSizes(targets [][]parsedManifest) map[string]int64 {
	sizes := map[string]int64{}
	votes := map[string]map[int64]int{}
	for i, target := range targets {
		for _, m := range target {
			for _, b := range m.Blobs {
				digest := b.GetDigest()
				size := b.GetSize()
				if votes[digest] == nil {
					votes[digest] = map[int64]int{}
				}
				votes[digest][size]++
				if i == 0 {
					votes[digest][size] = math.MaxInt32
				}
			}
		}
	}
	for digest, votesBySize := range votes {
		candidates := slices.Sorted(maps.Keys(votesBySize))
		sizes[digest] = slices.MaxFunc(candidates, func(x, y int64) int { return cmp.Compare(votesBySize[x], votesBySize[y]) }) // the first of equals
	}
	return sizes
}
