package agent

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// TestSeed: two disks fill a province and its city, while their deliveries wait for a link that is stopped. Then the link
// carries only the blob that was damaged.
func TestSeed(t *testing.T) { inWorld(t, testSeed) }

func testSeed(t *testing.T) {
	const layer, small = 256 << 10, "limits: {spool: 2MiB}\n"
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "gd-a", group: "hq/gd", extra: small},
		spec{name: "gd-b", group: "hq/gd", extra: small}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, below := sites["hq-a"], []*site{sites["gd-a"], sites["gd-b"], sites["sz-a"]}
	base, first, second, harmed := registrytest.Bytes(1, layer), registrytest.Bytes(2, layer), registrytest.Bytes(3, layer), registrytest.Bytes(4, layer)
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, base)))
	hq.stopLink("hq/gd")
	damaged := hq.push("app/db:1", registrytest.NewImage(2, harmed, first))
	split := hq.push("app/web:2", registrytest.NewImage(3, base, first, second))
	model := hq.push("app/model:1", image(3*mib, 1))
	time.Sleep(10 * time.Second)

	disk, refs := hq.exportSeed("hq/gd")
	if other, _ := sites["hq-b"].exportSeed("gd"); !maps.EqualFunc(disk, other, bytes.Equal) { // one of them asks the root
		t.Error("the members of headquarters export different content")
	}
	if diff := cmp.Diff([]string{"app/model:1", "app/web:2", "app/db:1"}, refs); diff != "" || len(disk) != 7 || disk[registry.DigestOf(base)] != nil {
		t.Fatalf("%d blobs: %s", len(disk), diff)
	}
	disk[registry.DigestOf(harmed)][layer/2]++
	delete(disk, registry.DigestOf(second))

	// One of the two members is not the carrier.
	got := sites["gd-a"].importSeed(disk)
	if len(got) != 2 || len(got[seedv1.ImportSeedResponse_KIND_IMPORTED]) != 5 ||
		!slices.Equal(got[seedv1.ImportSeedResponse_KIND_DAMAGED], []string{registry.DigestOf(harmed)}) {
		t.Errorf("the first disk: %v", got)
	}
	for _, s := range below {
		s.waitServes("app/model:1", model)
		must(t, s.checkGone("app/web:2"))
	}
	if got := sites["gd-b"].importSeed(seedDisk{registry.DigestOf(second): second}); len(got[seedv1.ImportSeedResponse_KIND_IMPORTED]) != 1 {
		t.Errorf("the second disk: %v", got)
	}
	for _, s := range below {
		s.waitServes("app/web:2", split)
		must(t, s.checkGone("app/db:1"))
	}
	left, err := sites["gd-b"].listSeed("")
	if err != nil || len(left) != 1 || len(left[0].GetBlobs()) != 1 || left[0].GetBlobs()[0].GetDigest() != registry.DigestOf(harmed) {
		t.Errorf("left for the link: %v, %v", left, err)
	}

	link := hq.world.Link("hq", "hq/gd").Forward
	before := link.Bytes()
	_, err = hq.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{})
	must(t, err)
	hq.waitDeliveredEverywhere("app/db:1", damaged)
	sites["sz-a"].waitServes("app/db:1", damaged)
	if n := link.Bytes() - before; n < layer || n > layer+chatter || before > layer+2*chatter {
		t.Errorf("the link carried %d bytes with the first image, and %d for the damaged blob; each has %d", before, n, layer)
	}
}

// TestSeed_PastStoppedImages: members and cities get the images of a disk, although more images of the same class and size
// wait for the stopped link than there are places and slots. The waiting costs the city's link little.
func TestSeed_PastStoppedImages(t *testing.T) { inWorld(t, testSeedPastStoppedImages) }

func testSeedPastStoppedImages(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz"})
	hq, disk, images := sites["hq"], seedDisk{}, map[string]string{}
	hq.stopLink("hq/gd")
	for i := range 48 {
		img, ref := image(100, 1), fmt.Sprintf("app/web-%d:1", i)
		if images[ref] = hq.push(ref, img); i >= 36 {
			for _, b := range img.Blobs {
				disk[registry.DigestOf(b)] = b
			}
		}
	}
	time.Sleep(2 * time.Minute)
	if rate := measureLinkRate(hq.world.Link("hq/gd", "hq/gd/sz"), 2*time.Minute); rate > 200 {
		t.Errorf("the link to the city carries %.0f bytes a second", rate)
	}
	sites["gd-a"].importSeed(disk)
	time.Sleep(30 * time.Second)
	for i := 36; i < 48; i++ {
		for _, name := range []string{"gd-a", "gd-b", "sz"} {
			sites[name].waitServes(fmt.Sprintf("app/web-%d:1", i), images[fmt.Sprintf("app/web-%d:1", i)])
		}
	}
	_, err := hq.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{})
	must(t, err)
	time.Sleep(30 * time.Second)
	for ref, digest := range images {
		sites["sz"].waitServes(ref, digest)
	}
}

// TestSeed_WhatIsLacking: an export has what the group or a group below it would fetch, and nothing else. An import of it
// leaves nothing to fetch.
func TestSeed_WhatIsLacking(t *testing.T) { inWorld(t, testSeedWhatIsLacking) }

func testSeedWhatIsLacking(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"},
		spec{name: "gd", group: "hq/gd", extra: "subscribe: {repositories: [app/**, prod/**, secret/**], keep: 1}\nholds: {staged: private}\n"},
		spec{name: "sz", group: "hq/gd/sz", extra: "subscribe: {repositories: [city/**], tags: {exclude: ['*-dev']}}\n"})
	hq, gd := sites["hq"], sites["gd"]
	hq.stopLink("hq/gd")
	hq.setStagedPolicy()
	_, err := hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true, Access: &catalogv1.Access{
		Grants: []*catalogv1.Grant{{Groups: []string{"hq/gd"}, Repositories: []string{"app/**", "prod/**", "city/**"}}}}})
	must(t, err)
	want := map[string]bool{}
	lacks := func(img registrytest.Image) registrytest.Image {
		for _, b := range img.Blobs {
			want[registry.DigestOf(b)] = true
		}
		return img
	}
	for _, ref := range []string{"app/web:1", "other/tool:1", "secret/key:1", "app/leak:1", "city/map:0-dev"} {
		hq.push(ref, image(100, 1))
	}
	signed, staged := lacks(image(100, 1)), lacks(image(100, 1))
	hq.push("app/web:2", signed)
	hq.pushByDigest("app/web", lacks(registrytest.NewArtifact("application/x.signature", "signed", &signed.Manifest)))
	hq.push("prod/api:1", staged)
	hq.push("city/map:1", lacks(image(100, 1))) // only the city keeps it
	hq.push("city/map:2", lacks(image(100, 1)))
	_, err = hq.publish(&adminv1.PublishRequest{Ref: "app/pinned@" + hq.pushByDigest("app/pinned", lacks(image(100, 1)))})
	must(t, err)
	time.Sleep(10 * time.Second)
	hq.purge("app/leak:1")
	time.Sleep(10 * time.Second)

	disk, refs := hq.exportSeed("hq/gd")
	if diff := cmp.Diff(slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(disk))); diff != "" {
		t.Errorf("the export has %q: -want +got\n%s", refs, diff)
	}
	gd.importSeed(disk)
	sites["sz"].importSeed(disk)
	eventually(t, "the groups lack nothing", func() error {
		if left, err := hq.listSeed("hq/gd"); err != nil || len(left) > 0 {
			return fmt.Errorf("%v, %w", left, err)
		}
		return nil
	})
	if _, err := gd.registry.StatBlob(t.Context(), "prod/api", registry.DigestOf(staged.Blobs[1])); !errors.Is(err, registry.ErrNotFound) {
		t.Errorf("staged content is not private: %v", err)
	}
	for group, words := range map[string]string{"hq/xz": "start that agent first", "hq": "is not below"} {
		_, err := hq.listSeed(group)
		must(t, checkContains(fmt.Sprint(err), words))
	}
}
