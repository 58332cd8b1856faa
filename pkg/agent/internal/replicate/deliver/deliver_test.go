package deliver

import (
	"bytes"
	"errors"
	"net/http"
	"slices"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// before calls f before the registry handles a request for a tag.
func (s *site) before(method, tag string, f func()) {
	s.registry.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		if r.Method == method && r.URL.Path == "/v2/app/manifests/"+tag {
			f()
		}
		return false
	}})
}

func TestDeliver_PutsTheTagLast(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		wanted, img := s.publish("v1")
		digest, puts := img.Manifest.Digest, 0
		s.before(http.MethodPut, "v1", func() {
			puts++
			for i, b := range img.Blobs {
				if got, _ := s.registry.Content("app", registry.DigestOf(b)); !bytes.Equal(got, b) {
					t.Errorf("the tag is put before blob %d", i)
				}
			}
			if st := s.stored("v1"); st.Intent != digest || st.Base != "" {
				t.Errorf("the tag is put while the store has %+v, want only the intent", st)
			}
		})
		s.wantError(s.Deliver(t.Context(), wanted, ""), nil)
		s.wantTags(map[string]string{"v1": digest})
		st := s.stored("v1")
		if puts != 1 || st.Base != digest || st.Intent != "" || s.Refs.Pending(catalog.RefOf(wanted)) != nil {
			t.Errorf("the tag was put %d times, and the store has %+v; want it delivered once", puts, st)
		}
		size := int64(len(img.Blobs[0]) + layerSize)
		if r := st.Receipt; r == nil || r.Digest != digest || r.Bytes != size || !slices.Equal(r.Sources, []string{"map"}) {
			t.Errorf("the receipt is %+v, want %d bytes from the map", r, size)
		}
	})
}

func TestDeliver_FailingSourceMovesNoTag(t *testing.T) {
	for name, fail := range map[string]func(s *mapSource, manifest, layer string){
		"no manifest": func(s *mapSource, manifest, _ string) { delete(s.content, manifest) },
		"no layer":    func(s *mapSource, _, layer string) { delete(s.content, layer) },
		"the layer does not arrive": func(s *mapSource, _, _ string) {
			s.open = func(b *mapBlob) (source.Blob, error) {
				b.err = transfer.ErrNotFound
				return b, nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(t *testing.T, s *site) {
				old := s.show("v1")
				wanted, img := s.publish("v1")
				fail(s.source, img.Manifest.Digest, registry.DigestOf(img.Blobs[1]))
				s.wantError(s.Deliver(t.Context(), wanted, old), transfer.ErrNotFound)
				s.wantTags(map[string]string{"v1": old})
				if st := s.stored("v1"); st.Base != old || st.Intent != "" {
					t.Errorf("the store has %+v, want the old image and no intent", st)
				}
			})
		})
	}
}

func TestDeliver_LargeBlobPassesThroughWindow(t *testing.T) {
	for _, from := range []string{"Open", "Wait"} {
		t.Run("error from "+from, func(t *testing.T) {
			atSite(t, func(t *testing.T, s *site) {
				s.source.open = func(window *mapBlob) (source.Blob, error) {
					window.room = layerSize / 4
					err := &source.TooLargeError{Window: window, Err: errors.New("the spool is too small")}
					if from == "Open" {
						return nil, err
					}
					b := s.source.newBlob(window.content)
					b.err = err
					return b, nil
				}
				wanted, img := s.publish("v1")
				s.wantError(s.Deliver(t.Context(), wanted, ""), nil)
				s.wantTags(map[string]string{"v1": img.Manifest.Digest})
				if got, _ := s.registry.Content("app", registry.DigestOf(img.Blobs[1])); !bytes.Equal(got, img.Blobs[1]) {
					t.Errorf("the registry has %d bytes that are not the layer", len(got))
				}
				if left, err := s.Store.Values(UploadKeys); err != nil || len(left) > 0 {
					t.Errorf("the store still has upload sessions: %q, %v", left, err)
				}
			})
		})
	}
}

func TestChangedTagStays(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		old, pushed := s.show("v1"), s.show("other")
		s.source.open = func(b *mapBlob) (source.Blob, error) {
			s.registry.SetTag("app", "v1", pushed)
			return b, nil
		}
		wanted, _ := s.publish("v1")
		s.wantError(s.Deliver(t.Context(), wanted, old), causes.ErrChanged)
		s.wantError(s.Remove(t.Context(), deleted("v1"), old, time.Now()), causes.ErrChanged)
		s.wantTags(map[string]string{"v1": pushed, "other": pushed})
		if st := s.stored("v1"); st.Base != old || st.Intent != "" {
			t.Errorf("the store has %+v, want the old image and no intent", st)
		}
	})
}

func TestRemove_HoldsTheContentFirst(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		old, held := s.show("v1"), ""
		s.before(http.MethodDelete, "v1", func() { held = s.registry.Tag("app", local.HoldTag(old)) })
		s.wantError(s.Remove(t.Context(), deleted("v1"), old, time.Now()), nil)
		s.wantTags(nil)
		if held != old {
			t.Errorf("when the tag was deleted, the hold showed %q, want %s", held, old)
		}
		if has, err := s.Registry.HasHold("app", old); !has || s.stored("v1").Base != "" {
			t.Errorf("the store has the hold: %t, %v; and the tag: %+v", has, err, s.stored("v1"))
		}
	})
}

// tagSet is a set of moves: the tags "moved" and "last" get other images, "added" is new, and "removed" goes.
type tagSet struct {
	*site
	records  []*catalogv1.Record
	from, to map[string]string // digests by tag
}

func newTagSet(s *site) *tagSet {
	set := &tagSet{site: s, to: map[string]string{},
		from: map[string]string{"moved": s.show("moved"), "last": s.show("last"), "removed": s.show("removed")}}
	for _, tag := range []string{"moved", "added", "last"} {
		wanted, img := s.publish(tag)
		set.records, set.to[tag] = append(set.records, wanted), img.Manifest.Digest
	}
	set.records = append(set.records, deleted("removed"))
	return set
}

func (s *tagSet) move() error {
	return s.moveSet(s.t.Context(), "r1", s.records, func(wanted *catalogv1.Record) (*move, error) {
		return s.newMove(wanted, s.from[wanted.GetTag()], time.Now()), nil
	})
}

// want checks that the registry and the store both have these digests.
func (s *tagSet) want(digests map[string]string) {
	s.t.Helper()
	s.wantTags(digests)
	for _, wanted := range s.records {
		if tag := wanted.GetTag(); s.stored(tag).Base != digests[tag] {
			s.t.Errorf("the store has %+v for %s, want %q", s.stored(tag), tag, digests[tag])
		}
	}
}

func TestMoveSet_RefusedTagPutsOthersBack(t *testing.T) {
	atSite(t, func(t *testing.T, s *site) {
		set := newTagSet(s)
		accept := s.registry.AddFault(harbortest.Fault{
			Match: harbortest.On(http.MethodPut, "/manifests/last"), Status: http.StatusForbidden, Code: "DENIED",
		})
		moves := map[string]int{}
		s.registry.OnMove(func(ref, _ string) { moves[ref]++ })
		// The second attempt tries the refused tag first, so the others do not move again.
		for range 2 {
			s.wantError(set.move(), registry.ErrDenied)
			set.want(set.from)
			if moves["app:moved"] != 2 || moves["app:added"] != 2 || moves["app:removed"] != 2 {
				t.Errorf("the tags moved %v times, want once forward and once back", moves)
			}
		}
		accept()
		s.wantError(set.move(), nil)
		set.want(set.to)
	})
}

// TestMoveSet_AnotherWorkerWasFaster: a tag that already shows what it should is no failure of its set.
func TestMoveSet_AnotherWorkerWasFaster(t *testing.T) {
	for name, faster := range map[string]func(*tagSet) error{
		"moved": func(s *tagSet) error { return s.Deliver(s.t.Context(), s.records[0], s.from["moved"]) },
		"removed": func(s *tagSet) error {
			return s.Remove(s.t.Context(), deleted("removed"), s.from["removed"], time.Now())
		},
	} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(_ *testing.T, s *site) {
				set := newTagSet(s)
				s.wantError(faster(set), nil)
				s.wantError(set.move(), nil)
				set.want(set.to)
			})
		})
	}
}
