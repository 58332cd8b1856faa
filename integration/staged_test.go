package integration

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// collects makes an embedded registry collect its garbage all the time.
const collects = ", gc: {interval: 300ms, grace: 500ms}"

// glance returns the digest that a site shows under a ref, or nothing, and reports whether its registry has answered.
// It makes a single request, so that it can be called often.
func (s *site) glance(ctx context.Context, ref string) (digest string, answered bool) {
	repo, tag, _ := strings.Cut(ref, ":")
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://"+s.reg+"/v2/"+repo+"/manifests/"+tag, nil)
	if err != nil {
		s.t.Error(err)
		return "", false
	}
	req.Header.Set("Accept", everyManifest)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()
	return resp.Header.Get("Docker-Content-Digest"), resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusNotFound
}

// unseen polls sites until the returned function is called. It fails the test if one shows another digest
// under a ref; empty: if one shows any.
func unseen(t testing.TB, ref, digest string, sites ...*site) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for _, s := range sites {
		wg.Go(func() {
			for ctx.Err() == nil {
				if got, answered := s.glance(ctx, ref); answered && got != digest {
					t.Errorf("%s shows %q under %s, want %q", s.name, got, ref, digest)
					return
				}
				select {
				case <-ctx.Done():
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	stop = sync.OnceFunc(func() { cancel(); wg.Wait() })
	t.Cleanup(stop)
	return stop
}

// pulled returns an image as a site shows it.
func pulled(t testing.TB, s *site, ref string) ggcr.Image {
	t.Helper()
	img, err := remote.Image(reference(t, s, ref))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// held waits until where reports that sites have the content of a ref and wait for its promotion.
func (s *site) held(ref string, sites ...string) {
	s.t.Helper()
	eventually(s.t, "the content of "+ref+" is held", func() error {
		states := map[string]whereSite{}
		for _, w := range s.where(ref) {
			states[w.Site] = w
		}
		for _, name := range sites {
			if w := states[name]; w.State != "held" || w.BytesLeft != 0 {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// collected waits until a registry has begun and completed a garbage collection.
func (s *site) collected() {
	s.t.Helper()
	for range 2 {
		last, _ := s.findMetric("fanout_registry_collection_last_timestamp_seconds")
		eventually(s.t, "a collection at "+s.name, func() error {
			if now, _ := s.findMetric("fanout_registry_collection_last_timestamp_seconds"); now <= last {
				return fmt.Errorf("the last was at %v", last)
			}
			return nil
		})
	}
}

// TestStaged_OnlyTagsMove: staged content is delivered to every site and shown at none. Only its holds
// protect it from registries that collect garbage all the time. A promotion and a rollback transfer only
// manifests and control messages over each link, however large the image is.
func TestStaged_OnlyTagsMove(t *testing.T) {
	t.Parallel()
	var province, city trunk
	sites := start(t, spec{name: "hq-a", group: "hq", laid: wired(t, &province)}, spec{name: "gd-a", group: "hq/gd", laid: wired(t, &city), keys: collects}, spec{name: "sz-a", group: "hq/gd/sz", keys: collects})
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	const size, layers = mib / 2, 2
	const ref, fresh = "prod/web:stable", "prod/web:2.0"
	// most is what may cross a link, in each direction, when a tag moves, however large its image is.
	// Measured: 2 to 10 KB.
	const most = chatter
	p := promotionAt(t, hq)
	was := push(t, hq, ref, image(t, 1<<16, 1))
	hq.quiet(ref, was)
	p.staged()
	stillOld := unseen(t, ref, was, gd, sz)
	noTag := unseen(t, fresh, "", gd, sz)
	is := push(t, hq, ref, image(t, size, layers))
	push(t, hq, fresh, pulled(t, hq, ref))
	hq.held(ref, "gd-a", "sz-a")
	hq.held(fresh, "gd-a", "sz-a")
	for _, s := range []*site{gd, sz} {
		s.collected()
		if n := stored(t, filepath.Join(s.dir, "registry")); n < size*layers {
			t.Errorf("%s has %d bytes after a collection: too few to hold the image", s.name, n)
		}
		if h := holds(t, s, "prod/web"); len(h) == 0 {
			t.Errorf("%s has no hold", s.name)
		}
	}
	crossed := func(what string, do func()) {
		t.Helper()
		links := map[string]*trunk{"hq/gd from hq": &province, "hq/gd/sz from hq/gd": &city}
		before := map[string][2]int64{}
		for name, l := range links {
			before[name] = [2]int64{l.down.Load(), l.up.Load()}
		}
		begin := time.Now()
		do()
		for name, l := range links {
			down, up := l.down.Load()-before[name][0], l.up.Load()-before[name][1]
			t.Logf("%s: %s: %d bytes down, %d up in %s", what, name, down, up, time.Since(begin).Round(time.Millisecond))
			if down > most || up > most || down == 0 || up == 0 {
				t.Errorf("%s: %d bytes down and %d up crossed %s, want some and at most %d", what, down, up, name, most)
			}
		}
	}
	crossed("promotion", func() {
		stillOld()
		p.begin(planOf("{name: city, groups: [hq/gd/sz]}", `{name: rest, groups: ["**"], soak: 1s}`), "", ref)
		p.in("succeeded", 2)
		shows(t, gd, ref, is)
		shows(t, sz, ref, is)
	})
	noTag()
	if err := gone(t, sz, fresh); err != nil {
		t.Errorf("the tag that was not promoted: %v", err)
	}
	gd.collected()
	sz.collected()
	crossed("rollback", func() {
		p.steer("rollback")
		p.in("rolled-back", 2)
		shows(t, gd, ref, was)
		shows(t, sz, ref, was)
	})
	back := p.id
	for _, s := range []*site{gd, sz} {
		s.collected() // what may be promoted again is kept
	}
	crossed("promotion after a rollback", func() {
		p.begin(planOf(`{name: all, groups: ["**"]}`), "", ref+"@"+is)
		p.in("succeeded", 1)
		shows(t, sz, ref, is)
	})

	// Each byte was transferred once, and none was there before, so promotions and rollbacks saved no
	// transfer.
	for _, s := range []*site{gd, sz} {
		if v, ok := s.findMetric(`fanout_delivery_saved_bytes_total{how="present"}`); ok && v > most {
			t.Errorf("%s says that %v bytes were present", s.name, v)
		}
	}

	// A later publish does not change a receipt.
	first := p.receipt(p.id, "delivered", is, "hq-a", "gd-a", "sz-a")
	next := push(t, hq, ref, image(t, 1<<16, 3))
	eventually(t, "the next one waits", func() error {
		for _, w := range hq.where(ref) {
			if w.Site == "sz-a" && (w.State != "held" || w.Digest != is) || w.Site == "hq-a" && w.Digest != next {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
	if again := p.receipt(p.id, "delivered", is, "hq-a", "gd-a", "sz-a"); !reflect.DeepEqual(again, first) {
		t.Errorf("the receipt was %v, and is %v", first, again)
	}
	p.receipt(back, catalog.GroupRolledBack, was, "gd-a", "sz-a")
}

// receipt returns when sites first showed a ref, as the rollout has recorded it.
func (p *promotion) receipt(id, state, digest string, sites ...string) map[string]time.Time {
	p.t.Helper()
	doc, err := asks[view.Rollout](p.hq[0], "rollout", "show", id)
	if err != nil {
		p.t.Fatal(err)
	}
	at := map[string]time.Time{}
	for _, x := range doc.Sites {
		if !slices.Contains(sites, x.Site) {
			continue
		}
		if x.State != state || x.Digest != digest || x.Want != digest || x.Time == nil || x.Time.Before(*doc.Started) || x.Time.After(time.Now()) {
			p.t.Errorf("rollout %s reports %s as %+v, want %s %s", id, x.Site, x, state, digest)
			continue
		}
		at[x.Site] = *x.Time
	}
	if len(at) != len(sites) {
		p.t.Errorf("receipts of %v, want %v", at, sites)
	}
	return at
}
