package local

import (
	"context"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// Harbor dates an image by its newest tag, and a tag that is put again keeps its time. So two tags take turns to give
// an image a new date. They have the form of holds, which every version of fanout leaves out of the catalog.
const (
	dateTag      = registry.HoldPrefix + "000000000001"
	otherDateTag = registry.HoldPrefix + "000000000002"
)

// IsDateTag reports whether a tag is one of those that Redate puts.
func IsDateTag(tag string) bool { return tag == dateTag || tag == otherDateTag }

// Redate makes an image the most recently pushed one of its repository. The image never loses its date in between.
func (r *Registry) Redate(ctx context.Context, repo string, m registry.Manifest) error {
	next, last := dateTag, otherDateTag
	if shown, err := r.Observe(ctx, catalog.Ref{Repository: repo, Tag: next}); err != nil {
		return err
	} else if shown != "" {
		next, last = last, next
	}
	if err := r.PutManifest(ctx, repo, next, m); err != nil {
		return err
	}
	return unlessMissing(r.DeleteTag(ctx, repo, last))
}
