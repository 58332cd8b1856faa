package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

const keepOneOnDemand = "{groups: ['hq/*/**'], subscribe: {keep: 1}, onDemand: true}"

// demandTree has a province and a city that keep one image of each repository, and fetch the others on demand.
type demandTree struct {
	t          *testing.T
	hq, gd, sz *site
	city       []*site
}

func startDemandTree(t *testing.T, city ...spec) *demandTree {
	if len(city) == 0 {
		city = []spec{{name: "sz", group: "hq/gd/sz"}}
	}
	sites := start(t, withKeys(t, append([]spec{{name: "hq", group: "hq"}, {name: "gd", group: "hq/gd"}}, city...)...)...)
	d := &demandTree{t: t, hq: sites["hq"], gd: sites["gd"], sz: sites["sz"]}
	for _, s := range city {
		d.city = append(d.city, sites[s.name])
	}
	d.hq.waitSiteState("sz", "synced")
	d.hq.applyGroups(false, keepOneOnDemand)
	d.hq.waitDescription("hq/gd/sz", "subscribe.keep 1")
	return d
}

// whileAway pushes while the province is stopped, so that old images never reach it. Then the city sheds their records.
func (d *demandTree) whileAway(push func()) {
	d.gd.stop()
	push()
	time.Sleep(5 * time.Second)
	d.gd.start()
	time.Sleep(3 * time.Minute)
}

// pushOld pushes images as the tags 1, 2 and so on of app/web, and then a newer one.
func (d *demandTree) pushOld(images ...registrytest.Image) {
	d.whileAway(func() {
		for i, img := range append(images, image(100, 1)) {
			d.hq.push(fmt.Sprint("app/web:", i+1), img)
			time.Sleep(time.Second)
		}
	})
}

func (d *demandTree) pull(reference string) error {
	return d.sz.pull(d.t.Context(), "app/web", reference)
}

// requireRefused checks that the city serves no part of an image in a repository.
func (d *demandTree) requireRefused(repo string, img registrytest.Image) {
	d.t.Helper()
	if _, err := d.sz.registry.Manifest(d.t.Context(), repo, img.Manifest.Digest); err == nil {
		d.t.Errorf("%s has the manifest", repo)
	}
	for _, blob := range img.Blobs {
		if d.sz.readBlob(repo, blob) == nil {
			d.t.Errorf("%s has a blob", repo)
		}
	}
}

func (s *site) readBlob(repo string, blob []byte) error {
	body, err := s.registry.OpenBlob(s.t.Context(), repo, registry.DigestOf(blob), 1, -1)
	if err != nil {
		return err
	}
	defer body.Close()
	got, err := io.ReadAll(body)
	if err == nil && !slices.Equal(got, blob[1:]) {
		err = errors.New("the content is wrong")
	}
	return err
}

func TestOnDemand_OncePerLink(t *testing.T) { inWorld(t, testOnDemandOncePerLink) }

func testOnDemandOncePerLink(t *testing.T) {
	d, old := startDemandTree(t), image(mib, 2)
	d.pushOld(old, image(200, 1))
	records := d.sz.agent.Node.Catalog().Len()
	d.hq.throttleLink("hq", "gd")
	d.hq.throttleLink("gd", "sz")
	upper, lower := startLinkMeter(t, d.hq.linkTo(d.gd)), startLinkMeter(t, d.gd.linkTo(d.sz))
	var clients sync.WaitGroup
	for i := range 20 {
		clients.Go(func() {
			if err := d.pull([]string{"1", old.Manifest.Digest}[i%2]); err != nil {
				t.Error(err)
			}
		})
	}
	clients.Wait()
	upper(2*mib, 0)
	lower(2*mib, 0)
	if now := d.sz.agent.Node.Catalog().Len(); now != 1 || records != 1 {
		t.Errorf("the city had %d records, and has %d", records, now)
	}
	d.hq.waitRefStatus("app/web:1", "sz", func(s view.Site) error { return checkContains(s.State+" "+s.Reason, "unsubscribed on demand") })
	d.hq.requireWhy("app/web:1", "sz", "on demand")
	d.requireRefused("app/other", old)

	// What is cached survives a restart without a link.
	d.gd.linkTo(d.sz).Silence()
	d.sz.stop()
	d.sz.start()
	time.Sleep(time.Minute)
	began := time.Now()
	must(t, errors.Join(d.pull("1"), d.pull(old.Manifest.Digest)))
	if d.sz.pullStatus("app/web:2", "") != http.StatusServiceUnavailable || time.Since(began) > time.Second {
		t.Errorf("an image that the city lacks does not fail at once")
	}
	must(t, checkContains(fmt.Sprint(d.pull("2")), "link to headquarters is down"))
}

// Both links and the client work at the same time, also with long round trips.
func TestOnDemand_Streams(t *testing.T) { inWorld(t, testOnDemandStreams) }

func testOnDemandStreams(t *testing.T) {
	const rate, size = 20_000_000 / 8, 50_000_000
	d := startDemandTree(t)
	d.pushOld(image(size, 1))
	d.hq.linkTo(d.gd).Shape(rate, 25*time.Millisecond)
	d.gd.linkTo(d.sz).Shape(rate, 25*time.Millisecond)
	began := time.Now()
	must(t, d.pull("1"))
	ratio := time.Since(began).Seconds() / (size / rate)
	t.Logf("the pull takes %.2f times what its bytes need on one link", ratio)
	if ratio > 1.15 {
		t.Error("want at most 1.15")
	}
}

func TestOnDemand_Resumes(t *testing.T) { inWorld(t, testOnDemandResumes) }

func testOnDemandResumes(t *testing.T) {
	d := startDemandTree(t)
	d.pushOld(image(16*mib, 1))
	link := d.gd.linkTo(d.sz)
	link.Shape(512<<10, 10*time.Millisecond)
	carried := startLinkMeter(t, link)
	giveUp := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if d.sz.pull(ctx, "app/web", "1") == nil || ctx.Err() == nil {
			t.Fatal("the pull has ended early")
		}
	}
	giveUp()
	d.sz.kill()
	d.sz.start()
	time.Sleep(time.Minute)
	giveUp()
	link.Cut()
	time.Sleep(time.Minute)
	link.Heal()
	time.Sleep(time.Minute)
	giveUp()
	time.Sleep(time.Minute) // the transfer continues without its client
	link.Cut()
	must(t, d.pull("1"))
	carried(16*mib, 4*mib)
}

func TestOnDemand_DamagedCache(t *testing.T) { inWorld(t, testOnDemandDamagedCache) }

func testOnDemandDamagedCache(t *testing.T) {
	d, layer := startDemandTree(t), appLayer(1)
	d.pushOld(appImage(1))
	must(t, d.pull("1"))
	for _, damaged := range [][]byte{make([]byte, len(layer)), layer[:10]} {
		time.Sleep(2 * time.Minute)
		files, _ := filepath.Glob(d.sz.dataPath("store/spool/*/*" + digests.Hex(registry.DigestOf(layer)) + "*"))
		if len(files) != 1 {
			t.Fatal("the files of the layer are", files)
		}
		must(t, os.WriteFile(files[0], damaged, 0o600))
		must(t, d.sz.readBlob("app/web", layer))
	}
}

func TestOnDemand_LogsAnUnknownFailure(t *testing.T) { inWorld(t, testOnDemandLogsAnUnknownFailure) }

func testOnDemandLogsAnUnknownFailure(t *testing.T) {
	d := startDemandTree(t)
	d.pushOld(image(101, 1), image(102, 1))
	d.gd.linkTo(d.sz).Silence()
	for _, tag := range []string{"1", "2"} {
		d.sz.pullStatus("app/web:"+tag, "")
	}
	if n := strings.Count(d.sz.log.String(), `"WARN","msg":"can't fetch an image on demand"`); n != 1 {
		t.Errorf("got %d warnings, want 1", n)
	}
}

func TestOnDemand_Refuses(t *testing.T) { inWorld(t, testOnDemandRefuses) }

func testOnDemandRefuses(t *testing.T) {
	d := startDemandTree(t)
	hq := d.hq
	hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {tags: {include: [none]}}, onDemand: true, pull: {login: ['payroll/**']}}")
	hq.createPullAccount("nodes", "hq/**")
	hq.setStagedPolicy()
	time.Sleep(time.Minute)
	staged, private, purged, moved, stays := image(101, 1), image(102, 1), image(4*mib, 1), image(104, 1), image(105, 1)
	for ref, img := range map[string]registrytest.Image{
		"prod/web:1": staged, "payroll/app:1": private, "app/web:1": purged, "app/web:2": moved, "app/web:3": stays,
	} {
		hq.push(ref, img)
	}
	time.Sleep(3 * time.Minute)
	d.requireRefused("prod/web", staged)
	must(t, checkContains(fmt.Sprint(d.sz.pull(t.Context(), "prod/web", "1")), "not promoted yet"))
	d.sz.waitPrivateDelivery("payroll/app:1", "nodes:secret")
	d.requireRefused("payroll/app", private)
	d.requireRefused("app/web", private)

	release := hq.promote("prod/web:1", "live", everyGroup)
	release.waitPhase("succeeded", 1)
	eventually(t, "the release is served", func() error { return d.sz.pull(t.Context(), "prod/web", "live") })
	release.steer("rollback")
	d.sz.waitGone("prod/web:live")
	d.requireRefused("prod/web", staged)

	// A purge ends a running pull.
	hq.throttleLink("gd", "sz")
	pulled := make(chan error)
	go func() { pulled <- d.pull("1") }()
	time.Sleep(5 * time.Second)
	hq.purge("app/web:1")
	if <-pulled == nil {
		t.Error("the pull has outlived the purge")
	}
	hq.waitRefStatus("app/web:1", "sz", purgeIs(view.Purged))
	d.requireRefused("app/web", purged)

	// A note follows its tag, although the record is shed and the link is down by then.
	must(t, d.pull("2"))
	hq.freezeGroup("hq/gd/sz", time.Hour)
	time.Sleep(5 * time.Second)
	hq.push("app/web:2", image(106, 1))
	must(t, d.pull("3"))
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web@" + stays.Manifest.Digest}) // the freeze holds this pin back
	must(t, err)
	hq.sign("app/web", stays.Manifest, "signed")
	time.Sleep(3 * time.Minute)
	must(t, d.pull("3"))
	hq.requireWhy("app/web:2", "sz", "on demand after the freeze")
	d.gd.linkTo(d.sz).Cut()
	must(t, checkContains(fmt.Sprint(d.pull("2")), "is frozen"))
	d.requireRefused("app/web", moved)
	must(t, d.pull("3"))
}

func TestOnDemand_Limits(t *testing.T) { inWorld(t, testOnDemandLimits) }

func testOnDemandLimits(t *testing.T) {
	d := startDemandTree(t, spec{name: "sz", group: "hq/gd/sz", extra: "limits: {spool: 16MiB}\n"})
	d.pushOld(image(9*mib, 1), image(mib, 1))
	carried := startLinkMeter(t, d.gd.linkTo(d.sz))
	must(t, checkContains(fmt.Sprint(d.pull("1")), "lacks the space"))
	d.hq.stopLink("hq/gd/sz")
	must(t, checkContains(fmt.Sprint(d.pull("2")), "a budget has stopped"))
	for i := range 1500 {
		d.sz.pullStatus(fmt.Sprint("app/web:typo", i), "")
	}
	carried(0, 0)
}

// A release gets the last room on the disk, although a pull has begun to use it.
func TestOnDemand_GivesWay(t *testing.T) { inWorld(t, testOnDemandGivesWay) }

func testOnDemandGivesWay(t *testing.T) {
	hq, city, _ := startSmallCity(t, "subscribe: {tags: {exclude: [old]}}\n")
	hq.applyGroups(false, "{groups: [hq/c], onDemand: true}")
	hq.push("shop/web:old", image(releaseSize, 1))
	kept := hq.deliverReleases("shop/web:1", "shop/web:2")
	hq.throttleLink("hq-a", "c")
	pulled := make(chan error, 1)
	go func() { pulled <- city.pull(t.Context(), "shop/web", "old") }()
	time.Sleep(10 * time.Second)
	if len(pulled) > 0 {
		t.Fatal("the pull has ended early:", <-pulled)
	}
	next := hq.push("shop/web:3", image(releaseSize, 1))
	if <-pulled == nil {
		t.Error("the release has waited for the pull")
	}
	time.Sleep(time.Minute)
	city.waitServes("shop/web:3", next)
	city.waitServes("shop/web:1", kept[0].Manifest.Digest)
	must(t, checkContains(fmt.Sprint(city.pull(t.Context(), "shop/web", "old")), "lacks the space"))
}

// A load balancer spreads one pull over the members. Signatures come along, and another version comes as a delta.
func TestOnDemand_Members(t *testing.T) { inWorld(t, testOnDemandMembers) }

func testOnDemandMembers(t *testing.T) {
	d := startDemandTree(t, spec{name: "sz", group: "hq/gd/sz"}, spec{name: "sz-b", group: "hq/gd/sz"}, spec{name: "sz-c", group: "hq/gd/sz"})
	old, link := appImage(1), d.hq.throttleLink("gd", d.hq.carrierOf("hq/gd/sz", ""))
	signatureTag := catalog.SignatureTags(old.Manifest.Digest)[0]
	var signature registry.Manifest
	d.whileAway(func() {
		d.hq.push("app/web:1", old)
		d.hq.push("app/web:"+signatureTag, image(50, 1))
		signature = d.hq.sign("app/web", old.Manifest, "signed")
		time.Sleep(5 * time.Second)
		d.hq.push("app/web:2", appImage(2))
	})
	before := link.Bytes()
	for _, member := range slices.Backward(d.city) {
		must(t, member.readBlob("app/web", appLayer(1)))
		must(t, member.pull(t.Context(), "app/web", signatureTag))
		member.waitReferrers("app/web", old.Manifest, signature)
	}
	if sent := link.Bytes() - before; sent > int64(len(appLayer(1)))/5 {
		t.Errorf("%d bytes were sent for a layer of %d", sent, len(appLayer(1)))
	}
}

func TestMisses_ReachStatus(t *testing.T) { inWorld(t, testMissesReachStatus) }

func testMissesReachStatus(t *testing.T) {
	d, old := startDemandTree(t), image(200, 1)
	d.hq.applyGroups(false, "{groups: ['hq/*/**'], subscribe: {keep: 1}}")
	d.pushOld(old)
	must(t, checkContains(fmt.Sprint(d.pull(old.Manifest.Digest)), "no record of this digest"))
	must(t, checkContains(fmt.Sprint(d.gd.pull(t.Context(), "app/web", old.Manifest.Digest)), "not among those"))
	for i := range 200 { // other names must not hide them
		d.sz.pullStatus(fmt.Sprintf("library/other%d:1", i/5), "")
	}
	for range 5 {
		for _, reference := range []string{"1", old.Manifest.Digest, "typo", catalog.SignatureTags(old.Manifest.Digest)[0]} {
			_ = d.pull(reference)
		}
	}
	requireMissed := func(want ...string) {
		t.Helper()
		time.Sleep(time.Minute)
		if got := d.hq.groups()["hq/gd/sz"].GetMissedImages(); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	requireMissed("app/web:1", "app/web@"+old.Manifest.Digest)
	must(t, checkContains(d.hq.waitForProblem(cause.PullsMiss).Fix, "onDemand: true"))
	time.Sleep(15 * time.Minute)
	requireMissed()
}
