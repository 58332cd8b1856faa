package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// pinImage pins an image. Each registry shows a pin as a tag, so all checks of tags apply.
func pinImage(s *sim, r *rand.Rand) action {
	ends, after, what := r.IntN(2) == 0, between(r, 0, time.Minute), "pin an image"
	if ends {
		what += ", and unpublish the pin after " + after.String()
	}
	return s.onImage(r, what, s.mostlyTagged(r), func(img *image) {
		if !s.pin(img) {
			return
		}
		unpinned := s.touch(img, verbPin)
		if ends {
			s.sleep(after)
			s.unpublish(s.ref(img.pinName()))
			unpinned()
		}
	})
}

// observePin takes the signatures of a pinned image out of the model if headquarters can't know them. s.mu is held.
func (s *sim) observePin(pin *catalogv1.Record) {
	for _, target := range catalog.Content(pin) {
		img := s.images[target.Descriptor.GetDigest()]
		if img == nil || len(img.signed) == 0 || len(target.Referrers) > 0 {
			continue
		}
		listsReferrers := func(f *ref) bool {
			return slices.ContainsFunc(catalog.Images(f.record), func(t catalog.Target) bool {
				return t.Descriptor.GetDigest() == img.top.Digest && len(t.Referrers) > 0
			})
		}
		hasImage := func(t *site) bool { return t.lacks(img) == nil }
		isKnown := slices.ContainsFunc(s.allRefs(), listsReferrers) || slices.ContainsFunc(withRegistry(s.hq().sites), hasImage)
		if s.excused(pinUnsigned, !isKnown) {
			img.dropSignatures()
		}
	}
}

// pin reports whether it has pinned an image.
func (s *sim) pin(img *image) bool {
	f, began := s.ref(img.pinName()), time.Now()
	o := s.expect(f, img.top.Digest, s.audience(f)...)
	mayRefuse := func() bool { return o.overlapped || s.mayBeGone(img, began) }
	return s.carryOut(o, "pin "+img.String(), mayRefuse,
		send(s.hq(), all((*process).Publish), &adminv1.PublishRequest{Ref: f.argument()}))
}
