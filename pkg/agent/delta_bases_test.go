package agent

import (
	"archive/zip"
	"bytes"
	"compress/flate"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	deltaAlways = "delta: always\n"
	wholeBytes  = `fanout_transfer_link_bytes_total{reason="blob"}`
)

// TestDelta_FirstFill: of many versions in two repositories, one crosses each link whole. The agents know nothing of
// their links yet.
func TestDelta_FirstFill(t *testing.T) { inWorld(t, testDeltaFirstFill) }

func testDeltaFirstFill(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
	hq, below := sites["hq"], []*site{sites["gd"], sites["sz"]}
	hq.throttleLink("hq", "hq/gd")
	hq.throttleLink("hq/gd", "hq/gd/sz")
	hq.world.Link("hq", "hq/gd").Cut()
	layer, digests := registrytest.Bytes(1, 2*mib), map[string]string{}
	for v := range 10 {
		layer = slices.Insert(layer, v*100_000, registrytest.Bytes(uint64(v+2), 10_000)...)
		ref := fmt.Sprintf("app/web%d:%d", v%2, v)
		digests[ref] = hq.push(ref, registrytest.NewImage(1, slices.Clone(layer)))
	}
	time.Sleep(5 * time.Second)
	ways := []interface{ Bytes() int64 }{hq.world.Link("hq", "hq/gd").Forward, hq.world.Link("hq/gd", "hq/gd/sz").Forward}
	hq.world.Link("hq", "hq/gd").Heal()
	for i, s := range below {
		for ref, digest := range digests {
			s.waitServes(ref, digest)
		}
		if n := ways[i].Bytes(); n > 2*int64(len(layer)) {
			t.Errorf("%d bytes came to %s, which rebuilt %v layers of %d", n, s.name, sumMetric(layersRebuilt, s), len(layer))
		}
	}
}

// TestDelta_Bases: whatever a site has that is alike serves as a base.
func TestDelta_Bases(t *testing.T) {
	system, unrelated := registrytest.Bytes(1, mib), registrytest.Bytes(2, mib/4)
	old, next := registrytest.NewImage(1, system), registrytest.NewImage(2, append([]byte("new"), system[:mib/4]...))
	for name, c := range map[string]struct {
		settings string
		before   func(hq, gd *site)
		whole    bool
	}{
		"another repository, after a restart": {before: func(hq, gd *site) {
			hq.waitDeliveredEverywhere("base/os:1", hq.push("base/os:1", old))
			hq.waitDeliveredEverywhere("prod/web:1", hq.push("prod/web:1", registrytest.NewImage(3, unrelated)))
			gd.kill()
			gd.start()
		}},
		"another layer than the one at its position": {before: func(hq, _ *site) {
			hq.waitDeliveredEverywhere("prod/web:1", hq.push("prod/web:1", registrytest.NewImage(3, system, unrelated)))
		}},
		"a staged image under a private hold": {settings: "holds: {staged: private}\n", before: func(hq, gd *site) {
			hq.setStagedPolicy()
			hq.push("prod/db:1", old)
			hq.waitRefStatus("prod/db:1", "gd", inState("held"))
		}},
		"an image that was never published": {before: func(hq, gd *site) {
			hq.pushByDigest("prod/web", old)
			gd.push("prod/web:old", old)
		}},
		"another repository, which the registry had already": {before: func(hq, gd *site) {
			img := registrytest.NewImage(3, system[:mib/3])
			gd.push("prod/db:1", img)
			hq.waitDeliveredEverywhere("prod/db:1", hq.push("prod/db:1", img))
		}},
		"another repository, from a disk": {before: func(hq, gd *site) {
			hq.stopLink("hq/gd")
			digest := hq.push("base/os:1", registrytest.NewImage(3, system[:mib/3]))
			time.Sleep(5 * time.Second)
			disk, _ := hq.exportSeed("hq/gd")
			gd.importSeed(disk)
			hq.applyBudget("{groups: [hq/gd], link: [{rate: 1Gbps}]}", gd)
			gd.waitServes("base/os:1", digest)
		}},
		"a layer that a purged image has shared": {before: func(hq, _ *site) {
			hq.waitDeliveredEverywhere("base/leak:1", hq.push("base/leak:1", registrytest.NewImage(3, system, unrelated)))
			hq.waitDeliveredEverywhere("base/os:1", hq.push("base/os:1", old))
			hq.purge("base/leak:1")
		}},
		"a purged image is none": {whole: true, before: func(hq, _ *site) {
			hq.waitDeliveredEverywhere("prod/web:1", hq.push("prod/web:1", old))
			hq.purge("prod/web:1")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq", extra: c.settings}, spec{name: "gd", group: "hq/gd", extra: deltaAlways + c.settings})
				hq, gd := sites["hq"], sites["gd"]
				c.before(hq, gd)
				time.Sleep(10 * time.Second)
				before := sumMetric(wholeBytes, gd)
				hq.push("prod/web:2", next)
				eventually(t, "the layer is there", func() error {
					if !gd.storesImage(next) {
						return fs.ErrNotExist
					}
					return nil
				})
				if time.Sleep(time.Second); (sumMetric(wholeBytes, gd)-before > mib/8) != c.whole {
					t.Errorf("%v bytes came whole, and %v layers were rebuilt", sumMetric(wholeBytes, gd)-before, sumMetric(layersRebuilt, gd))
				}
			})
		})
	}
}

// TestDelta_UrgentStopsWaiting: a layer that waits for its base stops that when it becomes urgent.
func TestDelta_UrgentStopsWaiting(t *testing.T) { inWorld(t, testDeltaUrgentStopsWaiting) }

func testDeltaUrgentStopsWaiting(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
	hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, 2*mib)
	time.Sleep(5 * time.Second)
	hq.applyBudget("{groups: [hq/gd], link: [{rate: 100kbps}], urgentExceeds: true}", gd)
	hq.push("app/web:1", registrytest.NewImage(1, old))
	time.Sleep(5 * time.Second)
	digest := hq.push("app/web:2", registrytest.NewImage(2, append([]byte("new"), old...)))
	time.Sleep(10 * time.Second)
	hq.requireWhy("app/web:2", "gd", "waiting for a base")
	began := time.Now()
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:2", Urgent: true})
	must(t, err)
	if gd.waitServes("app/web:2", digest); time.Since(began) > 10*time.Second {
		t.Errorf("the urgent image took %v", time.Since(began))
	}
}

// TestDelta_OneLargeStream: "auto" waits for the delta of a layer in which no compressed byte is the same. A site without
// the space to unpack it gets version 1.
func TestDelta_OneLargeStream(t *testing.T) { inWorld(t, testDeltaOneLargeStream) }

func testDeltaOneLargeStream(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq", fake: true}, spec{name: "gd", group: "hq/gd", extra: "limits: {download: 40Mbps}\n"},
		spec{name: "hn", group: "hq/hn", extra: deltaAlways + "limits: {deltaScratch: 1MiB}\n"})
	hq, gd, hn := sites["hq"], sites["gd"], sites["hn"]
	hq.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
			time.Sleep(time.Second)
		}
		return false
	}})
	for version := 1; version <= 2; version++ {
		ref := fmt.Sprint("app/web:", version)
		digest := hq.push(ref, registrytest.NewImage(1, append(jarLayer(version), registrytest.Bytes(2, mib/8)...)))
		_, err := hq.publish(&adminv1.PublishRequest{Ref: ref})
		must(t, err)
		hq.waitDeliveredEverywhere(ref, digest)
	}
	const deltaBytes = `fanout_transfer_link_bytes_total{reason="delta"}`
	onlyUnpackingHelps := sumMetric(deltaBytes, gd) <= 5000 && sumMetric(deltaBytes, hn) > 100_000
	if sumMetric(layersRebuilt, gd, hn) != 2 || !onlyUnpackingHelps || sumMetric(wholeBytes, gd) > sumMetric(wholeBytes, hn) {
		t.Errorf("%v layers were rebuilt, from %v and %v bytes", sumMetric(layersRebuilt, gd, hn), sumMetric(deltaBytes, gd), sumMetric(deltaBytes, hn))
	}
}

// TestDelta_OutdatedDisk: a disk has the build before the current one, and the link carries only the difference.
func TestDelta_OutdatedDisk(t *testing.T) { inWorld(t, testDeltaOutdatedDisk) }

func testDeltaOutdatedDisk(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: deltaAlways})
	hq, gd, old := sites["hq"], sites["gd"], appImage(1)
	hq.stopLink("hq/gd")
	hq.push("app/web:1", old)
	time.Sleep(5 * time.Second)
	disk, _ := hq.exportSeed("hq/gd")
	disk[old.Manifest.Digest] = old.Manifest.Content
	digest := hq.push("app/web:1", appImage(2))
	time.Sleep(5 * time.Second)
	gd.importSeed(disk)
	hq.applyBudget("{groups: [hq/gd], link: [{rate: 1Mbps}]}", gd)
	if gd.waitServes("app/web:1", digest); sumMetric(layersRebuilt, gd) != 1 {
		t.Errorf("%v bytes came whole", sumMetric(wholeBytes, gd))
	}
}

// jarLayer returns a version of a layer that is a jar. Its large entry changes at the start.
func jarLayer(version int) []byte {
	var jar bytes.Buffer
	w := zip.NewWriter(&jar)
	// At other levels, the encoder would store a text without matches as it is.
	w.RegisterCompressor(zip.Deflate, func(out io.Writer) (io.WriteCloser, error) { return flate.NewWriter(out, flate.HuffmanOnly) })
	f, _ := w.Create("data")
	fmt.Fprintf(f, "%s %s", strings.Repeat("v", version), textWithoutMatches(mib/2))
	_ = w.Close()
	return jar.Bytes()
}

// textWithoutMatches returns letters in which no four occur twice in the same order. All encoders write the same tokens
// for them. So the recipe is as small as that of a real jar, although fanout has no model of the encoder of archive/zip.
func textWithoutMatches(size int) []byte {
	text := []byte("text")
	seen := map[[4]byte]bool{}
	for _, random := range registrytest.Bytes(1, size) {
		longer := append(text, 'A'+random%50)
		last := [4]byte(longer[len(longer)-4:])
		if !seen[last] {
			seen[last] = true
			text = longer
		}
	}
	return text
}

// TestDelta_CrashInRebuild: a site crashes while it applies a delta with opened streams. It leaves no files behind,
// and fetches the delta only once. The image has its digest, so its signature holds.
func TestDelta_CrashInRebuild(t *testing.T) { inWorld(t, testDeltaCrashInRebuild) }

func testDeltaCrashInRebuild(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true, extra: deltaAlways + "limits: {spool: 1MiB}\n"})
	hq, gd := sites["hq"], sites["gd"]
	layer := func(version int) []byte { return append(jarLayer(version), registrytest.Bytes(2, 3*mib)...) }
	gd.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, layer(1))))
	time.Sleep(time.Second)
	// The layer passes through the small spool, so its rebuild stops when the upload does.
	repair := gd.faulty.AddFault(harbortest.Fault{Hang: true, Match: func(r *http.Request) bool {
		return r.Method != http.MethodGet && r.Method != http.MethodHead && r.ContentLength > 100_000
	}})
	img, down := registrytest.NewImage(2, layer(2)), hq.linkTo(gd).Forward
	before := down.Bytes()
	hq.push("app/web:2", img)
	signature := hq.sign("app/web", img.Manifest, "signed")
	time.Sleep(5 * time.Second)
	hq.requireWhy("app/web:2", "gd", "it is being rebuilt from a delta")
	gd.kill()
	repair()
	gd.start()
	gd.waitServes("app/web:2", img.Manifest.Digest)
	gd.waitReferrers("app/web", img.Manifest, signature)
	left, _ := filepath.Glob(filepath.Join(gd.dir, "data/delta-*"))
	if n := down.Bytes() - before; n > 2*chatter || len(left) > 0 || sumMetric(layersFailed, gd) > 0 {
		t.Errorf("the link carried %d bytes, and these files are left: %v", n, left)
	}
}

// TestDelta_CountsBytes: on a slow link, a push waits for a delta that takes longer than its layer would. The site knows
// its link after a restart, and its figures count the delta.
func TestDelta_CountsBytes(t *testing.T) { inWorld(t, testDeltaCountsBytes) }

func testDeltaCountsBytes(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq", fake: true}, spec{name: "gd", group: "hq/gd"})
	hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, 4*mib)
	hq.linkTo(gd).Shape(20e6/8, 10*time.Millisecond)
	publish := func(ref string, layer []byte) string {
		digest := hq.push(ref, registrytest.NewImage(1, layer))
		_, err := hq.publish(&adminv1.PublishRequest{Ref: ref})
		must(t, err)
		return digest
	}
	gd.waitServes("app/web:1", publish("app/web:1", old))
	time.Sleep(2 * time.Minute)
	gd.kill()
	gd.start()
	hq.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, registry.DigestOf(old)) {
			time.Sleep(8 * time.Second)
		}
		return false
	}})
	digest := publish("app/web:2", append([]byte("new"), old...))
	time.Sleep(13 * time.Second)
	hq.requireWhy("app/web:2", "gd", "a delta is being made")
	hq.waitRefStatus("app/web:2", "gd", func(w view.Site) error {
		if w.BytesLeft == 0 || w.BytesLeft > mib/4 {
			return fmt.Errorf("%d bytes are left", w.BytesLeft)
		}
		return nil
	})
	if gd.waitServes("app/web:2", digest); sumMetric(wholeBytes, gd) > 1000 {
		t.Errorf("%v bytes came whole", sumMetric(wholeBytes, gd))
	}

	hq.stopLink("hq/gd")
	publish("app/web:3", append([]byte("newer"), old...))
	publish("app/web:4", registrytest.Bytes(2, mib))
	time.Sleep(5 * time.Second)
	if n := gd.agent.links.OwnLink(false).GetBacklog()[0].GetBytes(); n <= mib || n > mib+mib/4 {
		t.Errorf("the backlog of an update and of a new layer is %d bytes", n)
	}
}

// TestDelta_MadeAhead: headquarters makes a delta when it publishes the image, once several groups use deltas.
func TestDelta_MadeAhead(t *testing.T) { inWorld(t, testDeltaMadeAhead) }

func testDeltaMadeAhead(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: deltaAlways},
		spec{name: "hn", group: "hq/hn", extra: deltaAlways})
	hq, below := sites["hq"], []*site{sites["gd"], sites["hn"]}
	for version := 1; version <= 2; version++ {
		ref := fmt.Sprint("app/web:", version)
		hq.waitDeliveredEverywhere(ref, hq.push(ref, appImage(version)))
	}
	for _, s := range below {
		s.kill()
	}
	digest := hq.push("app/web:3", appImage(3))
	if time.Sleep(5 * time.Second); sumMetric(deltasMade, hq) != 2 {
		t.Errorf("headquarters has made %v deltas before anybody asked for the second", sumMetric(deltasMade, hq))
	}
	for _, s := range below {
		s.start()
		s.waitServes("app/web:3", digest)
	}
	if sumMetric(deltasMade, hq) != 2 || sumMetric(layersRebuilt, below...) != 2 {
		t.Errorf("%v deltas were made, and %v layers rebuilt", sumMetric(deltasMade, hq), sumMetric(layersRebuilt, below...))
	}
}
