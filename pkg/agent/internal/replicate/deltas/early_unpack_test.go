package deltas

import (
	"testing"
)

func TestUnpackEarly(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		base := layerOf(s.publish("1", 1))
		a := &attempt{Site: s.Site, base: candidate{layer: base}}
		requireBase := func() {
			t.Helper()
			tar, err := a.takeBase(t.Context())
			s.must(err)
			_, err = tar.ReadAt(make([]byte, 64<<10), 0)
			s.must(err)
			s.must(tar.Close())
		}

		s.scratch.Limit = 100 << 10 // one tar fits, so a second or a forgotten one is an error
		a.earlyBase = s.unpackEarly(t.Context(), base)
		if s.unpackEarly(t.Context(), base) != nil {
			t.Error("two bases are unpacked early")
		}
		<-a.earlyBase.done
		requireBase()

		// A base that is not needed frees its space.
		a.earlyBase = s.unpackEarly(t.Context(), base)
		<-a.earlyBase.done
		a.dropEarlyBase()
		requireBase()

		// After a failure, the base is unpacked again.
		s.scratch.Limit = 0
		a.earlyBase = s.unpackEarly(t.Context(), base)
		<-a.earlyBase.done
		s.scratch.Limit = 100 << 10
		requireBase()
	})
}
