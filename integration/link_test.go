package integration

import (
	"encoding/json"
	"fmt"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/time/rate"
)

const (
	mib = 1 << 20
	// piece and streams describe what one large blob has in flight: each stream loses at most the piece that
	// it is receiving.
	piece   = 256 << 10
	streams = 4
	// buffered is what the link may have carried without the receiver having added it to a piece before it
	// was killed: a buffer of the proxy (32 KiB), one of the receiver's connection (128 KiB), and what the
	// receiver's socket contains, which is more on a busy machine.
	buffered = 5 << 19
	// chatter bounds what a link carries besides blobs in such a test: heartbeats, records, manifests.
	// Measured: 4 to 15 KiB.
	chatter = 64 << 10
)

// throttle limits the rate of a link in bytes per second, for all its connections together.
func (p *proxy) throttle(bytes int) { p.pace.Store(rate.NewLimiter(rate.Limit(bytes), 64<<10)) }

// free removes the limit.
func (p *proxy) free() { p.pace.Store(nil) }

// crossing waits until a link has carried so many bytes since a count.
func (p *proxy) crossing(t testing.TB, since, bytes int64) {
	t.Helper()
	within(t, waitLimit, fmt.Sprintf("%d bytes cross the link", bytes), func() error {
		if n := p.down.Load() - since; n < bytes {
			return fmt.Errorf("%d have", n)
		}
		return nil
	})
}

func layer(t testing.TB, size int64) ggcr.Layer {
	t.Helper()
	l, err := random.Layer(size, types.OCILayer, random.WithSource(newSource()))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// with adds layers to an image.
func with(t testing.TB, img ggcr.Image, layers ...ggcr.Layer) ggcr.Image {
	t.Helper()
	img, err := mutate.AppendLayers(img, layers...)
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// quiet waits until all sites report a ref as delivered, so that nothing more is transferred for it.
func (s *site) quiet(ref, digest string) {
	s.t.Helper()
	eventually(s.t, "all sites have "+ref, func() error {
		sites := s.where(ref)
		if len(sites) == 0 {
			return fmt.Errorf("no site is known")
		}
		for _, w := range sites {
			if w.State != "delivered" || w.Digest != digest {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// framed returns how many bytes a link may carry at most for blobs of this size.
func framed(blobs int64) int64 { return blobs + blobs/256 + chatter }

func between(t testing.TB, what string, got, low, high int64) {
	t.Helper()
	t.Logf("%s: %d bytes, %+d to the least", what, got, got-low)
	if got < low || got > high {
		t.Errorf("%s: %d bytes crossed, want %d to %d", what, got, low, high)
	}
}

func TestKilledInMidBlobOnlyPiecesInFlightComeAgain_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, tt := range []struct{ name, killed, extra string }{
		{"child", "gd-a", ""},
		{"parent", "hq-a", ""},
		// Then the child limits the rate, not the link.
		{"child with a limit", "gd-a", "limits: {download: 64Mbps}\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sites := start(t, spec{name: "hq-a", group: "hq", counted: true}, spec{name: "gd-a", group: "hq/gd", extra: tt.extra})
			hq := sites["hq-a"]
			const size = 16 * mib
			if tt.extra == "" {
				hq.link.throttle(8 * mib)
			}
			before := hq.link.down.Load()
			digest := push(t, hq, "app/big:1", image(t, size, 1))
			hq.link.crossing(t, before, 6*mib)
			sites[tt.killed].kill()
			if n := hq.link.down.Load() - before; n > 12*mib {
				t.Errorf("%d bytes had crossed already: killed too late to show anything", n)
			}
			hq.link.free()
			sites[tt.killed].start()
			shows(t, sites["gd-a"], "app/big:1", digest)
			between(t, "killed "+tt.name, hq.link.down.Load()-before, size, framed(size)+streams*piece+buffered)
		})
	}
}

// rootOf returns the root of a site's group.
func rootOf(t testing.TB, sites map[string]*site, ask *site) *site {
	t.Helper()
	var root *site
	eventually(t, "the group has a root", func() error {
		out, _ := ask.ctl("member", "list", "-o", "json")
		var list struct {
			Members []struct{ Site, Role string }
		}
		if err := json.Unmarshal(out, &list); err != nil {
			return err
		}
		for _, m := range list.Members {
			if m.Role == "root" {
				root = sites[m.Site]
				return nil
			}
		}
		return fmt.Errorf("%s", out)
	})
	return root
}

func TestRootOfHeadquartersKilledDuringCascade_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true}, spec{name: "hq-b", group: "hq", counted: true}, spec{name: "hq-c", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"},
	)
	root := rootOf(t, sites, sites["hq-a"])
	var other *site
	for _, s := range root.members {
		s.link.throttle(12 * mib)
		if s != root {
			other = s
		}
	}
	digests := map[string]string{}
	for i := range 4 {
		ref := fmt.Sprintf("app/web:%d", i)
		at := other
		if i == 1 {
			at = root // no other site may have its blobs when it is killed
		}
		digests[ref] = push(t, at, ref, image(t, 2*mib, 2))
	}
	sum := func() (n int64) {
		for _, s := range root.members {
			n += s.link.down.Load()
		}
		return n
	}
	eventually(t, "the cascade is under way", func() error {
		if n := sum(); n < 8*mib {
			return fmt.Errorf("%d bytes have crossed", n)
		}
		return nil
	})
	root.kill()
	for ref, digest := range digests {
		if ref == "app/web:1" {
			continue
		}
		for _, s := range sites {
			if s != root {
				shows(t, s, ref, digest)
			}
		}
	}
	// Another push while the old root is down, so that it has to catch up.
	digests["app/web:late"] = push(t, other, "app/web:late", image(t, mib, 1))
	root.start()
	for ref, digest := range digests {
		for _, s := range sites {
			shows(t, s, ref, digest)
		}
	}
}
