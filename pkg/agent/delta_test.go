package agent

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// TestDelta: an update crosses each link as one delta, which headquarters makes once. A city without deltas gets the whole
// layer from its province, and one that has missed versions gets one delta.
func TestDelta(t *testing.T) { inWorld(t, testDelta) }

func testDelta(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz"}, spec{name: "fs", group: "hq/gd/fs", extra: "delta: never\n"})
	hq, sz, gd := sites["hq"], sites["sz"], []*site{sites["gd-a"], sites["gd-b"]}
	toGD, toSZ, toFS := hq.throttleLink("hq", "hq/gd"), hq.throttleLink("hq/gd", "hq/gd/sz"), hq.throttleLink("hq/gd", "hq/gd/fs")
	layer := int64(len(appLayer(1)))
	update := func(ref string, version int) (down []int64) {
		t.Helper()
		before := []int64{toGD.Bytes(), toSZ.Bytes(), toFS.Bytes()}
		digest := hq.push(ref, appImage(version))
		for _, s := range sites {
			s.waitServes(ref, digest)
		}
		time.Sleep(time.Second)
		return []int64{toGD.Bytes() - before[0], toSZ.Bytes() - before[1], toFS.Bytes() - before[2]}
	}
	update("app/web:1", 1)
	if down := update("app/web:2", 2); down[0] > layer/12 || down[1] > layer/12 || down[2] < layer || down[2] > layer+chatter {
		t.Errorf("the links carried %v bytes for a layer of %d", down, layer)
	}
	if sumMetric(deltasMade, hq) != 1 || sumMetric(deltasMade, gd...) != 0 || sumMetric(layersRebuilt, gd...) != 1 || sumMetric(layersRebuilt, sz) != 1 {
		t.Errorf("made: %v and %v; rebuilt: %v and %v", sumMetric(deltasMade, hq), sumMetric(deltasMade, gd...), sumMetric(layersRebuilt, gd...),
			sumMetric(layersRebuilt, sz))
	}
	size := sumMetric(`fanout_transfer_link_bytes_total{reason="delta"}`, sz)
	if saved := sumMetric(`fanout_delivery_saved_bytes_total{how="delta"}`, sz); size == 0 || int(saved+size) != len(appLayer(2)) {
		t.Errorf("a delta of %v bytes has saved %v", size, saved)
	}

	sz.kill()
	for version := 3; version < 6; version++ {
		digest := hq.push("app/web:2", appImage(version))
		sites["fs"].waitServes("app/web:2", digest)
	}
	time.Sleep(5 * time.Second)
	before := toSZ.Bytes()
	sz.settings += "delta: always\n" // or else it would measure its link with this small layer, since it has crashed
	sz.start()
	sz.waitServes("app/web:2", appImage(5).Manifest.Digest)
	if sumMetric(deltasMade, gd...) != 1 || sumMetric(layersRebuilt, sz) != 1 {
		t.Errorf("the province made %v deltas, and the city rebuilt %v layers with %d bytes", sumMetric(deltasMade, gd...),
			sumMetric(layersRebuilt, sz), toSZ.Bytes()-before)
	}
}

// TestDelta_Decision: each link decides for itself. A province without a use for a delta forwards it.
func TestDelta_Decision(t *testing.T) {
	for name, c := range map[string]struct {
		province, city string
		fast           bool // the link to the province
		rebuilt        float64
	}{
		"a fast link":           {fast: true},
		"a fast link, always":   {province: "delta: always\n", fast: true, rebuilt: 1},
		"a limit":               {province: "limits: {download: 1Mbps}\n", fast: true, rebuilt: 1},
		"no scratch space":      {province: "limits: {deltaScratch: 100kB}\n"},
		"a witness in between":  {province: witness},
		"larger than the spool": {city: "limits: {spool: 1MiB}\n", rebuilt: 1},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: c.province},
					spec{name: "sz", group: "hq/gd/sz", extra: c.city, edit: separateMounts})
				hq, sz := sites["hq"], sites["sz"]
				if hq.throttleLink("hq/gd", "hq/gd/sz"); !c.fast {
					hq.throttleLink("hq", "hq/gd")
				}
				layer := registrytest.Bytes(1, 3*mib/2)
				sz.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, layer)))
				time.Sleep(time.Second) // until the province has it, too
				digest := hq.push("app/web:2", registrytest.NewImage(2, append([]byte("new"), layer...)))
				if sz.waitServes("app/web:2", digest); c.province != witness {
					sites["gd"].waitServes("app/web:2", digest) // it may be later than the city
				}
				if got := sumMetric(layersRebuilt, sites["gd"]); got != c.rebuilt || sumMetric(layersRebuilt, sz) != 1 {
					t.Errorf("the province rebuilt %v layers, and the city %v", got, sumMetric(layersRebuilt, sz))
				}
			})
		})
	}
}

// TestDelta_UnlikeStart: if the start of a layer promises nothing, the layer travels only until the delta is made.
func TestDelta_UnlikeStart(t *testing.T) { inWorld(t, testDeltaUnlikeStart) }

func testDeltaUnlikeStart(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
	hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, 3*mib)
	down := hq.throttleLink("hq", "hq/gd")
	gd.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, old)))
	time.Sleep(time.Second)
	before := down.Bytes()
	gd.waitServes("app/web:2", hq.push("app/web:2", registrytest.NewImage(2, append(registrytest.Bytes(2, mib), old...))))
	if n := down.Bytes() - before; n > 3*mib/2 {
		t.Errorf("the link carried %d bytes", n)
	}
}

// TestDelta_ParentAway: a city gets a layer that only the spool of its province has, while headquarters is away.
func TestDelta_ParentAway(t *testing.T) { inWorld(t, testDeltaParentAway) }

func testDeltaParentAway(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: witness},
		spec{name: "fs", group: "hq/gd/fs", extra: "delta: never\n"}, spec{name: "sz", group: "hq/gd/sz", extra: "delta: always\n"})
	hq, sz := sites["hq"], sites["sz"]
	sz.waitServes("app/web:1", hq.push("app/web:1", appImage(1)))
	time.Sleep(time.Second)
	sz.kill()
	digest := hq.push("app/web:2", appImage(2))
	sites["fs"].waitServes("app/web:2", digest)
	hq.kill()
	sz.start()
	sz.waitServes("app/web:2", digest)
}

// TestDelta_PinsAndPurge: a pinned image is a base, and a purge removes the deltas to its layers from the spools.
func TestDelta_PinsAndPurge(t *testing.T) { inWorld(t, testDeltaPinsAndPurge) }

func testDeltaPinsAndPurge(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: "delta: always\n"})
	hq, gd := sites["hq"], sites["gd"]
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web@" + hq.pushByDigest("app/web", appImage(1))})
	must(t, err)
	time.Sleep(5 * time.Second)
	gd.waitServes("app/web:2", hq.push("app/web:2", appImage(2)))
	time.Sleep(time.Second)
	spooled := func() int {
		files, _ := filepath.Glob(filepath.Join(hq.dir, "data/store/spool/blobs/*"))
		return len(files)
	}
	if sumMetric(layersRebuilt, gd) != 1 || spooled() != 1 {
		t.Fatalf("%v layers were rebuilt, and headquarters has %d blobs in its spool", sumMetric(layersRebuilt, gd), spooled())
	}
	hq.purge("app/web:2")
	if time.Sleep(10 * time.Second); spooled() != 0 {
		t.Error("the delta is still in the spool")
	}
}

// TestDelta_SlowEnds: with "auto", a layer waits for a delta that is late at either end for five minutes, and an urgent
// one hardly at all.
func TestDelta_SlowEnds(t *testing.T) {
	for _, slow := range []string{"hq", "gd"} {
		for urgent, most := range map[bool]time.Duration{true: 13 * time.Second, false: 5*time.Minute + 13*time.Second} {
			t.Run(fmt.Sprint(slow, "/urgent=", urgent), func(t *testing.T) {
				inWorld(t, func(t *testing.T) {
					sites := start(t, spec{name: "hq", group: "hq", fake: true}, spec{name: "gd", group: "hq/gd", fake: true})
					hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, mib)
					hq.throttleLink("hq", "hq/gd")
					publish := func(ref string, layer []byte) {
						digest := hq.push(ref, registrytest.NewImage(1, layer))
						_, err := hq.publish(&adminv1.PublishRequest{Ref: ref, Urgent: urgent})
						must(t, err)
						within(t, 10*time.Minute, "the province has "+ref, func() error {
							_, err := gd.registry.Resolve(t.Context(), "app/web", ref[len("app/web:"):])
							return err
						})
						gd.waitServes(ref, digest)
						time.Sleep(time.Second)
					}
					publish("app/web:1", old)
					sites[slow].hangOn(old)
					began := time.Now()
					if publish("app/web:2", append([]byte("new"), old...)); time.Since(began) > most {
						t.Errorf("a layer that needs 8 s on the link took %s", time.Since(began))
					}
				})
			})
		}
	}
}

// TestDelta_Faults: whatever happens to a delta, both sites end with the right layer. What has arrived of it is kept.
func TestDelta_Faults(t *testing.T) {
	old := registrytest.Bytes(1, 2*mib)
	next := append(registrytest.Bytes(2, mib), old[mib/4:]...) // the delta needs eight seconds
	other := func(b []byte) []byte { b = bytes.Clone(b); b[len(b)/2]++; return b }
	for name, c := range map[string]struct {
		before, during func(hq, gd *site)
		failed         float64
	}{
		"a wrong base": {failed: 1, before: func(_, gd *site) {
			_ = gd.agent.Store.Spool().Remove(registry.DigestOf(old), nil) // or it would be the base
			gd.replaceBlob(registry.DigestOf(old), other(old))
		}},
		"a false delta": {
			before: func(hq, _ *site) { hq.replaceBlob(registry.DigestOf(next), other(next)) },
			during: func(hq, _ *site) { hq.replaceBlob(registry.DigestOf(next), next) }, failed: 1,
		},
		"the base is removed": {during: func(_, gd *site) { gd.replaceBlob(registry.DigestOf(old), nil) }},
		"the link breaks": {during: func(hq, _ *site) {
			hq.world.Link("hq", "hq/gd").Cut()
			time.Sleep(90 * time.Second)
			hq.world.Link("hq", "hq/gd").Heal()
		}},
		"a budget stops the link": {during: func(hq, gd *site) {
			hq.applyBudget("{groups: [hq/gd], link: [{rate: 0}]}", gd)
			time.Sleep(70 * time.Second)
			hq.applyBudget("{groups: [hq/gd], link: [{rate: 1Mbps}]}", gd)
		}},
		"the province crashes": {during: func(_, gd *site) { gd.kill(); gd.start() }},
		"headquarters crashes": {during: func(hq, _ *site) { hq.kill(); hq.start() }},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				const always = "delta: always\n"
				sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: always},
					spec{name: "sz", group: "hq/gd/sz", extra: always})
				hq, gd := sites["hq"], sites["gd"]
				hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, old)))
				link := hq.world.Link("hq", "hq/gd")
				link.Shape(thinLink, time.Second/4)
				before, digest := link.Forward.Bytes(), hq.push("app/web:2", registrytest.NewImage(2, next))
				if c.before != nil {
					c.before(hq, gd)
				}
				for c.during != nil && link.Forward.Bytes()-before < mib/2 {
					time.Sleep(100 * time.Millisecond)
				}
				if c.during != nil {
					c.during(hq, gd)
				}
				gd.waitServes("app/web:2", digest)
				sites["sz"].waitServes("app/web:2", digest)
				if n := link.Forward.Bytes() - before; sumMetric(layersFailed, gd) != c.failed || c.failed == 0 && n > 7*mib/4 {
					t.Errorf("%v deltas failed, and the link carried %d bytes", sumMetric(layersFailed, gd), n)
				}
			})
		})
	}
}

// TestDelta_Reach: a site gets no delta from or to a blob outside its scope, no sketch of one, and no other blob in place of a delta.
func TestDelta_Reach(t *testing.T) { inWorld(t, testDeltaReach) }

func testDeltaReach(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: "subscribe: {repositories: [app/**]}\n"})
	hq, gd := sites["hq"], sites["gd"]
	secret := hq.push("secret/key:1", appImage(3))
	other := hq.push("app/other:1", appImage(4))
	hq.push("app/web:1", appImage(1))
	root := hq.push("app/web:2", appImage(2))
	gd.waitServes("app/web:2", root)
	conn, err := grpc.NewClient("passthrough:///"+hq.host.Addr(7401), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return gd.host.Env().Dial(ctx, "tcp", addr)
		}))
	must(t, err)
	defer conn.Close()
	client, caller := transferv1.NewTransferServiceClient(conn), &transferv1.Caller{Group: "hq/gd", Site: "gd", ChecksBases: true}
	purpose := &transferv1.Purpose{Repository: "app/web", Tag: "2", Root: root}
	delta := func(from, to int) *transferv1.Delta {
		return &transferv1.Delta{
			Base: registry.DigestOf(appLayer(from)), Target: registry.DigestOf(appLayer(to)), TargetSize: int64(len(appLayer(to))),
		}
	}
	for _, c := range []struct {
		from, to   int
		repo, root string // of the base
		want       codes.Code
	}{
		{1, 2, "", "", codes.OK}, {4, 2, "app/other", other, codes.OK}, {1, 3, "", "", codes.PermissionDenied},
		{3, 2, "", "", codes.NotFound}, {3, 2, "secret/key", secret, codes.NotFound}, {3, 2, "", secret, codes.NotFound},
		{3, 2, "app/other", other, codes.NotFound}, {3, 2, "app/../secret/key", secret, codes.NotFound},
		{0, 2, "", "", codes.OK}, {0, 3, "", "", codes.PermissionDenied}, // sketches
	} {
		d := delta(c.from, c.to)
		if d.BaseRepository, d.BaseRoot = c.repo, c.root; c.from == 0 {
			d.Base = ""
		}
		_, err := client.OfferDelta(t.Context(), &transferv1.OfferDeltaRequest{Caller: caller, Purpose: purpose, Delta: d, Make: true})
		if status.Code(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
	_, err = receiveAll[transferv1.FetchResponse](client.Fetch(t.Context(), &transferv1.FetchRequest{
		Caller: caller, Purpose: purpose, Delta: delta(1, 2), Digest: registry.DigestOf(appLayer(3)), Size: int64(len(appLayer(3))),
	}))
	if status.Code(err) != codes.NotFound {
		t.Errorf("another blob as a delta: %v", err)
	}
}

// TestDelta_SlowParent: a parent needs long to read the new layer for its sketch. The update still comes as a delta.
func TestDelta_SlowParent(t *testing.T) {
	for name, c := range map[string]struct {
		mbit       int64
		sketch     time.Duration
		unmeasured bool
		most       int64 // bytes on the link
	}{
		"a slow link":                      {mbit: 20, sketch: 20 * time.Second, most: 100 << 10},
		"a slow link that is not measured": {mbit: 20, sketch: 20 * time.Second, unmeasured: true, most: 3 * mib},
		"a fast link":                      {mbit: 60, sketch: 300 * time.Millisecond, most: 100 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq", fake: true, webhooks: true}, spec{name: "gd", group: "hq/gd"})
				hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, 10*mib)
				link := hq.world.Link("hq", "hq/gd")
				link.Shape(c.mbit*1e6/8, 10*time.Millisecond)
				gd.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, old)))
				if c.unmeasured {
					gd.agent.sites.Fetcher.SetMeasurement(0, 0)
				}
				layer := append([]byte("new"), old...)
				hq.faulty.AddFault(harbortest.Fault{Status: http.StatusInternalServerError, Match: func(r *http.Request) bool {
					isWhole := r.Header.Get("Range") == fmt.Sprint("bytes=0-", len(layer)-1)
					if isWhole && strings.HasSuffix(r.URL.Path, registry.DigestOf(layer)) {
						wait.Sleep(r.Context(), c.sketch)
					}
					return false
				}})
				before := link.Forward.Bytes()
				digest := hq.push("app/web:2", registrytest.NewImage(2, layer))
				time.Sleep(5 * c.sketch)
				gd.waitServes("app/web:2", digest)
				if carried := link.Forward.Bytes() - before; carried > c.most {
					t.Errorf("the link carried %d bytes, want at most %d", carried, c.most)
				}
			})
		})
	}
}

// TestDelta_RaisedToUrgent: an image leaves its stuck delta when it becomes urgent. Only the budget has told the site a
// rate, and that no longer applies.
func TestDelta_RaisedToUrgent(t *testing.T) { inWorld(t, testDeltaRaisedToUrgent) }

func testDeltaRaisedToUrgent(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
	hq, gd, old := sites["hq"], sites["gd"], registrytest.Bytes(1, 2*mib)
	hq.applyBudget("{groups: [hq/gd], urgentExceeds: true, link: [{rate: 2Mbps}]}", gd)
	gd.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, old)))
	time.Sleep(5 * time.Second)
	gd.hangOn(old)
	digest := hq.push("app/web:2", registrytest.NewImage(2, append([]byte("new"), old...)))
	time.Sleep(3 * time.Second)
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:2", Urgent: true})
	must(t, err)
	began := time.Now()
	gd.waitServes("app/web:2", digest)
	if took := time.Since(began); took > 2*time.Second {
		t.Errorf("the urgent image took %v", took)
	}
}
