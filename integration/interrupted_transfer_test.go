package integration

import (
	"fmt"
	"testing"
)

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
			hq.link.waitCarried(t, before, 6*mib)
			sites[tt.killed].kill()
			if n := hq.link.down.Load() - before; n > 12*mib {
				t.Errorf("%d bytes had crossed already: killed too late to show anything", n)
			}
			hq.link.unthrottle()
			sites[tt.killed].start()
			waitServes(t, sites["gd-a"], "app/big:1", digest)
			requireBytesBetween(t, "killed "+tt.name, hq.link.down.Load()-before, size, maxLinkBytes(size)+streams*piece+buffered)
		})
	}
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
				waitServes(t, s, ref, digest)
			}
		}
	}
	// Another push while the old root is down, so that it has to catch up.
	digests["app/web:late"] = push(t, other, "app/web:late", image(t, mib, 1))
	root.start()
	for ref, digest := range digests {
		for _, s := range sites {
			waitServes(t, s, ref, digest)
		}
	}
}
