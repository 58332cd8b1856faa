package sim

import (
	"math/rand/v2"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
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

// pin reports whether it has pinned an image.
func (s *sim) pin(img *image) bool {
	f, began := s.ref(img.pinName()), time.Now()
	o := s.expect(f, img.top.Digest, s.audience(f)...)
	mayRefuse := func() bool { return o.overlapped || s.mayBeGone(img, began) }
	return s.carryOut(o, "pin "+img.String(), mayRefuse,
		send(s.hq(), all((*process).Publish), &adminv1.PublishRequest{Ref: f.argument()}))
}
