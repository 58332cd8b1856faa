package agent

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// busyRate is that of a busy link, in bytes per second.
const busyRate = 128 << 10

// pushBuilds fills a link of busyRate for more than five minutes. It returns the digests of the builds' layers.
func (d *demandTree) pushBuilds() (layers []string) {
	for i := range 40 {
		build := image(mib, 1)
		d.hq.push(fmt.Sprintf("ci/app%d:1", i), build)
		layers = append(layers, registry.DigestOf(build.Blobs[len(build.Blobs)-1]))
	}
	return layers
}

// receivedBytes returns how many bytes of the builds' layers the site has, in its registry or in its spool.
func (s *site) receivedBytes(layers []string) (n int64) {
	for i, layer := range layers {
		if _, err := s.agent.Registry.Manifest(s.t.Context(), fmt.Sprint("ci/app", i), "1"); err == nil {
			n += mib
			continue
		}
		status, _ := s.agent.Store.Spool().Stat(layer)
		n += status.Received
	}
	return n
}

// arrivedBuilds counts those of pushBuilds at the city, without asking as a client.
func (d *demandTree) arrivedBuilds() (n int) {
	for i := range 40 {
		if _, err := d.sz.agent.Registry.Manifest(d.t.Context(), fmt.Sprint("ci/app", i), "1"); err == nil {
			n++
		}
	}
	return n
}

func TestOnDemand_GoesBeforePushes(t *testing.T) {
	for _, busy := range []string{"upper", "lower"} {
		t.Run(busy, func(t *testing.T) { inWorld(t, func(t *testing.T) { testPullGoesBeforePushes(t, busy) }) })
	}
}

func testPullGoesBeforePushes(t *testing.T, busy string) {
	const size = 12 * mib
	d := startDemandTree(t)
	d.pushOld(image(size, 1))
	sender, receiver := d.gd, d.sz
	if busy == "upper" {
		sender, receiver = d.hq, d.gd
	}
	sender.linkTo(receiver).Shape(busyRate, 10*time.Millisecond)
	layers := d.pushBuilds()
	time.Sleep(5 * time.Second)

	began := time.Now()
	before := receiver.receivedBytes(layers)
	pulled := make(chan error, 1)
	go func() { pulled <- d.pull("1") }()
	time.Sleep(30 * time.Second)
	d.hq.requireWhy("app/web:1", "sz", "a client waits")
	must(t, <-pulled)

	// The share of the pushes is counted in bytes, because several builds may be unfinished when the pull ends.
	ratio := time.Since(began).Seconds() / (size / busyRate)
	pushed := receiver.receivedBytes(layers) - before
	t.Logf("the pull takes %.2f times what its bytes need, and %d KiB of builds arrive meanwhile", ratio, pushed>>10)
	if ratio > 1.6 || pushed < 3*mib {
		t.Error("want three quarters of the link for the pull, and one for the pushes")
	}
}

func TestOnDemand_SpoolFullOfPushes(t *testing.T) { inWorld(t, testOnDemandSpoolFullOfPushes) }

func testOnDemandSpoolFullOfPushes(t *testing.T) {
	d := startDemandTree(t, spec{name: "sz", group: "hq/gd/sz", extra: "limits: {spool: 16MiB}\n"})
	d.pushOld(image(4*mib, 1))
	d.gd.linkTo(d.sz).Shape(busyRate, 10*time.Millisecond)
	for i := range 12 {
		d.hq.push(fmt.Sprintf("ci/app%d:1", i), image(3*mib, 1))
	}
	time.Sleep(40 * time.Second)
	must(t, d.pull("1"))
	if builds := d.arrivedBuilds(); builds > 5 {
		t.Errorf("the pull has waited for %d pushes", builds)
	}
}

func TestOnDemand_RaisesAKeptImage(t *testing.T) { inWorld(t, testOnDemandRaisesAKeptImage) }

func testOnDemandRaisesAKeptImage(t *testing.T) {
	d, newest := startDemandTree(t), image(3*mib, 1)
	d.hq.applyGroups(false, "{groups: ['hq/*/**'], onDemand: true}")
	d.hq.linkTo(d.gd).Shape(busyRate, 10*time.Millisecond)
	d.whileAway(func() {
		d.pushBuilds()
		d.hq.push("app/web:1", image(6*mib, 1)) // older tags are put first, unless a client waits
		time.Sleep(2 * time.Second)
		d.hq.push("app/web:2", newest)
		d.hq.push("app/web:"+catalog.SignatureTags(newest.Manifest.Digest)[0], image(50, 1))
	})
	must(t, checkContains(fmt.Sprint(d.pull("2")), "on its way"))
	time.Sleep(15 * time.Second)
	d.hq.requireWhy("app/web:2", "sz", "a client waits")
	time.Sleep(30 * time.Second)
	must(t, d.pull("2"))
}

func TestOnDemand_PollersLeaveQuestions(t *testing.T) { inWorld(t, testOnDemandPollersLeaveQuestions) }

func testOnDemandPollersLeaveQuestions(t *testing.T) {
	d := startDemandTree(t)
	var images []registrytest.Image
	for i := range 30 {
		images = append(images, image(200+i, 1))
	}
	d.pushOld(images...)
	for round := range 10 {
		d.sz.waitServes("other/app:1", d.hq.push("other/app:1", image(300+round, 1)))
		for tag := 1; tag <= 25; tag++ {
			if code := d.sz.pullStatus(fmt.Sprint("app/web:", tag), ""); code != http.StatusOK {
				t.Fatalf("round %d, tag %d: status %d", round, tag, code)
			}
		}
	}
	for tag := 26; tag <= 30; tag++ {
		must(t, d.pull(fmt.Sprint(tag)))
	}
}

// The image has its base from a kept one, and no signature.
func TestOnDemand_AgainWithoutALink(t *testing.T) { inWorld(t, testOnDemandAgainWithoutALink) }

func testOnDemandAgainWithoutALink(t *testing.T) {
	d, base, own := startDemandTree(t), registrytest.Bytes(1, mib+7), registrytest.Bytes(2, 1000)
	old := registrytest.NewImage(1, base, own)
	d.whileAway(func() {
		d.hq.push("app/web:1", old)
		time.Sleep(2 * time.Second)
		d.hq.push("app/web:2", registrytest.NewImage(2, base))
	})
	attached := catalog.SignatureTags(old.Manifest.Digest)
	absent, later, neverAsked := "app/web:"+attached[0], "app/web:"+attached[1], "app/web:"+attached[2]
	must(t, d.pull("1"))
	d.sz.pullStatus(absent, "")
	d.sz.pullStatus(later, "")
	d.hq.push(later, image(50, 1))
	d.sz.waitServes("app/web:3", d.hq.push("app/web:3", registrytest.NewImage(3, own)))
	time.Sleep(3 * time.Minute)
	for _, layer := range [][]byte{base, own} {
		if st, _ := d.sz.agent.Store.Spool().Stat(registry.DigestOf(layer)); !st.Committed {
			t.Errorf("only a kept image has the layer of %d bytes", len(layer))
		}
	}

	d.gd.linkTo(d.sz).Cut()
	d.sz.stop()
	d.sz.start()
	time.Sleep(time.Minute)
	must(t, d.pull("1"))
	ofUnknownImage := "app/web:" + catalog.SignatureTags(registry.DigestOf(nil))[0]
	for ref, want := range map[string]int{absent: 404, ofUnknownImage: 503, neverAsked: 503} {
		if got := d.sz.pullStatus(ref, ""); got != want {
			t.Errorf("%s: status %d, want %d", ref, got, want)
		}
	}
	if d.sz.pullStatus(later, "") == http.StatusNotFound {
		t.Error("a later attestation still counts as absent")
	}
	hits, _ := d.sz.metric(`fanout_on_demand_requests_total{result="hit"}`)
	cached, _ := d.sz.metric("fanout_on_demand_cached_bytes")
	if hits == 0 || cached < mib {
		t.Errorf("%v hits, and %v bytes in the cache", hits, cached)
	}
}

// The province still sends what it has. The rest fails at each member with the reason, also a layer that has begun.
func TestOnDemand_CutAbove(t *testing.T) { inWorld(t, testOnDemandCutAbove) }

func testOnDemandCutAbove(t *testing.T) {
	d := startDemandTree(t, spec{name: "sz", group: "hq/gd/sz"}, spec{name: "sz-b", group: "hq/gd/sz"})
	d.pushOld(image(4*mib, 1), image(4*mib, 1), image(101, 1))
	must(t, d.gd.pull(t.Context(), "app/web", "1"))
	d.hq.linkTo(d.gd).Shape(busyRate, 10*time.Millisecond)
	running := make(chan error, 1)
	go func() { running <- d.pull("2") }()
	time.Sleep(10 * time.Second)
	d.hq.linkTo(d.gd).Silence()
	time.Sleep(75 * time.Second)
	if len(running) == 0 {
		t.Error("the running pull still waits")
	}
	for _, member := range d.city {
		d.gd.linkTo(member).Shape(busyRate, 10*time.Millisecond)
	}
	for _, member := range d.city {
		must(t, member.pull(t.Context(), "app/web", "1"))
		for _, tag := range []string{"2", "3"} {
			began := time.Now()
			must(t, checkContains(fmt.Sprint(member.pull(t.Context(), "app/web", tag)), "link to headquarters is down"))
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("the pull of tag %s fails after %s", tag, took)
			}
		}
	}
}

func TestOnDemand_HidesFromPushers(t *testing.T) { inWorld(t, testOnDemandHidesFromPushers) }

func testOnDemandHidesFromPushers(t *testing.T) {
	const all = registry.MediaTypeOCIManifest + ", " + registry.MediaTypeOCIIndex
	d := startDemandTree(t)
	d.pushOld(image(101, 1))
	for _, c := range []struct {
		agent, accept string
		want          int
	}{
		{"containerd/2.1", all + ", */*", http.StatusOK},
		{"containerd/2.1", registry.MediaTypeOCIManifest + ", */*", http.StatusNotFound},
		{"crane/0.21 go-containerregistry/0.21", all, http.StatusNotFound},
		{"oras/1.3.0", all, http.StatusNotFound},
		{"regclient/regctl (v0.9)", all, http.StatusNotFound},
		{"Helm/4.2.0", all, http.StatusNotFound},
		{"kyverno go-containerregistry/0.21", all, http.StatusOK},
		{"curl/8", "*/*", http.StatusOK},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodHead, "http://"+d.sz.addr(5000)+"/v2/app/web/manifests/1", nil)
		must(t, err)
		req.Header = http.Header{"User-Agent": {c.agent}, "Accept": {c.accept}}
		if got := d.sz.statusOf(req); got != c.want {
			t.Errorf("%+v: status %d", c, got)
		}
	}
}
