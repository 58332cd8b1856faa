package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// A foreign layer is a layer whose manifest names a URL to download it from, as in Windows images. A registry need
// not have it. A site gets the foreign layers that its sources have, and serves the image without the others.

// addForeign adds the foreign layers of a manifest to the delivery, and returns them. It skips a layer that an
// earlier manifest has listed with another size. target is the digest of the image or referrer that contains
// the manifest.
func (d *delivery) addForeign(target string, m parsedManifest) (layers []*catalogv1.Descriptor) {
	for _, layer := range m.Foreign {
		digest := layer.GetDigest()
		size, isKnown := d.blobSizes[digest]
		if isKnown && size != layer.GetSize() {
			continue
		}

		if !isKnown {
			d.blobSizes[digest] = layer.GetSize()
			d.targetOf[digest] = target
			d.foreign[digest] = true
		}
		layers = append(layers, layer)
	}
	return layers
}

// findForeign sets progress.absentForeign to the foreign layers that neither the registry nor any source has.
// The image is delivered without them.
func (d *delivery) findForeign(ctx context.Context) error {
	d.progress.absentForeign = map[string]bool{}
	d.progress.olderSourceErr = nil

	// A layer may also be mounted from the image's other location, if there is one.
	mountRepo := cmp.Or(d.progress.otherRepo, d.progress.repo)
	for digest := range d.foreign {
		inRegistry, err := d.isBlobRecorded(digest, d.progress.repo, mountRepo)
		if err != nil {
			return err
		}
		if inRegistry {
			continue
		}

		if d.progress.wrongSizeForeign[digest] {
			d.progress.absentForeign[digest] = true
			continue
		}

		has, err := d.deliverer.Source.Has(ctx, d.request(d.targetOf[digest], digest))
		// A source may be too old for foreign layers. That does not fail the delivery. The error is kept, so that
		// it can be reported later.
		isSourceTooOld := errors.As(err, &d.progress.olderSourceErr)
		if err != nil && !isSourceTooOld {
			return fmt.Errorf("foreign layer: %w", err)
		}
		d.progress.absentForeign[digest] = !has
	}
	return nil
}

// leaveOutWrongForeign marks a foreign layer so that the next plan leaves it out, if err says that its size at
// the sources differs from the size in the manifest. leftOut is false for any other error, and for a layer that
// is already marked.
func (d *delivery) leaveOutWrongForeign(err error) (leftOut bool) {
	var sizeErr *causes.SizeError
	if !errors.As(err, &sizeErr) || !d.foreign[sizeErr.Blob] || d.progress.wrongSizeForeign[sizeErr.Blob] {
		return false
	}
	d.progress.wrongSizeForeign[sizeErr.Blob] = true
	return true
}
