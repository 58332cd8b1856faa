package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// addForeign adds the foreign layers that a manifest names, and returns them. It skips those that another
// manifest names with another size.
func (d *delivery) addForeign(target string, m parsedManifest) (all []*catalogv1.Descriptor) {
	for _, f := range m.Foreign {
		digest := f.GetDigest()
		size, again := d.blobSizes[digest]
		if again && size != f.GetSize() {
			continue
		}
		if !again {
			d.blobSizes[digest] = f.GetSize()
			d.targetOf[digest] = target
			d.foreign[digest] = true
		}
		all = append(all, f)
	}
	return all
}

// findForeign finds the foreign layers that neither the registry nor any source has. The image is shown
// without them.
func (d *delivery) findForeign(ctx context.Context) error {
	d.progress.absentForeign = map[string]bool{}
	d.progress.olderSource = nil
	for digest := range d.foreign {
		inRegistry, err := d.hasBlob(digest, d.progress.repo, cmp.Or(d.progress.otherRepo, d.progress.repo))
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
		has, err := d.site.Source.Has(ctx, d.request(d.targetOf[digest], digest))
		if err != nil && !errors.As(err, &d.progress.olderSource) {
			return fmt.Errorf("foreign layer: %w", err)
		}
		d.progress.absentForeign[digest] = !has
	}
	return nil
}

// leaveOutWrongForeign reports whether an error is about a foreign layer whose size at the sources differs
// from the one in the manifest. The delivery continues without that layer.
func (d *delivery) leaveOutWrongForeign(err error) bool {
	var size *causes.SizeError
	if !errors.As(err, &size) || !d.foreign[size.Blob] || d.progress.wrongSizeForeign[size.Blob] {
		return false
	}
	d.progress.wrongSizeForeign[size.Blob] = true
	return true
}
