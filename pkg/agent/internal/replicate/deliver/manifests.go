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

// maxManifestBytes limits the total size of the manifests that a delivery keeps in memory. Further manifests
// are read from the cache again when they are put.
const maxManifestBytes = 1 << 20

// gather reads all manifests of the record's image and referrers, and fills the contents of the delivery. It
// leaves out an invalid referrer, but fails if the image itself is invalid.
func (d *delivery) gather(ctx context.Context) (err error) {
	ctx, span := d.deliverer.Tracer.Start(ctx, telemetry.SpanGather)
	defer func() {
		// Holds are checked often, so their span is dropped if all manifests were already at this site.
		if err != nil || d.progress.askedPeers.Load() || !d.kind.isHold() {
			d.deliverer.Tracer.EndSpan(ctx, span, d.ref, err)
		}
	}()

	// The first target is the image, and the others are its referrers.
	targets := desired.Targets(d.progress.record)
	found, whyInvalid, err := d.gatherTargets(ctx, targets)
	if err != nil {
		return fmt.Errorf("gathering manifests: %w", err)
	}

	sizes := agreedBlobSizes(found)
	for i, target := range targets {
		targetErr := whyInvalid[i]
		if targetErr == nil {
			targetErr = d.addManifests(target.GetDigest(), found[i], sizes)
		}
		// An invalid referrer is only left out. leaveOutReferrer refuses that for the image itself.
		if targetErr != nil && !d.leaveOutReferrer(target.GetDigest(), targetErr) {
			return fmt.Errorf("gathering manifests: %w", targetErr)
		}
	}
	return nil
}

// gatherTargets reads the manifests of several targets concurrently, and returns them in the order of targets.
// Invalid content does not cancel the other reads. Its error is returned in whyInvalid, at the target's index.
func (d *delivery) gatherTargets(
	ctx context.Context, targets []*catalogv1.Descriptor,
) (found [][]parsedManifest, whyInvalid []error, err error) {
	found = make([][]parsedManifest, len(targets))
	whyInvalid = make([]error, len(targets))
	err = wait.Each(ctx, len(targets), func(ctx context.Context, i int) error {
		manifests, err := d.gatherTarget(ctx, targets[i])
		found[i] = manifests
		if source.InvalidContent(err) {
			whyInvalid[i] = err
			return nil
		}
		return err
	})
	return found, whyInvalid, err
}

// parsedManifest is a manifest together with its parsed form. Its Content may be nil to save memory.
type parsedManifest struct {
	registry.Manifest
	registry.Parsed
	size int64 // the size of the manifest in bytes, even if Content is nil
}

// gatherTarget reads the manifests of one image or referrer, and returns children before their parents.
func (d *delivery) gatherTarget(ctx context.Context, target *catalogv1.Descriptor) (found []parsedManifest, err error) {
	done, err := d.deliverer.ManifestLimiter.Acquire(ctx, target.GetSize())
	if err != nil {
		return nil, err
	}
	defer done()

	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		return d.readManifest(ctx, target.GetDigest(), digest)
	}
	collect := func(_ *registry.Descriptor, m registry.Manifest, p registry.Parsed) error {
		// Keep the content in memory only as long as all targets together stay within the limit.
		size := int64(len(m.Content))
		total := d.manifestBytes.Add(size)
		if total > maxManifestBytes {
			d.manifestBytes.Add(-size)
			m.Content = nil
		}

		// The annotations are dropped, too, since a delivery does not use them.
		p.Annotations = nil
		found = append(found, parsedManifest{m, p, size})
		return nil
	}

	err = d.deliverer.Desired.Platforms.Walk(ctx, get, target, collect)
	return found, err
}

// readManifest reads a manifest from the source. target is the digest of the image or referrer that contains
// it.
func (d *delivery) readManifest(ctx context.Context, target, digest string) (registry.Manifest, error) {
	m, err := d.deliverer.Source.Manifest(ctx, d.request(target, digest))
	if m.Fetched {
		d.progress.askedPeers.Store(true)
	}
	return m.Manifest, err
}

// manifest returns a gathered manifest with its Content. If the Content was not kept in memory, it reads and
// verifies the manifest again.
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

// addManifests adds the manifests of one image or referrer, and their blobs, to the contents of the delivery.
// sizes is the result of agreedBlobSizes. If a manifest lists a blob with another size, addManifests adds
// nothing and returns a *causes.SizeError.
func (d *delivery) addManifests(target string, found []parsedManifest, sizes map[string]int64) error {
	for _, m := range found {
		for _, b := range m.Blobs {
			if size := sizes[b.GetDigest()]; size != b.GetSize() {
				sizeDetail := fmt.Sprintf("other manifests name it with %d", size)
				return &causes.SizeError{Manifest: m.Digest, Blob: b.GetDigest(), DeclaredSize: b.GetSize(), SizeDetail: sizeDetail}
			}
		}
	}

	for _, m := range found {
		planned := reconcile.Manifest{Digest: m.Digest, Subject: m.Subject.GetDigest()}
		d.deliverer.Registry.NoteSubject(d.ref.Repository, planned.Subject)
		for _, c := range m.Children {
			planned.Children = append(planned.Children, c.GetDigest())
		}

		for _, b := range m.Blobs {
			if _, isKnown := d.blobSizes[b.GetDigest()]; !isKnown {
				d.blobSizes[b.GetDigest()] = b.GetSize()
				d.targetOf[b.GetDigest()] = target
			}
			// A blob is required if any manifest lists it as an ordinary layer.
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

// agreedBlobSizes returns one size for each blob that the manifests list. targets[0] contains the manifests of
// the image, and the other elements contain the manifests of its referrers.
//
// Manifests can disagree about a size, so they vote. The image always wins. Among the referrers, the most
// frequent size wins, and in a tie the smaller one.
func agreedBlobSizes(targets [][]parsedManifest) map[string]int64 {
	votes := map[string]map[int64]int{} // by digest, and then by size
	for i, target := range targets {
		for _, m := range target {
			for _, b := range m.Blobs {
				digest := b.GetDigest()
				size := b.GetSize()
				if votes[digest] == nil {
					votes[digest] = map[int64]int{}
				}
				if isImage := i == 0; isImage {
					votes[digest][size] = math.MaxInt32 // more than all referrers together
				} else {
					votes[digest][size]++
				}
			}
		}
	}

	sizes := map[string]int64{}
	for digest, votesBySize := range votes {
		candidates := slices.Sorted(maps.Keys(votesBySize))
		// MaxFunc returns the first of equal elements, which is the smallest size.
		sizes[digest] = slices.MaxFunc(candidates, func(x, y int64) int {
			return cmp.Compare(votesBySize[x], votesBySize[y])
		})
	}
	return sizes
}
