package agent

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestManifestsComeThroughTheCarrier: some manifests don't come with their record, here because one is too
// large for it. All members of a province request them at once. If the carrier doesn't have them yet, the
// request waits until it does. Nothing fails, and each manifest crosses the link to headquarters once.
func TestManifestsComeThroughTheCarrier(t *testing.T) { inWorld(t, testManifestsComeThroughTheCarrier) }

func testManifestsComeThroughTheCarrier(t *testing.T) {
	const group, size = "hq/gd", 700 << 10 // pkg/tree sends at most half a MiB with a record
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: group}, spec{name: "gd-b", group: group}, spec{name: "gd-c", group: group})
	hq := sites["hq-a"]
	eventually(t, "the province has a carrier", func() error {
		tree, err := getDocument[view.Tree](hq, "tree?group="+group)
		if err == nil && (len(tree.Groups) == 0 || tree.Groups[0].Carrier == "") {
			err = errors.New("it has none")
		}
		return err
	})
	link := hq.world.Link("hq", group)
	before := link.Forward.Bytes()
	link.Shape(300<<10, 0) // the manifest takes some seconds, in which the others request it
	hq.waitDeliveredEverywhere("app/large:1", hq.push("app/large:1",
		registrytest.NewArtifact("application/vnd.example", fmt.Sprintf("%x", registrytest.Bytes(1, size/2)), nil)))
	if n := link.Forward.Bytes() - before; n < size || n > size+size/256+chatter {
		t.Errorf("%d bytes crossed for a manifest of %d", n, size)
	}
	for _, s := range sites {
		if events, err := s.get("/api/v1/events"); err != nil || strings.Contains(events, `"Failed"`) {
			t.Errorf("%s: %v: %s", s.name, err, events)
		}
	}
}

// TestLayerIsAManifest: an artifact whose layer has the bytes of a manifest arrives like any other, in the
// repository of that manifest too.
func TestLayerIsAManifest(t *testing.T) { inWorld(t, testLayerIsAManifest) }

func testLayerIsAManifest(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq := sites["hq-a"]
	arrives := func(ref string, img registrytest.Image) {
		t.Helper()
		hq.push(ref, img)
		for _, s := range sites {
			s.waitServes(ref, img.Manifest.Digest)
		}
	}
	app := image(1<<12, 1)
	arrives("team/app:1", app)
	for _, repo := range []string{"team/app", "team/bundle"} {
		arrives(repo+":saved", registrytest.NewImage(1, app.Manifest.Content))
	}
}

// TestMetricsTell: after a push was delivered, the agents' metrics show that, and over which link it came.
func TestMetricsTell(t *testing.T) { inWorld(t, testMetricsTell) }

func testMetricsTell(t *testing.T) {
	began := float64(time.Now().Unix())
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	img := image(1<<20, 1)
	gd.waitServes("app/web:1", hq.push("app/web:1", img))
	gd.waitServes("app/copy:1", hq.push("app/copy:1", img))
	atLeast := func(s *site, name string, want float64) {
		t.Helper()
		eventually(t, s.name+" counts "+name, func() error {
			if v, ok := s.metric(name); !ok || v < want {
				return fmt.Errorf("%v, %v; want %v", v, ok, want)
			}
			return nil
		})
	}
	atLeast(gd, `fanout_link_bytes_total{direction="in",lane="content",link="parent"}`, 1<<20)
	atLeast(hq, `fanout_link_bytes_total{direction="out",lane="content",link="child"}`, 1<<20)
	atLeast(gd, `fanout_link_bytes_total{direction="in",lane="control",link="parent"}`, 100)
	atLeast(hq, `fanout_link_bytes_total{direction="out",lane="control",link="child"}`, 100)
	atLeast(gd, `fanout_deliveries_total{result="delivered"}`, 2)
	atLeast(gd, `fanout_delivery_duration_seconds_count`, 2)
	atLeast(gd, `fanout_delivery_last_success_timestamp_seconds`, began)
	atLeast(gd, `fanout_delivery_saved_bytes_total{how="mounted"}`, 1<<20)
	if v, ok := gd.metric(`fanout_delivery_saved_bytes_total{how="present"}`); !ok || v != 0 {
		t.Errorf("%v bytes were present before anything else came to their repository", v)
	}
	more := registrytest.NewImage(1, img.Blobs[1], registrytest.Bytes(1, 1<<10))
	gd.waitServes("app/web:1", hq.push("app/web:1", more))
	atLeast(gd, `fanout_delivery_saved_bytes_total{how="present"}`, 1<<20)
	if v, ok := gd.metric(`fanout_delivery_saved_bytes_total{how="present"}`); !ok || v > 1.2*(1<<20) {
		t.Errorf("%v bytes were present of a layer of 1 MiB", v)
	}
	atLeast(gd, `fanout_tree_attachments_total`, 1)
	atLeast(gd, `fanout_raft_has_root`, 1)
	atLeast(gd, `fanout_registry_up`, 1)
	atLeast(gd, `fanout_sweep_duration_seconds_count`, 1)
	atLeast(gd, `fanout_transfer_duration_seconds_count`, 1)
	atLeast(gd, `fanout_spool_limit_bytes`, 1<<30)
	atLeast(hq, `fanout_site_state{group="hq/gd",site="gd-a",state="synced"}`, 1)
	atLeast(hq, `fanout_site_last_contact_timestamp_seconds{group="hq/gd",site="gd-a"}`, began)
	for _, lag := range []string{`fanout_site_lag_revisions{group="hq/gd",site="gd-a"}`, `fanout_site_lag_seconds{group="hq/gd",site="gd-a"}`} {
		eventually(t, "a site that is synced does not lag", func() error { // its report of the last push may not have arrived yet
			if v, ok := hq.metric(lag); !ok || v != 0 {
				return fmt.Errorf("%s is %v", lag, v)
			}
			return nil
		})
	}
	if in, ok := gd.metric(`fanout_link_bytes_total{direction="in",lane="content",link="parent"}`); !ok || in > 1.2*(1<<20) {
		t.Errorf("%v bytes of content came in for 1 MiB", in)
	}

	gd.kill()
	hq.push("app/web:2", image(1<<10, 1))
	atLeast(hq, `fanout_site_lag_revisions{group="hq/gd",site="gd-a"}`, 1)
	atLeast(hq, `fanout_site_lag_seconds{group="hq/gd",site="gd-a"}`, 0.001)
	atLeast(hq, `fanout_site_state{group="hq/gd",site="gd-a",state="unreachable"}`, 1)
}

// TestMemberWithAnotherFileIsDegraded: settings on which the members of a group must agree are replicated,
// and a member with other settings is reported.
func TestMemberWithAnotherFileIsDegraded(t *testing.T) {
	inWorld(t, testMemberWithAnotherFileIsDegraded)
}

func testMemberWithAnotherFileIsDegraded(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq", extra: "drift: {changed: report}\n"})
	eventually(t, "the tree names the key", func() error {
		out, err := sites["hq-a"].get("/api/v1/tree")
		return errors.Join(err, checkContains(out, "differs from the group's settings in drift"))
	})
}

// TestStaged_OtherRegistries: staged content, its promotion and its rollback work if two members share a
// storage, and if the registry has its own process.
func TestStaged_OtherRegistries(t *testing.T) { inWorld(t, testStagedOtherRegistries) }

func testStagedOtherRegistries(t *testing.T) {
	keys := sharedDirectory(t)
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", keys: keys}, spec{name: "gd-b", group: "hq/gd", keys: keys}, spec{name: "gd-w", group: "hq/gd", extra: witness},
		spec{name: "hn-a", group: "hq/hn", own: true})
	hq, a, b, own := sites["hq-a"], sites["gd-a"], sites["gd-b"], sites["hn-a"]
	const ref = "prod/web:stable"
	const size, layers = 128 << 10, 2
	was := hq.push(ref, image(1<<16, 1))
	hq.waitDeliveredEverywhere(ref, was)
	hq.setStagedPolicy()
	before := receivedBytes(a, b)
	is := hq.push(ref, image(size, layers))
	for _, s := range []*site{a, b, own} {
		hq.waitRefStatus(ref, s.name, func(w view.Site) error {
			s.waitServes(ref, was)
			if w.State != "held" || w.BytesLeft != 0 {
				return errors.New("it is not held")
			}
			return nil
		})
	}
	if got := receivedBytes(a, b) - before; got < size*layers || got > size*layers+chatter {
		t.Errorf("the members of a shared storage took %v bytes of %d", got, size*layers)
	}
	own.waitServes("prod/web:"+local.HoldTag(is), is)
	taken := receivedBytes(a, b, own)
	p := hq.promote(ref+"@"+is, "", "{name: own, groups: [hq/hn]}", `{name: rest, groups: ["**"]}`)
	p.waitPhase("succeeded", 2)
	for _, s := range []*site{a, b, own} {
		s.waitServes(ref, is)
	}
	own.killRegistry() // held content survives the registry's process
	own.startRegistry(true)
	p.steer("rollback")
	p.waitPhase("rolled-back", 2)
	for _, s := range []*site{a, b, own} {
		s.waitServes(ref, was)
	}
	if got := receivedBytes(a, b, own) - taken; got > 0 {
		t.Errorf("%v bytes of blobs were taken to move tags", got)
	}
}

// TestSharedStorage_Headquarters: both members notice a push to their shared storage. The result is one
// revision, no conflict, and one copy.
func TestSharedStorage_Headquarters(t *testing.T) { inWorld(t, testSharedStorageHeadquarters) }

func testSharedStorageHeadquarters(t *testing.T) {
	keys := sharedDirectory(t)
	const often = "sweep: {interval: 1s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", keys: keys, extra: often}, spec{name: "hq-b", group: "hq", keys: keys, extra: often},
		spec{name: "hq-w", group: "hq", extra: witness}, spec{name: "gd-a", group: "hq/gd"})
	both := []*site{sites["hq-a"], sites["hq-b"]}
	const pushes = 6
	var digest string
	for i := range pushes {
		s := both[i%2]
		digest = s.push("app/web:1", image(1<<10, 2))
		// The registries share their database, so each agent is notified.
		for _, other := range both {
			other.notify("app/web", "1", digest)
		}
		sites["gd-a"].waitServes("app/web:1", digest)
	}
	both[1].waitDeliveredEverywhere("app/web:1", digest)
	stream, err := both[0].admin.Publish(t.Context(), &adminv1.PublishRequest{Ref: "app/web:1"})
	must(t, err)
	var last *adminv1.PublishResponse
	for m, err := stream.Recv(); !errors.Is(err, io.EOF); m, err = stream.Recv() {
		must(t, err)
		last = m
	}
	if published := view.PublishOf(last, nil); published.Revision != pushes || published.Copies != 1 {
		t.Errorf("revision %d with %d copies after %d pushes to one storage", published.Revision, published.Copies, pushes)
	}
	both[0].requireNoConflicts()
	for _, s := range both {
		if n := receivedBytes(s); n > 0 {
			t.Errorf("%s took %v bytes of what its registry shows", s.name, n)
		}
	}
}
